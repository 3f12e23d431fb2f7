use super::*;
use primacy_etcd::User;

const GOOD: &str = "
scope: batman
name: postgresql0
restapi:
  listen: 127.0.0.1:8008
etcd3:
  hosts: 127.0.0.1:2379,127.0.0.1:22379
bootstrap:
  dcs:
    loop_wait: 2
    synchronous_mode: off
    check_timeline: true
    postgresql:
      parameters: {max_connections: 100, wal_log_hints: on, work_mem: 1_000}
  initdb: [{encoding: UTF8}, data-checksums]
  pg_hba: [host all all 127.0.0.1/32 md5]
postgresql:
  listen: 127.0.0.1,localhost:5433
  data_dir: /data/pg0
  authentication:
    superuser: {username: postgres, password: zalando}
    replication: {username: replicator, password: rep-pass}
  parameters: {log_file_mode: 0640, max_connections: 200}
tags: {failover_priority: 3, clonefrom: false}
";

fn good() -> Settings {
    Settings::parse(GOOD).expect("a good file")
}

/// The mistakes named for the good file with one line replaced.
fn mistakes(line: &str, by: &str) -> String {
    assert!(GOOD.contains(line), "{line}");
    Settings::parse(&GOOD.replace(line, by)).expect_err("a bad file").to_string()
}

#[test]
fn a_patroni_file_is_read() {
    let settings = good();
    assert_eq!(settings.prefix, "/service/batman/");
    assert_eq!(settings.etcd.endpoints, ["127.0.0.1:2379", "127.0.0.1:22379"]);
    assert_eq!(settings.rest.connect.to_string(), "127.0.0.1:8008");
    assert_eq!(settings.postgres.listen_addresses, "127.0.0.1,localhost");
    assert_eq!(settings.postgres.connect.to_string(), "127.0.0.1:5433");
    assert_eq!(settings.bootstrap.initdb, ["encoding=UTF8", "data-checksums"]);
    assert_eq!(settings.postgres.bootstrap_hba, ["host all all 127.0.0.1/32 md5"]);
    assert_eq!(settings.core.ttl, Span::secs(5));
    assert_eq!(settings.core.priority, 3);
    assert_eq!(settings.loop_wait, Duration::from_secs(2));
    assert_eq!(settings.core.acks, 0);
    assert_eq!(settings.ignored, ["bootstrap.dcs.check_timeline"]);
}

#[test]
fn every_key_of_patronis_is_known() {
    let text = include_str!("every-key.yml");
    let settings = Settings::parse(text).expect("a good file");
    // Whoever gives one of these a meaning, or takes it from another, looks here.
    let ignored = include_str!("every-key.ignored").lines().collect::<Vec<_>>();
    assert_eq!(settings.ignored, ignored);
    let misspelt = text.replace("request_queue_size", "request_queue_sice");
    let mistake = Settings::parse(&misspelt).expect_err("a mistake").to_string();
    assert_eq!(mistake, "restapi.request_queue_sice: unknown key; did you mean \"request_queue_size\"?");
}

#[test]
fn commits_wait_for_as_many_standbys_as_the_file_says() {
    let acks = |lines: &str| {
        let text = GOOD.replace("synchronous_mode: off", lines);
        let core = Settings::parse(&text)?.core;
        anyhow::Ok((core.acks, core.chosen, core.strict, core.sync_lag_max))
    };
    for mode in ["on", "true", "'on'"] {
        assert_eq!(acks(&format!("synchronous_mode: {mode}")).unwrap(), (1, true, false, 0), "{mode}");
    }
    assert_eq!(acks("synchronous_mode: quorum").unwrap(), (1, false, false, 0));
    let more = "synchronous_mode: quorum\n    synchronous_node_count: 2\n    synchronous_mode_strict: true";
    assert_eq!(acks(more).unwrap(), (2, false, true, 0));
    assert_eq!(acks("synchronous_node_count: 2").unwrap(), (0, false, false, 0));
    for (bytes, bound) in [(-1, 0), (0, 0), (7, 7)] {
        let lines = format!("synchronous_mode: on\n    maximum_lag_on_syncnode: {bytes}");
        assert_eq!(acks(&lines).unwrap(), (1, true, false, bound));
    }
    let wrong = acks("synchronous_mode: sometimes\n    synchronous_node_count: 0").unwrap_err().to_string();
    assert!(wrong.contains("off, on or quorum") && wrong.contains("1 to 100"), "{wrong}");
}

#[test]
fn parameters_stay_as_they_are_written_and_the_file_wins() {
    let parameters = good().postgres.parameters;
    let expected = [
        ("log_file_mode", "0640"),
        ("max_connections", "200"),
        ("wal_log_hints", "on"),
        ("work_mem", "1_000"),
    ];
    assert!(parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())).eq(expected));
}

