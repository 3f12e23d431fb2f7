use super::address::parse_address;
use super::errors::Invalid;
use super::parsed::is_member_name;
use super::store::StoreUser;
use super::yaml::read;
use super::*;
use primacy_core::{Span, Strict};
use primacy_postgres::RetentionPolicy;
use primacy_tls::Secret;
use std::time::Duration;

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
    Settings::parse(GOOD).expect("a valid file")
}

/// The errors for [`GOOD`] with `line` replaced.
fn errors_with(line: &str, by: &str) -> String {
    assert!(GOOD.contains(line), "{line}");
    Settings::parse(&GOOD.replace(line, by)).expect_err("an invalid file").to_string()
}

#[test]
fn reads_patroni_file() {
    let settings = good();
    assert_eq!(settings.prefix, "/service/batman/");
    assert_eq!(settings.store.endpoints, ["127.0.0.1:2379", "127.0.0.1:22379"]);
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
fn knows_every_patroni_key() {
    let text = include_str!("every-key.yml");
    let settings = Settings::parse(text).expect("a valid file");
    // `every-key.ignored` lists the keys without effect. Update it when a key is implemented.
    let ignored = include_str!("every-key.ignored").lines().collect::<Vec<_>>();
    assert_eq!(settings.ignored, ignored);
    assert_eq!(settings.unknown, []);
}

#[test]
fn reads_synchronous_settings() {
    let acks = |lines: &str| {
        let text = GOOD.replace("synchronous_mode: off", lines);
        let core = Settings::parse(&text)?.core;
        anyhow::Ok((core.acks, core.chosen, core.strict, core.sync_lag_max))
    };
    for mode in ["on", "true", "'on'"] {
        assert_eq!(
            acks(&format!("synchronous_mode: {mode}")).unwrap(),
            (1, true, Strict::Automatic, 0),
            "{mode}"
        );
    }
    assert_eq!(acks("synchronous_mode: quorum").unwrap(), (1, false, Strict::Automatic, 0));
    let more = "synchronous_mode: quorum\n    synchronous_node_count: 2\n    synchronous_mode_strict: true";
    assert_eq!(acks(more).unwrap(), (2, false, Strict::On, 0));
    assert_eq!(acks("synchronous_node_count: 2").unwrap(), (2, false, Strict::Automatic, 0));
    for (bytes, bound) in [(-1, 0), (0, 0), (7, 7)] {
        let lines = format!("synchronous_mode: on\n    maximum_lag_on_syncnode: {bytes}");
        assert_eq!(acks(&lines).unwrap(), (1, true, Strict::Automatic, bound));
    }
    let errors = acks("synchronous_mode: sometimes\n    synchronous_node_count: 0").unwrap_err().to_string();
    assert!(errors.contains("off, on or quorum") && errors.contains("1 to 100"), "{errors}");
}

#[test]
fn parameters_are_verbatim_and_local_ones_win() {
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
fn ignores_reserved_basebackup_options() {
    let with = |options: &str| {
        GOOD.replace("  parameters: {log", &format!("  basebackup: {options}\n  parameters: {{log"))
    };
    let settings = Settings::parse(&with("[verbose, max-rate: 100M]")).expect("a valid file");
    assert_eq!(settings.bootstrap.basebackup, ["verbose", "max-rate=100M"]);
    let settings = Settings::parse(&with("{max-rate: 100M}")).expect("a valid file");
    assert_eq!(settings.bootstrap.basebackup, ["max-rate=100M"]);
    let settings =
        Settings::parse(&with("[{pgdata: /x}, {verbose: true}, {no-sync: false}]")).expect("a valid file");
    assert_eq!(settings.bootstrap.basebackup, ["verbose"]);
    assert!(settings.ignored.contains(&"postgresql.basebackup.pgdata".to_owned()));
}

#[test]
fn reads_role_specific_settings() {
    let all = "      parameters_primary: {work_mem: 7MB, log_file_mode: 0600}\n      parameters: {max";
    let own = "  parameters_primary: {work_mem: 9MB}\n  pg_hba_replica: [x]\n  parameters: {log";
    let file = GOOD.replace("      parameters: {max", all).replace("  parameters: {log", own);
    let postgres = Settings::parse(&file).expect("a valid file").postgres;
    let primary = &postgres.primary.parameters;
    let common = &postgres.parameters;
    assert_eq!((&*primary["work_mem"], &*primary["log_file_mode"]), ("9MB", "0600"));
    assert_eq!((&*common["work_mem"], &*common["log_file_mode"]), ("1_000", "0640"));
    assert!(postgres.replica.parameters.is_empty() && postgres.primary.hba.is_empty());
    assert_eq!(postgres.replica.hba, ["x"]);
    let errors = file.replace("work_mem: 9MB", "restore_command: x");
    assert!(
        Settings::parse(&errors)
            .expect_err("an error")
            .to_string()
            .starts_with("restore_command: cannot be set for one role")
    );
}

#[test]
fn reads_restore_command_from_each_section() {
    let conf = "  recovery_conf:";
    let parameters = "  parameters:";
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
        let settings = Settings::parse(&file).expect("a valid file");
        assert_eq!(settings.postgres.restore_command.as_deref(), command, "{lines}");
        assert!(!settings.postgres.parameters.contains_key("restore_command"));
        assert_eq!(
            settings.postgres.parameters.contains_key("recovery_min_apply_delay"),
            lines.contains("delay")
        );
    }
    let members = "      recovery_conf: {restore_command: c}\n  initdb:";
    let settings = Settings::parse(&GOOD.replace("  initdb:", members)).expect("a valid file");
    assert_eq!(settings.postgres.restore_command.as_deref(), Some("c"));
}

#[test]
fn reads_hooks_like_callbacks() {
    let own = "  parameters: {log";
    let all = "      parameters: {max";
    let new = "  initdb:";
    let file = GOOD.replace(own, &format!("  pre_promote: fence 'b c'\n{own}"));
    let file = file.replace(all, &format!("      pre_promote: x\n      before_stop: drain\n{all}"));
    let file = file.replace(new, &format!("  post_init: fill\n{new}"));
    let settings = Settings::parse(&file).expect("a valid file");
    let value = |event: &str| settings.callbacks.get(event).map(|value| value.join("|")).unwrap_or_default();
    assert_eq!(["pre_promote", "before_stop", "post_bootstrap"].map(value), ["fence|b c", "drain", "fill"]);
    let error = Settings::parse(&file.replace("fill", "it's")).expect_err("an error").to_string();
    assert_eq!(error, "bootstrap.post_bootstrap: the command has an unclosed quote");
}

#[test]
fn splits_callbacks_and_local_ones_win() {
    let own = "  parameters: {log";
    let all = "      parameters: {max";
    let own_too = |callbacks: &str| GOOD.replace(own, &format!("  callbacks: {callbacks}\n{own}"));
    let file = own_too("{on_start: \"/bin/vip 'eth 0' up\", on_stop: ''}");
    let file =
        file.replace(all, &format!("      callbacks: {{on_start: x, on_stop: x, on_role_change: y}}\n{all}"));
    let callbacks = Settings::parse(&file).expect("a valid file").callbacks;
    let value = |event: &str| callbacks.get(event).map(|value| value.join("|"));
    assert_eq!(value("on_start").as_deref(), Some("/bin/vip|eth 0|up"));
    assert_eq!((value("on_stop"), value("on_role_change").as_deref()), (None, Some("y")));
    let error = Settings::parse(&own_too("{on_reload: \"a 'b\"}")).expect_err("an error").to_string();
    assert_eq!(error, "postgresql.callbacks.on_reload: the command has an unclosed quote");
}

#[test]
fn errors_name_their_key() {
    let cases = [
        (
            "  data_dir: /data/pg0",
            "  data_dri: /data/pg0",
            "postgresql.data_dir: missing; this key is required\npostgresql.data_dri: unknown key; did you mean \"data_dir\"?",
        ),
        (
            "name: postgresql0",
            "nmae: postgresql0",
            "name: missing; this key is required\nnmae: unknown key; did you mean \"name\"?",
        ),
        ("name: postgresql0", "", "name: missing; this key is required"),
        (
            "name: postgresql0",
            "name: größe",
            "name: \"größe\" is not usable as application_name; use 1 to 63 characters of A-Z, a-z, 0-9, _, . and -",
        ),
        (
            "scope: batman",
            "scope: bat/man",
            "scope: must not contain a slash, because it is part of the keys in the store",
        ),
        (
            "  hosts: 127.0.0.1:2379,127.0.0.1:22379",
            "  hosts: https://127.0.0.1:2379,http://127.0.0.1:2380",
            "etcd3.hosts: mixes http and https; use the same scheme for all hosts",
        ),
        (
            "  listen: 127.0.0.1:8008",
            "  listen: 127.0.0.1:http",
            "restapi.listen: expected host:port, found \"127.0.0.1:http\"",
        ),
        (
            "  hosts: 127.0.0.1:2379,127.0.0.1:22379",
            "  hosts: []",
            "etcd3.hosts: missing; list at least one etcd member as host:port, or configure consul or zookeeper",
        ),
        ("    loop_wait: 2", "    ttl: 2", "bootstrap.dcs.ttl: must be at least 3 s"),
        ("    loop_wait: 2", "    retry_timeout: 0", "bootstrap.dcs.retry_timeout: must be at least 1"),
        (
            "restapi:\n  listen: 127.0.0.1:8008",
            "restapi: 8008",
            "restapi: expected a mapping of keys to values",
        ),
        (
            "    loop_wait: 2",
            "    ttl: 3601",
            "bootstrap.dcs.ttl: must be at most 3600 s, because a failover can take that long",
        ),
        (
            "  listen: 127.0.0.1,localhost:5433",
            "  listen: 127.0.0.1:0",
            "postgresql.listen: expected host[,host...]:port, found \"127.0.0.1:0\"",
        ),
        ("  listen: 127.0.0.1:8008", "  listen: 8008", "restapi.listen: expected host:port, found \"8008\""),
        ("127.0.0.1:22379", "u:secret@a:1", "etcd3.hosts: expected host:port, found a URL with credentials"),
        ("127.0.0.1:22379", "a/v3", "etcd3.hosts: expected host:port, found \"a/v3\""),
        (
            "scope: batman",
            "scope: batman\nlog: {type: xml}",
            "log.type: expected plain or json, found \"xml\"",
        ),
    ];
    for (line, by, message) in cases {
        assert_eq!(errors_with(line, by), message);
    }
}

#[test]
fn type_errors_name_their_key() {
    let ttl = |value: &str| errors_with("    loop_wait: 2", &format!("    ttl: {value}"));
    for (value, found) in [("soon", "\"soon\""), ("-5", "-5"), ("2.5", "2.5"), ("[5]", "a list")] {
        let text = format!("bootstrap.dcs.ttl: expected a non-negative integer, found {found}");
        assert_eq!(ttl(value), text);
    }
    let tags = |value: &str| errors_with("tags: {failover_priority: 3", &format!("tags: {{{value}"));
    assert_eq!(tags("nofailover: maybe"), "tags.nofailover: expected true or false, found \"maybe\"");
    assert_eq!(tags("failover_priority: x"), "tags.failover_priority: expected an integer, found \"x\"");
    let parameters = "  parameters: {log_file_mode: 0640, max_connections: 200}";
    for (value, error) in [
        ("[a]", ": expected a mapping (name: value), found a list"),
        ("{a: {b: 1}}", ".a: expected a string, found a mapping"),
        ("{a: [b, c]}", ".a: must be a string, not a list; write several values as 'a,b'"),
    ] {
        let text = errors_with(parameters, &format!("  parameters: {value}"));
        assert_eq!(text, format!("postgresql.parameters{error}"));
    }
    let text = errors_with("  listen: 127.0.0.1:8008", "  listen: {a: 1}");
    assert_eq!(text, "restapi.listen: expected a string, found a mapping");
}

#[test]
fn errors_never_show_passwords() {
    let secret = "  authentication:\n    superuser: {username: postgres, password: zalando}";
    let replaced = [
        "  authentication:\n    superuser: zalando",
        "  authentication:\n    superuser: [postgres, zalando]",
        "  authentication:\n    superuser: {username: postgres, password: [zalando]}",
        "  authentication:\n    superuser: {username: postgres, password: zalando",
        "  authentication:\n    superuser: {username: postgres, password: \"zalando}",
        "  authentication:\n\tsuperuser: {username: postgres, password: zalando}",
        "  authentication:\n    superuser: {username: postgres, password: !!int zalando}",
    ];
    for by in replaced {
        let text = errors_with(secret, by);
        assert!(!text.contains("zalando"), "{by}: {text}");
    }
}

#[test]
fn initdb_options_accept_numbers_and_null() {
    let given = "  initdb: [{wal-segsize: 64}, {data-checksums: }, {locale: C}, no-sync]";
    let file = GOOD.replace("  initdb: [{encoding: UTF8}, data-checksums]", given);
    let settings = Settings::parse(&file).expect("a valid file");
    assert_eq!(settings.bootstrap.initdb, ["wal-segsize=64", "data-checksums", "locale=C", "no-sync"]);
    let given = "  initdb: [{data-checksums: false}, {no-sync: false}]";
    let file = GOOD.replace("  initdb: [{encoding: UTF8}, data-checksums]", given);
    let settings = Settings::parse(&file).expect("a valid file");
    assert_eq!(settings.bootstrap.initdb, ["no-data-checksums"]);
}

#[test]
fn accepts_custom_bootstrap_section() {
    let own = "  method: mine\n  mine: {command: /bin/true}\n  initdb: [";
    let settings = Settings::parse(&GOOD.replace("  initdb: [", own)).expect("a valid file");
    assert!(settings.core.bootstrap_from_backup && settings.unsupported.is_empty());
}

#[test]
fn null_section_counts_as_empty() {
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
    let settings = Settings::parse(&yaml).expect("a valid file");
    assert!(settings.postgres.parameters.is_empty() && settings.postgres.hba.is_empty());
    assert_eq!((settings.core.priority, settings.postgres.superuser.username.as_str()), (1, "postgres"));
    assert!(settings.tags.is_empty() && settings.bootstrap.initdb.is_empty());
}

#[test]
fn member_name_must_be_valid_application_name() {
    for name in ["a", "postgresql0", "pg-1.example.org", "A_b", &"a".repeat(63)] {
        assert!(is_member_name(name), "{name}");
    }
    for name in ["", "a b", "a,b", "a/b", "a\"b", "*", "é", "a\n", &"a".repeat(64)] {
        assert!(!is_member_name(name), "{name}");
    }
}

#[test]
fn wildcard_listen_requires_connect_address() {
    for all in ["0.0.0.0", "'*", "'::", "'[::]", "'"] {
        let end = if all.starts_with('\'') { "'" } else { "" };
        let text = errors_with("  listen: 127.0.0.1,localhost:5433", &format!("  listen: {all}:5433{end}"));
        assert!(
            text.starts_with("postgresql.connect_address: other members cannot connect"),
            "{all}: {text}"
        );
        if all == "'::" {
            // Only `postgresql.listen` accepts an IPv6 address without brackets before a port.
            continue;
        }
        let text = errors_with("  listen: 127.0.0.1:8008", &format!("  listen: {all}:8008{end}"));
        assert!(text.starts_with("restapi.connect_address: other members cannot connect"), "{all}: {text}");
    }
    let text =
        errors_with("  listen: 127.0.0.1:8008", "  listen: 127.0.0.1:8008\n  connect_address: 0.0.0.0");
    assert!(text.starts_with("restapi.connect_address: other members cannot connect"), "{text}");
    let listen = "  listen: '*:8008'\n  connect_address: '[2001:db8::1]'";
    let settings = Settings::parse(&GOOD.replace("  listen: 127.0.0.1:8008", listen)).expect("a valid file");
    assert_eq!(settings.rest.connect.to_string(), "[2001:db8::1]:8008");
}

#[test]
fn normalizes_listen_addresses() {
    let cases = [
        ("[::1]:5433", "::1", "[::1]:5433"),
        ("'::1:5433'", "::1", "[::1]:5433"),
        ("127.0.0.1, [::1]:5433", "127.0.0.1,::1", "127.0.0.1:5433"),
        ("':5433'\n  connect_address: '[2001:db8::1]:5434'", "*", "[2001:db8::1]:5434"),
    ];
    for (listen, message, published) in cases {
        let quoted = if listen.starts_with('\'') { listen.to_owned() } else { format!("'{listen}'") };
        let line = format!("  listen: {quoted}");
        let text = GOOD.replace("  listen: 127.0.0.1,localhost:5433", &line);
        let postgres = Settings::parse(&text).expect("a valid file").postgres;
        assert_eq!(
            (postgres.listen_addresses.as_str(), postgres.connect.to_string().as_str()),
            (message, published)
        );
    }
}

#[test]
fn reports_all_errors_at_once() {
    let text = errors_with("scope: batman\nname: postgresql0", "");
    assert_eq!(text, "scope: missing; this key is required\nname: missing; this key is required");
}

#[test]
fn syntax_errors_give_position() {
    assert!(errors_with("scope: batman", "scope: [batman").contains("line"));
}

#[test]
fn short_ttl_leaves_time_to_demote() {
    for (ttl, lead) in [(3, 600), (4, 800), (5, 1000), (30, 1000)] {
        let settings =
            Settings::parse(&GOOD.replace("loop_wait: 2", &format!("ttl: {ttl}"))).expect("a good ttl");
        assert_eq!(settings.core.demote_lead, Span::millis(lead), "ttl {ttl}");
    }
}

#[test]
fn stop_timeout_has_lower_bound() {
    for (seconds, expected) in [(0, 86_400), (1, 5), (30, 30)] {
        let text = GOOD.replace("loop_wait: 2", &format!("primary_stop_timeout: {seconds}"));
        let settings = Settings::parse(&text).expect("a valid file");
        assert_eq!(settings.core.stop_timeout, Span::secs(expected), "{seconds}");
    }
}

#[test]
fn early_failover_is_on_by_default() {
    let suspect_after =
        |lines: &str| Settings::parse(&format!("{GOOD}\n{lines}")).expect("a valid file").core.suspect_after;
    assert_eq!(suspect_after(""), Span::millis(900));
    assert_eq!(suspect_after("primacy: {early_failover: false}"), Span::ZERO);
}

#[test]
fn nofailover_and_nosync_give_priority_zero() {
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
fn parses_addresses() {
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
fn reads_quarantine_retention() {
    assert_eq!(good().aside, RetentionPolicy::default());
    let with = |value: &str| {
        Settings::parse(&GOOD.replace("tags: ", &format!("primacy: {{aside: {value}}}\ntags: ")))
    };
    let aside = |value: &str| with(value).expect("a valid file").aside;
    let days = |days: u64| Duration::from_secs(days * 86_400);
    assert_eq!(aside("{keep: 1, max_age: 30d}"), RetentionPolicy { count: 1, age: days(30), min_free: 0 });
    assert_eq!(aside("{max_age: 86400}").age, days(1));
    assert_eq!(aside("{max_age: 48 h}").age, days(2));
    assert_eq!(aside("").count, 3);
    let errors = |value: &str| with(value).expect_err("an invalid file").to_string();
    assert!(errors("{keep: 0}").starts_with("primacy.aside.keep: must be at least 1"));
    for age in ["7 weeks", "d", "-1", "99999999999999999d"] {
        assert!(errors(&format!("{{max_age: {age}}}")).starts_with("primacy.aside.max_age: "), "{age}");
    }
}

#[test]
fn reads_suspend_timeout() {
    assert_eq!(good().core.suspend_timeout, Some(Span::secs(30)));
    let with = |timeout: &str| {
        Settings::parse(&GOOD.replace("tags: ", &format!("primacy: {{suspend_timeout: {timeout}}}\ntags: ")))
    };
    assert_eq!(with("2min").expect("a valid file").core.suspend_timeout, Some(Span::secs(120)));
    assert_eq!(with("0").expect("a valid file").core.suspend_timeout, None);
    for text in ["11min", "-1", "soon"] {
        let errors = with(text).expect_err("an invalid duration").to_string();
        assert!(errors.contains("primacy.suspend_timeout: expected a duration"), "{errors}");
    }
}

#[test]
fn reads_health_age() {
    assert_eq!(good().core.health_age, Span::secs(10));
    let with = |age: &str| {
        Settings::parse(&GOOD.replace("tags: ", &format!("primacy: {{health_age: {age}}}\ntags: ")))
    };
    for (text, age) in [("10", 10), ("2s", 2), ("1 min", 60), ("0", 0), ("1h", 3_600)] {
        assert_eq!(with(text).expect("a valid file").core.health_age, Span::secs(age), "{text}");
    }
    for text in ["2h", "-1", "soon", "0.5"] {
        let errors = with(text).expect_err("an invalid file").to_string();
        assert!(errors.starts_with("primacy.health_age: expected a duration"), "{errors}");
    }
}

#[test]
fn reads_use_pg_rewind_from_both_sections() {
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
fn rewind_role_defaults_to_superuser() {
    assert_eq!(good().postgres.rewind, Login { purpose: "rewind", ..good().postgres.superuser });
    let own = "    rewind: {username: rewinder, password: back}\n    superuser:";
    let settings = Settings::parse(&GOOD.replace("    superuser:", own)).expect("good");
    let expected = Login {
        username: "rewinder".to_owned(),
        password: Some("back".to_owned()),
        purpose: "rewind",
        ..Login::default()
    };
    assert_eq!(settings.postgres.rewind, expected);
    assert_eq!(settings.ignored, good().ignored);
}

#[test]
fn connection_options_default_to_superusers() {
    let read = |superuser: &str, others: &str| {
        let value =
            format!("    superuser: {{sslmode: {superuser}, sslrootcert: /ca}}\n    rewind: {{{others}}}");
        let file = GOOD.replace("    superuser: {", &format!("{value}\n    ignored: {{"));
        Settings::parse(&file.replace("    ignored: {", "    # {"))
    };
    let settings = read("verify-full", "username: x, sslmode: require").expect("good");
    let all = &settings.postgres.replication.connection;
    let own = &settings.postgres.rewind.connection;
    assert_eq!(all[..], [("sslmode", "verify-full".to_owned()), ("sslrootcert", "/ca".to_owned())]);
    assert_eq!(own[..], [("sslmode", "require".to_owned())]);
    let Invalid(errors) = read("full", "").expect_err("no such mode");
    assert!(
        errors[0].starts_with("postgresql.authentication.superuser.sslmode: expected one of"),
        "{errors:?}"
    );
}

#[test]
fn file_mode_stays_string_in_dynamic_config() {
    let text = GOOD.replace("work_mem: 1_000", "log_file_mode: 0640");
    let dynamic = Settings::parse(&text).expect("good").dynamic;
    assert_eq!(dynamic["postgresql"]["parameters"]["log_file_mode"], "0640");
}

#[test]
fn reads_etcd_tls_and_credentials() {
    const HOSTS: &str = "  hosts: 127.0.0.1:2379,127.0.0.1:22379";
    let etcd = |keys: &str| {
        Settings::parse(&GOOD.replace(HOSTS, &format!("{HOSTS}\n{keys}"))).map(|good| good.store)
    };
    let config = etcd("  username: x\n  password: hidden").expect("good");
    assert_eq!(config.user, Some(StoreUser { name: "x".to_owned(), password: Secret("hidden".to_owned()) }));
    assert!(config.tls.is_none() && !format!("{config:?}").contains("hidden"));
    assert!(etcd("  protocol: https").expect("the system's CAs are the default").tls.is_some());
    let by_address = Settings::parse(&GOOD.replace("hosts: ", "hosts: https://")).expect("good").store;
    assert!(by_address.tls.is_some() && by_address.endpoints == config.endpoints);
    for (keys, why) in [
        ("  password: hidden", "etcd3: username and password must be set together"),
        ("  protocol: ftp", "etcd3.protocol: expected http or https, found \"ftp\""),
        ("  protocol: https\n  cacert: /none", "etcd3: TLS: /none: No such file"),
    ] {
        let message = etcd(keys).expect_err(why).to_string();
        assert!(message.contains(why) && !message.contains("hidden"), "{message}");
    }
}

#[test]
fn rejects_invalid_rest_settings() {
    for (keys, why) in [
        ("  verify_client: required", "restapi.verify_client: needs restapi.certfile"),
        (
            "  allowlist: [10.0.0.0/33]",
            "restapi.allowlist: expected an IP address, a network such as 10.0.0.0/8 or a host name, found \"10.0.0.0/33\"",
        ),
        (
            "  verify_client: maybe",
            "restapi.verify_client: expected none, optional or required, found \"maybe\"",
        ),
    ] {
        let message = errors_with("  listen: 127.0.0.1:8008", &format!("  listen: 127.0.0.1:8008\n{keys}"));
        assert!(message.contains(why), "{message}");
    }
    let unreadable = GOOD.replace("restapi:", "restapi:\n  certfile: /none");
    let rest = Settings::parse(&unreadable).expect("a client does not need the server's certificate").rest;
    assert!(
        format!("{:#}", rest.server().expect_err("no file")).starts_with("restapi: TLS: /none: No such file")
    );
    assert_eq!(rest.url("/patroni"), "https://127.0.0.1:8008/patroni");
    assert_eq!(good().rest.url("/patroni"), "http://127.0.0.1:8008/patroni");
}

#[test]
fn reads_watchdog_settings() {
    let read = |section: &str| Settings::parse(&format!("{GOOD}{section}"));
    let watchdog =
        |section: &str| read(section).unwrap().watchdog.map(|watchdog| (watchdog.device, watchdog.required));
    assert_eq!(watchdog(""), None);
    assert_eq!(watchdog("watchdog: {mode: automatic}"), Some(("/dev/watchdog".into(), false)));
    assert_eq!(
        watchdog("watchdog: {mode: required, device: /dev/watchdog1, safety_margin: 5}"),
        Some(("/dev/watchdog1".into(), true))
    );
    for off in ["off", "false", "'off'"] {
        assert_eq!(watchdog(&format!("watchdog: {{mode: {off}}}")), None);
    }
    let error = read("watchdog: {mode: on}").unwrap_err().to_string();
    assert!(error.contains("watchdog.mode: expected off, automatic or required"), "{error}");
}

/// The settings for [`GOOD`] with `line` replaced.
fn settings_with(line: &str, by: &str) -> Settings {
    assert!(GOOD.contains(line), "{line}");
    Settings::parse(&GOOD.replace(line, by)).expect("a valid file")
}

#[test]
fn accepts_legacy_patroni_settings() {
    let here = std::env::current_dir().expect("a directory");
    assert_eq!(settings_with("/data/pg0", "data/pg0").postgres.data_dir, here.join("data/pg0"));
    let parameters = settings_with("log_file_mode: 0640", "wal_keep_segments: 8").postgres.parameters;
    assert_eq!((parameters.get("wal_keep_segments"), &*parameters["wal_keep_size"]), (None, "128MB"));
    let methods =
        "  create_replica_method: [wal_g]\n  wal_g: {no_params: 1}\n  spare: {command: x}\n  data_dir";
    assert_eq!(settings_with("  data_dir", methods).methods.replica[0].name, "wal_g");
    let rest = settings_with("etcd3:", "ctl: {authentication: {username: u, password: p}}\netcd3:").rest;
    assert_eq!((rest.authentication, rest.client_authorization.as_deref()), (None, Some("Basic dTpw")));
}

#[test]
fn finds_base_configuration_in_config_dir() {
    let dir = std::env::temp_dir().join(format!("primacy-config-dir-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("a directory");
    let postgres =
        settings_with("  data_dir", &format!("  config_dir: {}\n  data_dir", dir.display())).postgres;
    assert_eq!(postgres.own_conf(), None, "a new member uses the file that it has cloned");
    for name in ["postgresql.conf", "postgresql.base.conf"] {
        std::fs::write(dir.join(name), "").expect("a file");
        assert_eq!(postgres.own_conf(), Some(dir.join(name)));
    }
    assert_eq!(
        Postgres { data_dir: dir.clone(), ..postgres }.own_conf(),
        None,
        "the generated file would include itself"
    );
    std::fs::remove_dir_all(dir).expect("removed");
}

#[test]
fn proxy_disables_member_discovery() {
    for (given, discovers) in
        [("url: http://a:1", true), ("proxy: http://a:1", false), ("host: a:1\n  use_proxies: on", false)]
    {
        let etcd = settings_with("hosts: 127.0.0.1:2379,127.0.0.1:22379", given).store;
        assert_eq!((etcd.endpoints, etcd.discover_members), (vec!["a:1".to_owned()], discovers), "{given}");
    }
}

#[test]
fn contradictory_tags_are_a_warning() {
    let warnings = |tags| settings_with("failover_priority: 3", tags).warnings;
    assert!(warnings("nofailover: true, failover_priority: 0, nosync: false, sync_priority: 2").is_empty());
    let both = warnings("nofailover: true, failover_priority: 1, nosync: false, sync_priority: 0");
    assert!(
        both[0].contains("between nofailover: True and failover_priority: 1. Defaulting to nofailover: True")
    );
    assert!(both[1].contains("Defaulting to nosync: False"), "{both:?}");
}

/// The warnings for [`GOOD`] with `line` replaced, each with whether it fails `validate`.
fn unknown_with(line: &str, by: &str) -> Vec<(String, bool)> {
    settings_with(line, by).unknown.iter().map(|key| (key.to_string(), key.is_mistake)).collect()
}

#[test]
fn unknown_keys_are_warnings_and_likely_misspellings_are_marked() {
    let top = "scope: batman";
    let dcs = "    loop_wait: 2";
    let own = "  data_dir: /data/pg0";
    for (line, added, message, is_mistake) in [
        (top, "zzz: 1", "zzz: unknown key", false),
        (top, "ttl: 5", "ttl: unknown key; move it to bootstrap.dcs", false),
        (top, "Namespace: x", "Namespace: unknown key; did you mean \"namespace\"?", true),
        (own, "  cluster_name: x", "postgresql.cluster_name: unknown key", false),
        (own, "  bin-dirs: x", "postgresql.bin-dirs: unknown key; did you mean \"bin_dir\"?", true),
        (dcs, "    pg_version: 15", "bootstrap.dcs.pg_version: unknown key", false),
        (
            dcs,
            "    failsave_mod: on",
            "bootstrap.dcs.failsave_mod: unknown key; did you mean \"failsafe_mode\"?",
            true,
        ),
    ] {
        assert_eq!(unknown_with(line, &format!("{line}\n{added}")), [(message.to_owned(), is_mistake)]);
    }
}

#[test]
fn misspelled_tag_is_a_mistake_and_a_custom_one_is_not() {
    let warnings = |name: &str| unknown_with("clonefrom: false", &format!("{name}: true"));
    for name in ["nofailovr", "no_failover", "noloadbalanse", "NoSync"] {
        assert!(matches!(&warnings(name)[..], [(message, true)] if message.contains(name)), "{name}");
    }
    for name in ["noloadbalance", "failover", "zone"] {
        assert!(warnings(name).is_empty(), "{name}");
    }
}

#[test]
fn last_value_of_a_repeated_key_applies_with_a_warning() {
    let line = "max_connections: 200";
    let by = "max_connections: 200, max_connections: 300";
    assert_eq!(settings_with(line, by).postgres.parameters["max_connections"], "300");
    let [(message, true)] = &unknown_with(line, by)[..] else { panic!("one mistake") };
    assert!(message.starts_with("line 23 ") && message.contains("repeated"), "{message}");
    assert_eq!(settings_with("scope: batman", "scope: a\nscope: b").scope, "b");
}

#[test]
fn password_that_yaml_reads_as_a_key_is_not_shown() {
    for by in ["password:hidden", "password: a,hidden", "password=hidden", "password hidden"] {
        let [(message, true)] = &unknown_with("password: zalando", by)[..] else { panic!("{by}") };
        assert!(!message.contains("hidden"), "{message}");
    }
}

#[test]
fn misspelled_source_of_data_prevents_an_empty_cluster() {
    let prevented = |added: &str| {
        let settings = settings_with("  initdb: [", &format!("  {added}\n  initdb: ["));
        settings.unsupported.iter().any(|key| key.prevents == unsupported::Prevents::Bootstrap)
    };
    assert!(prevented("method: restore\nbootstrap:"), "the section is repeated");
    for added in ["methd: restore", "standby_cluster: {host: a}", "dsc: {standby_cluster: {host: a}}"] {
        assert!(prevented(added), "{added}");
    }
    for added in ["methd: initdb", "standby_cluster: {host: ''}", "dsc: {ttl: 9}", "owner: {method: x}"] {
        assert!(!prevented(added), "{added}");
    }
}

#[test]
fn name_may_be_in_the_postgresql_section() {
    let below = GOOD.replace("  data_dir", "  name: a\n  data_dir");
    let name = |text: &str| Settings::parse(text).expect("a valid file").name.to_string();
    assert_eq!([name(&below), name(&below.replace("name: postgresql0", ""))], ["postgresql0", "a"]);
}

#[test]
fn only_a_misspelled_dynamic_key_is_rejected_on_write() {
    let path = std::env::temp_dir().join(format!("primacy-judged-{}.yml", std::process::id()));
    std::fs::write(&path, GOOD).expect("a file");
    let source = Source::of(Some(&path));
    let section = |text| read::<Section>(text).expect("a section");
    let (settings, _) =
        source.read(Some(&section("{synchronous_mode: on, pauze: x}"))).expect("the other keys apply");
    assert_eq!((settings.core.acks, &*settings.unknown[0].key), (1, "bootstrap.dcs.pauze"));
    let validate = |after| source.validate_dynamic(&section("{pauze: x}"), &section(after));
    assert!(validate("{pauze: x, owner: x, ttl: 9}").expect("no new misspelling").is_none());
    assert_eq!(validate("{tll: 9}").expect_err("a new warning"), "tll: unknown key; did you mean \"ttl\"?");
    let to_check = validate("{postgresql: {parameters: {max_connections: many}}}").expect("valid types");
    let parameters = to_check.expect("PostgreSQL must check the parameters").postgres.parameters;
    assert_eq!(parameters["max_connections"], "many", "although the member's file overrides it");
    std::fs::remove_file(path).expect("removed");
}

#[test]
fn rejects_unquoted_password_without_showing_it() {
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
        let settings = settings_with(login, &format!("superuser:\n      password: {written}"));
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
    assert_eq!(settings_with("log_file_mode: 0640", "Work_Mem: 9MB").postgres.parameters["work_mem"], "9MB");
}

#[test]
fn keys_that_decide_the_data_are_found_in_each_source() {
    let keys = |more: &str, dynamic: &str, variable: &str| {
        let dynamic = read::<Section>(dynamic).expect("a section");
        let variables = [(variable.into(), "x".into())];
        let (settings, _) =
            Settings::read(&format!("{GOOD}\n{more}"), Some(&dynamic), variables.into_iter()).expect("valid");
        settings.unsupported.into_iter().map(|found| found.key).collect::<Vec<_>>()
    };
    assert!(keys("consul:", "{standby_cluster: {host: ''}}", "PATRONI_CONSUL_SERVICE_HOST").is_empty());
    assert_eq!(
        keys("citus: {group: 0}", "{standby_cluster: {port: 1}}", "PATRONI_ZOOKEEPER_HOSTS"),
        ["citus", "zookeeper"]
    );
}

#[test]
fn warming_is_off_by_default_and_needs_a_positive_rate() {
    let rate = |keys: &str| {
        let dynamic = read::<Section>(&format!("primacy: {{{keys}}}")).expect("a section");
        Settings::read(GOOD, Some(&dynamic), std::iter::empty()).ok().map(|(it, _)| it.warming_rate)
    };
    assert_eq!(rate("warm_rate_mb: 5"), Some(None));
    assert_eq!(rate("warm_standbys: on"), Some(Some(32 << 20)));
    assert_eq!(rate("warm_standbys: true, warm_rate_mb: '5'"), Some(Some(5 << 20)));
    assert_eq!(["warm_rate_mb: 0", "warm_rate_mb: -1", "warm_standbys: maybe"].map(rate), [None; 3]);
}

#[test]
fn stale_route_timeout_is_a_duration() {
    let timeout = |value: &str| {
        let dynamic =
            read::<Section>(&format!("primacy: {{stale_route_timeout: {value}}}")).expect("a section");
        Settings::read(GOOD, Some(&dynamic), std::iter::empty())
            .map(|(settings, _)| settings.stale_route_timeout)
    };
    for (value, seconds) in [("null", 10), ("0", 0), ("45", 45), ("2min", 120)] {
        assert_eq!(timeout(value).expect(value), primacy_core::Span::secs(seconds));
    }
    for value in ["-1", "soon", "[1]", "99999999999999d"] {
        assert!(timeout(value).expect_err(value).to_string().contains("stale_route_timeout"));
    }
}
