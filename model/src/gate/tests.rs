use crate::check::Check;
use crate::cli::{Cli, Command};
use clap::Parser;
use serde_json::{Value, json};
use std::fs::{read_to_string, write};

const TWO: &str = "sites: {s: {members: [db1.yml, db2.yml]}}";
const TWO_SITES: &str =
    "sites: {east: {members: [db1.yml, db3.yml], rtt: {west: 9ms}}, west: {members: [db2.yml]}}";
const QUORUM: &str = "dcs: {synchronous_mode: quorum}";
const ASYNCHRONOUS: &str = "dcs: {synchronous_mode: off}";
const NO_LOSS: &str = "primary-host-loss --require no-loss";
const FAILOVER: &str = "primary-host-loss --require failover";

struct Run {
    code: u8,
    text: String,
    json: Value,
}

impl Run {
    #[track_caller]
    fn expect(&self, code: u8, parts: &[&str]) {
        assert_eq!(self.code, code, "{}", self.text);
        for part in parts {
            assert!(self.text.contains(part), "{part}\n{}", self.text);
        }
    }
}

/// Checks a topology file of these lines, in which `dbN.yml` has the Nth entry of `members`. Asserts that all formats agree.
fn check(arguments: &str, topology: &[&str], members: &[&str]) -> Run {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    for at in 1..=3 {
        let text = format!("name: db{at}\n{}", members.get(at - 1).unwrap_or(&""));
        write(path(&format!("db{at}.yml")), text).unwrap();
    }
    write(path("cluster.yml"), topology.join("\n")).unwrap();
    // The result of an earlier run must not survive.
    write(path("model.json"), r#"{"result": "proved"}"#).unwrap();
    let files = ["--cluster", &path("cluster.yml"), "--out", &path(""), "--junit", &path("junit.xml")];
    let words = ["model", "check"].into_iter().chain(arguments.split(' ')).chain(files);
    let Command::Check(options) = Cli::try_parse_from(words).unwrap().command else { unreachable!() };
    let mut stdout = Vec::new();
    let (code, text) = match Check::new(options) {
        Ok(check) => (check.run(&mut stdout).unwrap().exit_code(), String::from_utf8(stdout).unwrap()),
        Err(error) => (2, format!("{error:#}")),
    };
    let json =
        read_to_string(path("model.json")).map_or(Value::Null, |it| serde_json::from_str(&it).unwrap());
    assert_eq!(json["result"], json!(["proved", "failed", null, "incomplete"])[usize::from(code)], "{text}");
    assert_eq!(read_to_string(path("junit.xml")).unwrap().contains("<failure"), code != 0, "{text}");
    assert_eq!(text.contains("\nproved"), code == 0, "{text}");
    Run { code, text, json }
}

#[test]
fn files_of_init_and_join_pass() {
    let sites = |names: [&str; 3]| {
        let files = names.map(|name| format!("{}/src/gate/init/{name}.yml", env!("CARGO_MANIFEST_DIR")));
        format!("sites: {{s: {{members: {files:?}}}}}")
    };
    // All worlds of three members take more than a minute.
    let arguments = "primary-host-loss switchover --require no-loss,failover";
    check(arguments, &[&sites(["db1", "db2", "db3"])], &[]).expect(0, &["I4 synchronous durability"]);
    check("--require no-loss,failover", &[&sites(["db1", "db2", "witness"])], &[])
        .expect(0, &["no-loss holds in 9 of 9 outages; failover holds in 9 of 9 outages"]);
}

/// Checks the files of `init --site` and `join --site`. The first letter of each name is its site, and `w` is a witness.
fn check_sites(arguments: &str, names: &[&str]) -> Run {
    let directory = tempfile::tempdir().unwrap();
    let mut sites = serde_json::Map::new();
    for name in names {
        let (site, template) = (&name[..1], if name.starts_with('w') { "witness" } else { "db2" });
        let text =
            read_to_string(format!("{}/src/gate/init/{template}.yml", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let text = text
            .replace(&format!("\nname: {template}\n"), &format!("\nname: {name}\nsite: {site}\n"))
            .replace("mode: quorum\n", "mode: quorum\n    synchronous_cross_site: prefer_remote\n");
        let path = directory.path().join(name);
        write(&path, text).unwrap();
        let rtt: serde_json::Map<_, _> =
            sites.keys().filter(|other| *other != site).map(|other| (other.clone(), json!("2ms"))).collect();
        let entry = sites.entry(site).or_insert(json!({"members": [], "rtt": rtt}));
        entry["members"].as_array_mut().unwrap().push(json!(path));
    }
    check(arguments, &[&json!({"sites": sites}).to_string()], &[])
}

#[test]
fn sites_need_a_third_one() {
    let arguments = "site-loss:a site-loss:b --require no-loss,failover";
    check_sites(arguments, &["a1", "a2", "b1", "b2", "w1"]).expect(0, &["I58 sites", "here on a1, b1, w1"]);
    check_sites(arguments, &["a1", "a2", "b1", "b2"])
        .expect(1, &["failover FAILED for site-loss:a: no etcd quorum remains"]);
}

#[test]
fn misspelled_mode_fails_only_with_require() {
    let member = ["bootstrap: {dcs: {synchronus_mode: quorum}}"];
    check(NO_LOSS, &[TWO], &member)
        .expect(2, &["db1.yml: bootstrap.dcs.synchronus_mode", "\"synchronous_mode\""]);
    check("primary-host-loss", &[TWO], &member).expect(0, &["primary-host-loss  possible    impossible"]);
}

#[test]
fn asynchronous_mode_fails_over_but_loses_commits() {
    let run = check(FAILOVER, &[TWO, ASYNCHRONOUS], &[]);
    run.expect(0, &["primary-host-loss  possible    possible"]);
    assert!(!run.text.contains("I4") && !run.json["invariants"].to_string().contains("I4"), "{}", run.text);
    let run = check(NO_LOSS, &[TWO, ASYNCHRONOUS], &[]);
    run.expect(1, &["no-loss FAILED for primary-host-loss:", "set synchronous_mode: quorum"]);
    let row = &run.json["outages"][0];
    assert_eq!((&row["loss"], &row["requirements"][0]["result"]), (&json!("possible"), &json!("failed")));
}

#[test]
fn excluded_standbys_fail_both_requirements() {
    for (tag, arguments) in
        ["nofailover", "nosync"].into_iter().flat_map(|tag| [(tag, NO_LOSS), (tag, FAILOVER)])
    {
        let run = check(arguments, &[TWO, QUORUM], &["", &format!("tags: {{{tag}: true}}")]);
        run.expect(1, &[&format!("remove {tag}"), "from db2"]);
    }
}

#[test]
fn two_members_need_a_witness_and_no_strict_mode() {
    check(&format!("primary-partition {FAILOVER}"), &[TWO, QUORUM], &["primacy: {etcd: {data_dir: /e}}"; 2])
        .expect(1, &["FAILED for primary-partition, primary-host-loss: no etcd quorum", "primacy.witness"]);
    let strict = "dcs: {synchronous_mode: quorum, synchronous_mode_strict: true}";
    for arguments in [FAILOVER, "standby-host-loss:db2 --require failover"] {
        check(arguments, &[TWO, strict], &[]).expect(1, &["turn off synchronous_mode_strict"]);
    }
}

#[test]
fn site_with_the_etcd_majority_fails_even_without_a_member() {
    let sites = "sites: {east: {members: [db1.yml, db2.yml], rtt: {west: 9ms}}, west: {}}";
    check("etcd-outage --require failover", &[sites, "etcd: [db1, west, west]"], &[])
        .expect(1, &["failover FAILED for site-loss:west: no etcd quorum remains"]);
}

#[test]
fn site_with_enough_synchronous_standbys_fails_until_a_remedy_is_applied() {
    let with = |dcs: &str, members: &[&str]| {
        let topology = [TWO_SITES, "etcd: [west]", &format!("dcs: {{synchronous_mode: {dcs}}}")];
        check("site-loss:east --require no-loss,failover", &topology, members)
    };
    // With `on`, the world begins with db2 as the synchronous standby, but the primary may choose db3 as well.
    for mode in ["quorum", "on"] {
        with(mode, &[]).expect(1, &["no-loss FAILED", "failover FAILED", "count to 2, or set nosync on db3"]);
    }
    with("quorum, synchronous_node_count: 2", &[]).expect(0, &[]);
    with("quorum", &["", "", "tags: {nosync: true}"]).expect(0, &[]);
    // No member's file names its site, so strict mode applies by default.
    let preferred = ["", "tags: {sync_priority: 2}"];
    with("on", &preferred).expect(1, &["no-loss holds, failover FAILED", "turn off synchronous_mode_strict"]);
    with("on, synchronous_mode_strict: false", &preferred).expect(0, &[]);
}

#[test]
fn settings_outside_the_model_fail() {
    let run = check(NO_LOSS, &[TWO, QUORUM], &["", "postgresql: {parameters: {synchronous_commit: local}}"]);
    run.expect(1, &["synchronous_commit is \"local\"", "db2.yml; set it to on"]);
    assert!(!run.text.contains("I4"), "{}", run.text);
    check(FAILOVER, &[TWO, "dcs: {pause: true}"], &[]).expect(1, &["remove pause"]);
    let lagging = [
        TWO,
        "dcs: {synchronous_mode: off, maximum_lag_on_failover: 1000}",
        "durations: {replication_lag: 2s}",
    ];
    check(FAILOVER, &lagging, &[]).expect(1, &["raise maximum_lag_on_failover"]);
}

#[test]
fn members_that_would_create_different_clusters_fail() {
    check(NO_LOSS, &[TWO], &["", "bootstrap: {dcs: {synchronous_mode: off}}"])
        .expect(2, &["db1.yml: bootstrap.dcs differs"]);
    check(NO_LOSS, &[TWO, QUORUM], &["", "namespace: /other/"]).expect(2, &["db2.yml: namespace"]);
    check(NO_LOSS, &[TWO, QUORUM], &["", "namespace: /service/"]).expect(0, &[]);
}

#[test]
fn etcd_that_depends_on_one_host_fails() {
    check("etcd-outage --require failover", &[TWO, "etcd: [s]"], &[]).expect(1, &["no etcd quorum"]);
    for member in ["etcd3: {hosts: 'db1:2379'}", "etcd3: {hosts: 'db1:2379,db2:2379'}"] {
        check(FAILOVER, &[TWO], &[member; 2]).expect(1, &["no etcd quorum"]);
    }
}

#[test]
fn incomplete_search_does_not_pass() {
    check("--require no-loss,failover --time-limit 0", &[TWO, QUORUM], &[])
        .expect(3, &["no-loss UNDECIDED for primary-host-loss", "no-loss holds in 0 of"]);
}

#[test]
fn require_is_refused_where_it_would_have_no_effect() {
    for arguments in
        ["no-loss", "no-loss --first --cluster c.yml", "no-loss --within 1", "noloss --cluster c.yml"]
    {
        let words = ["model", "check", "--require"].into_iter().chain(arguments.split(' '));
        assert!(Cli::try_parse_from(words).is_err(), "{arguments}");
    }
}