#[test]
fn options_for_copies_are_the_users_but_for_a_few() {
    let with = |options: &str| {
        GOOD.replace("  parameters: {log", &format!("  basebackup: {options}\n  parameters: {{log"))
    };
    let settings = Settings::parse(&with("[verbose, max-rate: 100M]")).expect("a good file");
    assert_eq!(settings.bootstrap.basebackup, ["verbose", "max-rate=100M"]);
    let settings = Settings::parse(&with("{max-rate: 100M}")).expect("a good file");
    assert_eq!(settings.bootstrap.basebackup, ["max-rate=100M"]);
    let settings =
        Settings::parse(&with("[{pgdata: /x}, {verbose: true}, {no-sync: false}]")).expect("a good file");
    assert_eq!(settings.bootstrap.basebackup, ["verbose"]);
    assert!(settings.ignored.contains(&"postgresql.basebackup.pgdata".to_owned()));
}

#[test]
fn a_role_has_settings_of_its_own_over_those_for_both() {
    let all = "      parameters_primary: {work_mem: 7MB, log_file_mode: 0600}\n      parameters: {max";
    let own = "  parameters_primary: {work_mem: 9MB}\n  pg_hba_replica: [x]\n  parameters: {log";
    let file = GOOD.replace("      parameters: {max", all).replace("  parameters: {log", own);
    let postgres = Settings::parse(&file).expect("a good file").postgres;
    let standby = crate::instance::desired_config(&postgres);
    let primary = standby.primary.expect("another one");
    assert_eq!((&*primary.parameters["work_mem"], &*primary.parameters["log_file_mode"]), ("9MB", "0600"));
    assert_eq!((&*standby.parameters["work_mem"], &*standby.parameters["log_file_mode"]), ("1_000", "0640"));
    assert_eq!((primary.pg_hba.clone(), standby.pg_hba), (postgres.hba, vec!["x".to_owned()]));
    let wrong = file.replace("work_mem: 9MB", "restore_command: x");
    assert!(
        Settings::parse(&wrong)
            .expect_err("a mistake")
            .to_string()
            .starts_with("restore_command: not for a role")
    );
}

#[test]
fn the_command_for_the_archive_has_several_places() {
    let (conf, parameters) = ("  recovery_conf:", "  parameters:");
    let cases = [
        (vec![(conf, "{restore_command: a %f, recovery_min_apply_delay: 1h}")], Some("a %f")),
        (vec![(conf, ""), (parameters, "{restore_command: b}")], Some("b")),
        (vec![(conf, "{restore_command: a}"), (parameters, "{restore_command: b}")], Some("a")),
        (vec![(conf, "{restore_command: ''}")], None),
        (vec![], None),
    ];
    for (lines, command) in cases {
        let lines: String = lines.iter().map(|(key, value)| format!("{key} {value}\n")).collect();
        let file = GOOD.replace("  parameters: {log_file_mode: 0640, max_connections: 200}\n", &lines);
        let settings = Settings::parse(&file).expect("a good file");
        assert_eq!(settings.postgres.restore_command.as_deref(), command, "{lines}");
        assert!(!settings.postgres.parameters.contains_key("restore_command"));
        assert_eq!(
            settings.postgres.parameters.contains_key("recovery_min_apply_delay"),
            lines.contains("delay")
        );
    }
    let members = "      recovery_conf: {restore_command: c}\n  initdb:";
    let settings = Settings::parse(&GOOD.replace("  initdb:", members)).expect("a good file");
    assert_eq!(settings.postgres.restore_command.as_deref(), Some("c"));
}

#[test]
fn commands_that_are_waited_for_are_read_like_callbacks() {
    let (own, all, new) = ("  parameters: {log", "      parameters: {max", "  initdb:");
    let file = GOOD.replace(own, &format!("  pre_promote: fence 'b c'\n{own}"));
    let file = file.replace(all, &format!("      pre_promote: x\n      before_stop: drain\n{all}"));
    let file = file.replace(new, &format!("  post_init: fill\n{new}"));
    let settings = Settings::parse(&file).expect("a good file");
    let words = |event: &str| settings.callbacks.get(event).map(|words| words.join("|")).unwrap_or_default();
    assert_eq!(["pre_promote", "before_stop", "post_bootstrap"].map(words), ["fence|b c", "drain", "fill"]);
    let mistake = Settings::parse(&file.replace("fill", "it's")).expect_err("a mistake").to_string();
    assert_eq!(mistake, "bootstrap.post_bootstrap: a quote is never closed");
}

#[test]
fn callbacks_are_split_into_words_and_the_members_file_wins() {
    let (own, all) = ("  parameters: {log", "      parameters: {max");
    let own_too = |callbacks: &str| GOOD.replace(own, &format!("  callbacks: {callbacks}\n{own}"));
    let file = own_too("{on_start: \"/bin/vip 'eth 0' up\", on_stop: ''}");
    let file =
        file.replace(all, &format!("      callbacks: {{on_start: x, on_stop: x, on_role_change: y}}\n{all}"));
    let callbacks = Settings::parse(&file).expect("a good file").callbacks;
    let words = |event: &str| callbacks.get(event).map(|words| words.join("|"));
    assert_eq!(words("on_start").as_deref(), Some("/bin/vip|eth 0|up"));
    assert_eq!((words("on_stop"), words("on_role_change").as_deref()), (None, Some("y")));
    let mistake = Settings::parse(&own_too("{on_reload: \"a 'b\"}")).expect_err("a mistake").to_string();
    assert_eq!(mistake, "postgresql.callbacks.on_reload: a quote is never closed");
}

#[test]
fn a_mistake_is_named_with_its_key() {
    let cases = [
        (
            "  data_dir: /data/pg0",
            "  data_dri: /data/pg0",
            "postgresql.data_dri: unknown key; did you mean \"data_dir\"?",
        ),
        ("name: postgresql0", "nmae: postgresql0", "nmae: unknown key; did you mean \"name\"?"),
        ("name: postgresql0", "zzz: 1", "zzz: unknown key"),
        ("name: postgresql0", "", "name: missing"),
        (
            "name: postgresql0",
            "name: größe",
            "name: 1 to 63 of A-Z, a-z, 0-9, _, . and -, as PostgreSQL shows no other unchanged, not \"größe\"",
        ),
        (
            "scope: batman",
            "scope: bat/man",
            "scope: must be without a slash, as it is a part of the keys in etcd",
        ),
        (
            "  hosts: 127.0.0.1:2379,127.0.0.1:22379",
            "  hosts: https://127.0.0.1:2379,http://127.0.0.1:2380",
            "etcd3.hosts: some of them are with TLS and some without; etcd is used one way",
        ),
        (
            "  listen: 127.0.0.1:8008",
            "  listen: 127.0.0.1:http",
            "restapi.listen: expected host:port, found \"127.0.0.1:http\"",
        ),
        (
            "  hosts: 127.0.0.1:2379,127.0.0.1:22379",
            "  hosts: []",
            "etcd3.hosts: missing; name at least one member of etcd as host:port",
        ),
        ("    loop_wait: 2", "    ttl: 2", "bootstrap.dcs.ttl: must be at least 3 s"),
        ("    loop_wait: 2", "    retry_timeout: 0", "bootstrap.dcs.retry_timeout: must be at least 1"),
        (
            "restapi:\n  listen: 127.0.0.1:8008",
            "restapi: 8008",
            "restapi: expected a section with keys of its own",
        ),
        (
            "    loop_wait: 2",
            "    ttl: 3601",
            "bootstrap.dcs.ttl: at most 3600 s: a dead primary costs as long",
        ),
        (
            "  listen: 127.0.0.1,localhost:5433",
            "  listen: 127.0.0.1:0",
            "postgresql.listen: expected host[,host...]:port, found \"127.0.0.1:0\"",
        ),
        ("  listen: 127.0.0.1:8008", "  listen: 8008", "restapi.listen: expected host:port, found \"8008\""),
        ("scope: batman", "scope: batman\nttl: 5", "ttl: unknown key; did you mean \"bootstrap.dcs.ttl\"?"),
        ("  initdb: [", "  dsc: {ttl: 30}\n  initdb: [", "bootstrap.dsc: unknown key; did you mean \"dcs\"?"),
        ("scope: batman", "scope: batman\nlog: {type: xml}", "log.type: plain or json, not \"xml\""),
    ];
    for (line, by, message) in cases {
        assert_eq!(mistakes(line, by), message);
    }
}

#[test]
fn a_value_of_the_wrong_kind_is_named_with_its_key() {
    let ttl = |value: &str| mistakes("    loop_wait: 2", &format!("    ttl: {value}"));
    for (value, found) in [("soon", "\"soon\""), ("-5", "-5"), ("2.5", "2.5"), ("[5]", "a list")] {
        let text = format!("bootstrap.dcs.ttl: expected a whole number, zero or more, found {found}");
        assert_eq!(ttl(value), text);
    }
    let tags = |words: &str| mistakes("tags: {failover_priority: 3", &format!("tags: {{{words}"));
    assert_eq!(tags("nofailover: maybe"), "tags.nofailover: expected true or false, found \"maybe\"");
    assert_eq!(tags("failover_priority: x"), "tags.failover_priority: expected a whole number, found \"x\"");
    let parameters = "  parameters: {log_file_mode: 0640, max_connections: 200}";
    for (value, found) in [("[a]", "a list"), ("{a: {b: 1}}", "a name with more than a text")] {
        let text = mistakes(parameters, &format!("  parameters: {value}"));
        assert_eq!(text, format!("postgresql.parameters: expected names with values, found {found}"));
    }
    let text = mistakes("  listen: 127.0.0.1:8008", "  listen: {a: 1}");
    assert_eq!(text, "restapi.listen: expected a text, found names with values");
}

#[test]
fn a_password_is_in_no_message() {
    let secret = "  authentication:\n    superuser: {username: postgres, password: zalando}";
    let replaced = [
        "  authentication:\n    superuser: zalando",
        "  authentication:\n    superuser: [postgres, zalando]",
        "  authentication:\n    superuser: {username: postgres, password: [zalando]}",
        "  authentication:\n    superuser: {username: postgres, password: zalando}\n  listen: again",
        "  authentication:\n    superuser: {username: postgres, password: zalando, password: zalando}",
        "  authentication:\n    superuser: {username: postgres, password: zalando",
        "  authentication:\n    superuser: {username: postgres, password: \"zalando}",
        "  authentication:\n\tsuperuser: {username: postgres, password: zalando}",
        "  authentication:\n    superuser: {username: postgres, password: !!int zalando}",
    ];
    for by in replaced {
        let text = mistakes(secret, by);
        assert!(!text.contains("zalando"), "{by}: {text}");
    }
}

#[test]
fn an_option_of_initdb_may_have_a_number_or_nothing() {
    let given = "  initdb: [{wal-segsize: 64}, {data-checksums: }, {locale: C}, no-sync]";
    let file = GOOD.replace("  initdb: [{encoding: UTF8}, data-checksums]", given);
    let settings = Settings::parse(&file).expect("a good file");
    assert_eq!(settings.bootstrap.initdb, ["wal-segsize=64", "data-checksums", "locale=C", "no-sync"]);
}

#[test]
fn a_way_of_ones_own_to_make_a_cluster_has_a_section() {
    let own = "  method: mine\n  mine: {command: /bin/true}\n  initdb: [";
    let settings = Settings::parse(&GOOD.replace("  initdb: [", own)).expect("a good file");
    assert!(
        ["bootstrap.method", "bootstrap.mine"].iter().all(|key| settings.ignored.contains(&(*key).into()))
    );
}

#[test]
fn a_section_with_everything_commented_out_is_an_empty_one() {
    let emptied = [
        ("tags: {failover_priority: 3, clonefrom: false}", "tags:"),
        (
            "  parameters: {log_file_mode: 0640, max_connections: 200}",
            "  parameters:\n    # log_file_mode: 0640",
        ),
        ("      parameters: {max_connections: 100, wal_log_hints: on, work_mem: 1_000}", "      parameters:"),
        ("  pg_hba: [host all all 127.0.0.1/32 md5]", "  pg_hba:"),
        ("  initdb: [{encoding: UTF8}, data-checksums]", "  initdb:"),
        ("    superuser: {username: postgres, password: zalando}", "    superuser:"),
        ("scope: batman", "scope: batman\nlog:\netcd:"),
    ];
    let mut yaml = GOOD.to_owned();
    for (line, by) in emptied {
        assert!(yaml.contains(line), "{line}");
        yaml = yaml.replace(line, by);
    }
    let settings = Settings::parse(&yaml).expect("a good file");
    assert!(settings.postgres.parameters.is_empty() && settings.postgres.hba.is_empty());
    assert_eq!((settings.core.priority, settings.postgres.superuser.username.as_str()), (1, "postgres"));
    assert!(settings.tags.is_empty() && settings.bootstrap.initdb.is_empty());
}

#[test]
fn a_name_is_one_that_postgresql_shows_unchanged() {
    for name in ["a", "postgresql0", "pg-1.example.org", "A_b", &"a".repeat(63)] {
        assert!(is_member_name(name), "{name}");
    }
    for name in ["", "a b", "a,b", "a/b", "a\"b", "*", "é", "a\n", &"a".repeat(64)] {
        assert!(!is_member_name(name), "{name}");
    }
}

#[test]
fn what_listens_everywhere_is_found_at_an_address_of_its_own() {
    for all in ["0.0.0.0", "'*", "'::", "'[::]", "'"] {
        let end = if all.starts_with('\'') { "'" } else { "" };
        let text = mistakes("  listen: 127.0.0.1,localhost:5433", &format!("  listen: {all}:5433{end}"));
        assert!(text.starts_with("postgresql.connect_address: needed"), "{all}: {text}");
        if all == "'::" {
            // Only PostgreSQL takes it without brackets.
            continue;
        }
        let text = mistakes("  listen: 127.0.0.1:8008", &format!("  listen: {all}:8008{end}"));
        assert!(text.starts_with("restapi.connect_address: needed"), "{all}: {text}");
    }
    let text = mistakes("  listen: 127.0.0.1:8008", "  listen: 127.0.0.1:8008\n  connect_address: 0.0.0.0");
    assert!(text.starts_with("restapi.connect_address: needed"), "{text}");
    let listen = "  listen: '*:8008'\n  connect_address: '[2001:db8::1]'";
    let settings = Settings::parse(&GOOD.replace("  listen: 127.0.0.1:8008", listen)).expect("a good file");
    assert_eq!(settings.rest.connect.to_string(), "[2001:db8::1]:8008");
}

#[test]
fn postgresql_is_told_addresses_as_it_takes_them() {
    let cases = [
        ("[::1]:5433", "::1", "[::1]:5433"),
        ("'::1:5433'", "::1", "[::1]:5433"),
        ("127.0.0.1, [::1]:5433", "127.0.0.1,::1", "127.0.0.1:5433"),
        ("':5433'\n  connect_address: '[2001:db8::1]:5434'", "*", "[2001:db8::1]:5434"),
    ];
    for (listen, told, published) in cases {
        let quoted = if listen.starts_with('\'') { listen.to_owned() } else { format!("'{listen}'") };
        let line = format!("  listen: {quoted}");
        let text = GOOD.replace("  listen: 127.0.0.1,localhost:5433", &line);
        let postgres = Settings::parse(&text).expect("a good file").postgres;
        assert_eq!(
            (postgres.listen_addresses.as_str(), postgres.connect.to_string().as_str()),
            (told, published)
        );
    }
}

#[test]
fn all_mistakes_are_named_at_once() {
    let text = mistakes("scope: batman\nname: postgresql0", "");
    assert_eq!(text, "scope: missing\nname: missing");
}

#[test]
fn what_isn_t_yaml_is_refused_with_the_place() {
    assert!(mistakes("scope: batman", "scope: [batman").contains("line"));
    assert!(mistakes("scope: batman", "scope: batman\nscope: robin").contains("duplicate"));
}

#[test]
fn the_shortest_lease_leaves_time_for_an_orderly_stop() {
    for (ttl, lead) in [(3, 600), (4, 800), (5, 1000), (30, 1000)] {
        let settings =
            Settings::parse(&GOOD.replace("loop_wait: 2", &format!("ttl: {ttl}"))).expect("a good ttl");
        assert_eq!(settings.core.demote_lead, Span::millis(lead), "ttl {ttl}");
    }
}

#[test]
fn a_stop_has_time_to_be_orderly_whatever_the_file_says() {
    for (seconds, expected) in [(0, 86_400), (1, 5), (30, 30)] {
        let text = GOOD.replace("loop_wait: 2", &format!("primary_stop_timeout: {seconds}"));
        let settings = Settings::parse(&text).expect("a good file");
        assert_eq!(settings.core.stop_patience, Span::secs(expected), "{seconds}");
    }
}

#[test]
fn a_silent_primary_is_replaced_early_unless_the_file_says_no() {
    let patience =
        |lines: &str| Settings::parse(&format!("{GOOD}\n{lines}")).expect("a good file").core.suspect_after;
    assert_eq!(patience(""), Span::millis(900));
    assert_eq!(patience("primacy: {early_failover: false}"), Span::ZERO);
}

#[test]
fn who_must_not_lead_or_acknowledge_has_no_priority() {
    let cases = [
        ("nofailover: true", 0),
        ("failover_priority: 0", 0),
        ("failover_priority: -1", 0),
        ("nofailover: true, failover_priority: 5", 0),
        ("nofailover: no", 1),
        ("nofailover: no, failover_priority: 0", 1),
        ("clonefrom: true", 1),
    ];
    for (tags, priority) in cases {
        let core = |tags: &str| {
            let yaml = GOOD.replace("failover_priority: 3, clonefrom: false", tags);
            Settings::parse(&yaml).expect("good tags").core
        };
        assert_eq!(core(tags).priority, priority, "{tags}");
        let tags = tags.replace("failover", "sync");
        assert_eq!((core(&tags).sync_priority, core(&tags).priority), (priority, 1), "{tags}");
    }
}

#[test]
fn addresses_may_lack_the_port_or_have_brackets() {
    let cases = [
        ("a", "a:2379"),
        ("[::1]:1", "[::1]:1"),
        ("[::1]", "[::1]:2379"),
        ("::1", "[::1]:2379"),
        ("fe80::1%eth0", "[fe80::1%eth0]:2379"),
        ("*:5", "0.0.0.0:5"),
    ];
    for (text, address) in cases {
        assert_eq!(parse_address(text, 2379).expect("an address").to_string(), address);
    }
    assert_eq!(parse_address(":::5", 2379), None);
}

#[test]
fn copies_aside_are_kept_as_long_as_the_file_says() {
    assert_eq!(good().aside, Keep::default());
    let with = |words: &str| {
        Settings::parse(&GOOD.replace("tags: ", &format!("primacy: {{aside: {words}}}\ntags: ")))
    };
    let aside = |words: &str| with(words).expect("a good file").aside;
    let days = |days: u64| Duration::from_secs(days * 86_400);
    assert_eq!(aside("{keep: 1, max_age: 30d}"), Keep { count: 1, age: days(30), min_free: 0 });
    assert_eq!(aside("{max_age: 86400}").age, days(1));
    assert_eq!(aside("{max_age: 48 h}").age, days(2));
    assert_eq!(aside("").count, 3);
    let wrong = |words: &str| with(words).expect_err("a bad file").to_string();
    assert!(wrong("{keep: 0}").starts_with("primacy.aside.keep: at least 1"));
    for age in ["7 weeks", "d", "-1", "99999999999999999d"] {
        assert!(wrong(&format!("{{max_age: {age}}}")).starts_with("primacy.aside.max_age: "), "{age}");
    }
    assert!(wrong("{max_ages: 1}").contains("did you mean \"max_age\"?"));
}

#[test]
fn a_primary_may_go_without_a_proof_for_as_long_as_the_file_says() {
    assert_eq!(good().core.health_age, Span::secs(10));
    let with = |age: &str| {
        Settings::parse(&GOOD.replace("tags: ", &format!("primacy: {{health_age: {age}}}\ntags: ")))
    };
    for (text, age) in [("10", 10), ("2s", 2), ("1 min", 60), ("0", 0), ("1h", 3_600)] {
        assert_eq!(with(text).expect("a good file").core.health_age, Span::secs(age), "{text}");
    }
    for text in ["2h", "-1", "soon", "0.5"] {
        let wrong = with(text).expect_err("a bad file").to_string();
        assert!(wrong.starts_with("primacy.health_age: seconds"), "{wrong}");
    }
}

#[test]
fn rewinds_are_switched_off_by_the_members_file_or_for_all() {
    let with = |dcs: &str, own: &str| {
        let text = GOOD.replace("    postgresql:\n", &format!("    postgresql:\n      {dcs}\n"));
        Settings::parse(&text.replace("  listen: 127.0.0.1,", &format!("  {own}\n  listen: 127.0.0.1,")))
            .expect("good")
    };
    let rewinds = |dcs: &str, own: &str| with(dcs, own).core.rewind;
    assert!(rewinds("", ""));
    assert!(!rewinds("use_pg_rewind: false", ""));
    assert!(!rewinds("", "use_pg_rewind: no"));
    assert!(rewinds("use_pg_rewind: false", "use_pg_rewind: true"), "the member's own file wins");
}

#[test]
fn the_rewind_role_is_the_superuser_unless_it_is_named() {
    assert_eq!(good().postgres.rewind, good().postgres.superuser);
    let own = "    rewind: {username: rewinder, password: back}\n    superuser:";
    let settings = Settings::parse(&GOOD.replace("    superuser:", own)).expect("good");
    let expected =
        Login { username: "rewinder".to_owned(), password: Some("back".to_owned()), connection: Vec::new() };
    assert_eq!(settings.postgres.rewind, expected);
    assert_eq!(settings.ignored, good().ignored);
}

#[test]
fn members_reach_each_other_as_each_role_says_or_else_as_the_superuser_does() {
    let read = |superuser: &str, others: &str| {
        let words =
            format!("    superuser: {{sslmode: {superuser}, sslrootcert: /ca}}\n    rewind: {{{others}}}");
        let file = GOOD.replace("    superuser: {", &format!("{words}\n    ignored: {{"));
        Settings::parse(&file.replace("    ignored: {", "    # {"))
    };
    let settings = read("verify-full", "username: x, sslmode: require").expect("good");
    let (all, own) = (&settings.postgres.replication.connection, &settings.postgres.rewind.connection);
    assert_eq!(all[..], [("sslmode", "verify-full".to_owned()), ("sslrootcert", "/ca".to_owned())]);
    assert_eq!(own[..], [("sslmode", "require".to_owned())]);
    let Invalid(wrong) = read("full", "").expect_err("no such mode");
    assert!(
        wrong[0].starts_with("postgresql.authentication.superuser.sslmode: expected one of"),
        "{wrong:?}"
    );
}

#[test]
fn a_mode_stays_one_for_all_who_read_it_from_the_store() {
    let text = GOOD.replace("work_mem: 1_000", "log_file_mode: 0640");
    let dynamic = Settings::parse(&text).expect("good").dynamic;
    assert_eq!(dynamic["postgresql"]["parameters"]["log_file_mode"], "0640");
}

#[test]
fn etcd_is_reached_with_tls_and_a_password_if_it_wants_them() {
    const HOSTS: &str = "  hosts: 127.0.0.1:2379,127.0.0.1:22379";
    let etcd =
        |keys: &str| Settings::parse(&GOOD.replace(HOSTS, &format!("{HOSTS}\n{keys}"))).map(|good| good.etcd);
    let config = etcd("  username: x\n  password: hidden").expect("good");
    assert_eq!(config.user, Some(User { name: "x".to_owned(), password: "hidden".to_owned() }));
    assert!(config.tls.is_none() && !format!("{config:?}").contains("hidden"));
    assert!(etcd("  protocol: https").expect("whom the system trusts will do").tls.is_some());
    let by_address = Settings::parse(&GOOD.replace("hosts: ", "hosts: https://")).expect("good").etcd;
    assert!(by_address.tls.is_some() && by_address.endpoints == config.endpoints);
    for (keys, why) in [
        ("  password: hidden", "etcd3.username: needs a password"),
        ("  protocol: ftp", "etcd3.protocol: expected http or https, found \"ftp\""),
        ("  protocol: https\n  cacert: /none", "etcd3: TLS: /none: No such file"),
    ] {
        let told = etcd(keys).expect_err(why).to_string();
        assert!(told.contains(why) && !told.contains("hidden"), "{told}");
    }
}

#[test]
fn what_rest_can_not_work_with_is_named() {
    for (keys, why) in [
        ("  verify_client: required", "restapi.verify_client: needs restapi.certfile"),
        (
            "  allowlist: [10.0.0.0/33]",
            "restapi.allowlist: expected addresses, networks like 10.0.0.0/8 or hosts, found \"10.0.0.0/33\"",
        ),
        (
            "  verify_client: maybe",
            "restapi.verify_client: expected none, optional or required, found \"maybe\"",
        ),
    ] {
        let told = mistakes("  listen: 127.0.0.1:8008", &format!("  listen: 127.0.0.1:8008\n{keys}"));
        assert!(told.contains(why), "{told}");
    }
    let unreadable = GOOD.replace("restapi:", "restapi:\n  certfile: /none");
    let rest = Settings::parse(&unreadable).expect("good for who only asks others").rest;
    assert!(
        format!("{:#}", rest.server().expect_err("no file")).starts_with("restapi: TLS: /none: No such file")
    );
    assert_eq!(rest.url("/patroni"), "https://127.0.0.1:8008/patroni");
    assert_eq!(good().rest.url("/patroni"), "http://127.0.0.1:8008/patroni");
}

#[test]
fn a_watchdog_is_used_if_somebody_wants_it() {
    let read = |section: &str| Settings::parse(&format!("{GOOD}{section}"));
    let wish = |section: &str| read(section).unwrap().watchdog.map(|wish| (wish.device, wish.required));
    assert_eq!(wish(""), None);
    assert_eq!(wish("watchdog: {mode: automatic}"), Some(("/dev/watchdog".into(), false)));
    assert_eq!(
        wish("watchdog: {mode: required, device: /dev/watchdog1, safety_margin: 5}"),
        Some(("/dev/watchdog1".into(), true))
    );
    for off in ["off", "false", "'off'"] {
        assert_eq!(wish(&format!("watchdog: {{mode: {off}}}")), None);
    }
    let mistake = read("watchdog: {mode: on}").unwrap_err().to_string();
    assert!(mistake.contains("watchdog.mode: off, automatic or required"), "{mistake}");
}

/// The good file with one line replaced.
fn but(line: &str, by: &str) -> Settings {
    assert!(GOOD.contains(line), "{line}");
    Settings::parse(&GOOD.replace(line, by)).expect("a good file")
}

#[test]
fn what_files_that_have_grown_for_years_say_is_understood() {
    let here = std::env::current_dir().expect("a folder");
    assert_eq!(but("/data/pg0", "data/pg0").postgres.data_dir, here.join("data/pg0"));
    let parameters = but("log_file_mode: 0640", "wal_keep_segments: 8").postgres.parameters;
    assert_eq!((parameters.get("wal_keep_segments"), &*parameters["wal_keep_size"]), (None, "128MB"));
    let methods =
        "  create_replica_method: [wal_g]\n  wal_g: {no_params: 1}\n  spare: {command: x}\n  data_dir";
    let ignored = ["postgresql.create_replica_method", "postgresql.wal_g", "postgresql.spare"];
    assert_eq!(but("  data_dir", methods).ignored[1..], ignored);
    let rest = but("etcd3:", "ctl: {authentication: {username: u, password: p}}\netcd3:").rest;
    assert_eq!((rest.authentication, rest.asks_as.as_deref()), (None, Some("Basic dTpw")));
}

#[test]
fn settings_outside_of_the_data_directory_count_as_they_were_before_patroni() {
    let dir = std::env::temp_dir().join(format!("primacy-config-dir-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a folder");
    let postgres = but("  data_dir", &format!("  config_dir: {}\n  data_dir", dir.display())).postgres;
    assert_eq!(postgres.own_conf(), None, "a new member has those of its copy");
    for name in ["postgresql.conf", "postgresql.base.conf"] {
        std::fs::write(dir.join(name), "").expect("a file");
        assert_eq!(postgres.own_conf(), Some(dir.join(name)));
    }
    assert_eq!(Postgres { data_dir: dir.clone(), ..postgres }.own_conf(), None, "ours would include itself");
    std::fs::remove_dir_all(dir).expect("removed");
}

#[test]
fn etcd_is_asked_for_its_members_unless_it_is_behind_a_proxy() {
    for (said, asked) in
        [("url: http://a:1", true), ("proxy: http://a:1", false), ("host: a:1\n  use_proxies: on", false)]
    {
        let etcd = but("hosts: 127.0.0.1:2379,127.0.0.1:22379", said).etcd;
        assert_eq!((etcd.endpoints, etcd.others.is_some()), (vec!["a:1".to_owned()], asked), "{said}");
    }
}

#[test]
fn tags_that_contradict_each_other_are_a_slip() {
    let slips = |tags| but("failover_priority: 3", tags).slips;
    assert!(slips("nofailover: true, failover_priority: 0, nosync: false, sync_priority: 2").is_empty());
    let both = slips("nofailover: true, failover_priority: 1, nosync: false, sync_priority: 0");
    assert!(
        both[0].contains("between nofailover: True and failover_priority: 1. Defaulting to nofailover: True")
    );
    assert!(both[1].contains("Defaulting to nosync: False"), "{both:?}");
}

#[tokio::test]
async fn what_is_unknown_is_refused_on_its_way_into_the_store_and_spoils_nothing_there() {
    let path = std::env::temp_dir().join(format!("primacy-judged-{}.yml", std::process::id()));
    std::fs::write(&path, GOOD.replace("  data_dir", "  bin_dir: /usr/lib/postgresql/15/bin\n  data_dir"))
        .expect("a file");
    let (source, section) = (Source::of(Some(&path)), |text| read::<Section>(text).expect("a section"));
    let (settings, _) =
        source.read(Some(&section("{synchronous_mode: on, owner: x}"))).expect("the rest counts");
    assert_eq!(
        (settings.core.acks, settings.slips),
        (1, vec!["bootstrap.dcs.owner: unknown key".to_owned()])
    );
    let judged = async |after| source.judge(section("{owner: x}"), section(after)).await;
    assert_eq!(
        judged("{owner: x, ttl: 9, postgresql: {parameters: {work_mem: 1MB, my.own: 1}}}").await,
        Ok(())
    );
    assert_eq!(judged("{tll: 9}").await.expect_err("a slip"), "tll: unknown key; did you mean \"ttl\"?");
    let why =
        judged("{postgresql: {parameters_primary: {work_men: 1MB}}}").await.expect_err("no such setting");
    assert_eq!(why, "postgresql.parameters: unrecognized configuration parameter \"work_men\"");
    judged("{postgresql: {parameters: {max_connections: many}}}")
        .await
        .expect_err("though the file has its own");
    std::fs::remove_file(path).expect("removed");
}

#[test]
fn a_password_that_yaml_would_drop_is_refused_without_being_shown() {
    let login = "superuser: {username: postgres, password: zalando}";
    for password in ["!hidden", "!!hidden", "!hidden words", "&hidden", "*hidden", "#hidden", "!"] {
        for form in ["superuser:\n      password: X", "superuser: {password: X , username: u}"] {
            let why = Settings::parse(&GOOD.replace(login, &form.replace('X', password)))
                .expect_err(password)
                .to_string();
            assert!(why.contains("quotes") && why.contains("line ") && !why.contains("hidden"), "{why}");
        }
    }
    for (written, meant) in [("'!x'", "!x"), ("&shared x", "x"), ("!!str 1", "1"), ("x#y", "x#y")] {
        let settings = but(login, &format!("superuser:\n      password: {written}"));
        assert_eq!(settings.postgres.superuser.password.as_deref(), Some(meant));
    }
}

#[test]
fn a_name_cannot_add_a_line_to_a_configuration_file() {
    for name in [r#""work_mem=1MB\nfsync""#, "'fsync = off #'", "'#fsync'", "''", "a..b"] {
        for replaced in ["log_file_mode", "work_mem"] {
            let why = Settings::parse(&GOOD.replace(replaced, name)).expect_err(name).to_string();
            assert!(why.contains("is not a parameter name"), "{why}");
        }
    }
    let why =
        Settings::parse(&GOOD.replace("username: postgres", r#"username: "a\nb""#)).expect_err("two lines");
    assert!(why.to_string().contains("superuser.username"), "{why}");
    assert_eq!(but("log_file_mode: 0640", "Work_Mem: 9MB").postgres.parameters["work_mem"], "9MB");
}

#[test]
fn keys_that_decide_the_data_are_found_in_each_source() {
    let keys = |more: &str, dynamic: &str, variable: &str| {
        let (dynamic, variables) =
            (read::<Section>(dynamic).expect("a section"), [(variable.into(), "x".into())]);
        let (settings, _) =
            Settings::read(&format!("{GOOD}\n{more}"), Some(&dynamic), variables.into_iter()).expect("valid");
        settings.unsupported.into_iter().map(|found| found.key).collect::<Vec<_>>()
    };
    assert!(keys("consul:", "{standby_cluster: {host: ''}}", "PATRONI_CONSUL_SERVICE_HOST").is_empty());
    assert_eq!(
        keys(
            "citus: {group: 0}",
            "{standby_cluster: {port: 1}, slots: {s: {type: logical}}}",
            "PATRONI_ZOOKEEPER_HOSTS"
        ),
        ["citus", "bootstrap.dcs.standby_cluster", "bootstrap.dcs.slots.s", "PATRONI_ZOOKEEPER_HOSTS"]
    );
}
