use super::*;
use primacy_core::Span;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

const TWO_SITES: &str =
    "sites:\n  east: {members: [a.yml, b.yml], rtt: {west: 20ms}}\n  west: {members: [c.yml]}\n";

/// Loads the files named in `arguments`. Besides `files`, there are the minimal members `a.yml` to `h.yml`.
pub(crate) fn try_load(arguments: &[&str], files: &[(&str, &str)]) -> Result<Cluster, String> {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let name = format!("primacy-cluster-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
    let directory = std::env::temp_dir().join(name);
    std::fs::create_dir_all(&directory).unwrap();
    for name in 'a'..='h' {
        std::fs::write(directory.join(format!("{name}.yml")), format!("name: {name}")).unwrap();
    }
    files.iter().for_each(|(name, text)| std::fs::write(directory.join(name), text).unwrap());
    let result = load(&arguments.iter().map(|name| directory.join(name)).collect::<Vec<_>>());
    std::fs::remove_dir_all(&directory).unwrap();
    result.map_err(|error| format!("{error:#}").replace(&format!("{}/", directory.display()), ""))
}

fn placement(cluster: &Cluster) -> Vec<(usize, Option<usize>)> {
    cluster.etcd.iter().map(|etcd| (etcd.site, etcd.member)).collect()
}

#[test]
fn reads_the_example() {
    let cluster =
        load(&[PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("examples/two-sites/cluster.yml")]).unwrap();
    assert_eq!((cluster.members.len(), cluster.primary, cluster.managed_etcd), (5, 0, true));
    assert_eq!(cluster.rtt, [[Span(500), Span::millis(20)], [Span::millis(20), Span(500)]]);
    assert_eq!(placement(&cluster), [(0, Some(0)), (0, Some(1)), (0, Some(2)), (1, Some(3)), (1, Some(4))]);
    let settings: Vec<_> = cluster.members.iter().map(|it| (it.config.acks, it.config.priority)).collect();
    assert_eq!(settings, [(1, 2), (1, 2), (1, 2), (1, 1), (1, 1)], "bootstrap.dcs of db1 applies to all");
    assert_eq!(cluster.notes, [""; 0]);
}

#[test]
fn reads_files_with_a_byte_order_mark_and_crlf() {
    let topology = format!("\u{feff}{TWO_SITES}etcd: [a, east, c]\ndcs: {{ttl: 10}}\n").replace('\n', "\r\n");
    let member = "\u{feff}name: b\r\ntags:\r\n  replicatefrom: c\r\n  failover_priority: 3\r\n";
    let cluster = try_load(&["t.yml"], &[("t.yml", &topology), ("b.yml", member)]).unwrap();
    assert_eq!(placement(&cluster), [(0, Some(0)), (0, None), (1, Some(2))]);
    let member = &cluster.members[1];
    assert_eq!((cluster.primary, member.replicate_from, member.config.ttl), (1, Some(2), Span::secs(10)));
}

#[test]
fn finds_etcd_on_the_members_hosts() {
    let file = |name: &str| {
        format!(
            "{{name: {name}, restapi: {{connect_address: '{name}:8008'}}, etcd3: {{hosts: 'https://b:2379,x,a'}}}}"
        )
    };
    let cluster = try_load(&["b.yml", "a.yml"], &[("a.yml", &file("a")), ("b.yml", &file("b"))]).unwrap();
    assert_eq!(placement(&cluster), [(0, Some(1)), (0, None), (0, Some(0))]);
    assert_eq!(cluster.members[cluster.primary].name(), "b");
    assert!(cluster.notes.iter().any(|note| note.starts_with("1 of 3 etcd members")), "{:?}", cluster.notes);
}

#[test]
fn settings_come_from_the_primary() {
    let files = [
        ("a.yml", "{name: a, bootstrap: {dcs: {ttl: 10}}}"),
        ("b.yml", "{name: b, bootstrap: {dcs: {ttl: 20}}, tags: {failover_priority: 2}}"),
    ];
    let cluster = try_load(&["a.yml", "b.yml"], &files).unwrap();
    assert_eq!((cluster.primary, cluster.members[0].config.ttl), (1, Span::secs(20)));
    let notes = try_load(&["a.yml"], &[]).unwrap().notes;
    assert!(notes.iter().any(|note| note.starts_with("no file has bootstrap.dcs")), "{notes:?}");
    let error = try_load(&["a.yml"], &[("a.yml", "{name: a, tags: {nofailover: true}}")]).unwrap_err();
    assert!(error.starts_with("no member can be promoted"), "{error}");
}

#[test]
fn two_managed_members_need_a_witness() {
    let files = [
        ("a.yml", "{name: a, primacy: {etcd: {data_dir: /x}}}"),
        ("b.yml", "{name: b, primacy: {etcd: {data_dir: /x}}}"),
        ("w.yml", "{name: w, primacy: {witness: true, etcd: {data_dir: /x}}}"),
    ];
    assert_eq!(placement(&try_load(&["a.yml", "b.yml"], &files).unwrap()), [(0, Some(0))]);
    let cluster = try_load(&["a.yml", "b.yml", "w.yml"], &files).unwrap();
    assert_eq!(placement(&cluster), [(0, Some(0)), (0, Some(1)), (0, None)]);
    assert_eq!((cluster.members.len(), cluster.witnesses[0].name.as_str()), (2, "w"));
}

#[test]
fn one_file_can_describe_several_members() {
    let topology = "sites: {s: {members: [{file: x.yml, name: n2}, {file: x.yml, name: n1}]}}";
    let member = "{bootstrap: {dcs: {tll: 9}}, tags: {nofailovr: true}}";
    let cluster = try_load(&["t.yml"], &[("t.yml", topology), ("x.yml", member)]).unwrap();
    assert_eq!(cluster.members.iter().map(Member::name).collect::<Vec<_>>(), ["n1", "n2"]);
    for key in ["bootstrap.dcs.tll", "tags.nofailovr"] {
        assert!(cluster.notes.iter().any(|note| note.contains(key)), "{:?}", cluster.notes);
    }
}

#[test]
fn topology_errors_name_the_place_and_the_remedy() {
    let with = |line: &str| format!("{TWO_SITES}{line}\n");
    let placed = |line: &str| with(&format!("etcd: [a, b, c]\n{line}"));
    for (text, place, remedy) in [
        (with(""), "etcd: missing", "etcd: [a, east, west]"),
        (with("etcd: []"), "etcd: found 0", "1 to 9"),
        (with("etcd: [a, a, c]"), "etcd: a", "twice"),
        (with("etcd: [north]"), "etcd: \"north\"", "(east, west)"),
        (placed("primry: a"), "line 5", "primary"),
        (placed("etcd: [a]"), "line 5", "duplicate"),
        (placed("primary: z"), "primary: \"z\"", "a, b, c"),
        (placed("dcs: {ttl: 1}"), "dcs.ttl", "at least 3 s"),
        (placed("dcs: {tll: 10}"), "dcs.tll", "did you mean"),
        (
            placed("dcs: {standby_cluster: {host: x}}"),
            "bootstrap.dcs.standby_cluster",
            "standby_cluster: null",
        ),
        (
            placed("dcs: {synchronous_mode: on, synchronous_node_count: 3, synchronous_mode_strict: true}"),
            "dcs: synchronous_node_count",
            "lower it",
        ),
        (placed("durations: {promote: 3}"), "line 5", "unit"),
        (placed("durations: {promote: 3s..1s}"), "line 5", "shorter duration first"),
        (placed("workload: {commits_per_second: 0}"), "workload.commits_per_second", "1 to"),
        (placed("").replace(", rtt: {west: 20ms}", ""), "sites.east.rtt.west", "add the round-trip time"),
        (placed("").replace("west: 20ms", "wets: 20ms"), "sites.east.rtt.wets", "east, west"),
        (placed("").replace("20ms", "20"), "sites.east.rtt.west", "unit"),
        (placed("").replace("[c.yml]", "[c.yml], rtt: {east: 1ms}"), "sites.west.rtt.east", "remove one"),
        (placed("").replace("c.yml", "a.yml"), "a.yml: name", "its own"),
        (placed("").replace("c.yml", "z.yml"), "could not read z.yml", "No such file"),
        (placed("").replace("c.yml", "{fil: c.yml}"), "line 3", "{file: FILE, name: NAME}"),
        (with("etcd: [a]").replace("c.yml", ""), "sites.west", "remove the site"),
        (with("").replace("c.yml", "c.yml, d.yml, e.yml, f.yml, g.yml, h.yml"), "found 8", "1 to 7"),
        ("sites: {'<b>': {}}".to_owned(), "sites: \"<b>\"", "A-Z"),
    ] {
        let error = try_load(&["t.yml"], &[("t.yml", &text)]).unwrap_err();
        assert!(error.starts_with(&format!("t.yml: {place}")) && error.contains(remedy), "{text}\n{error}");
    }
}

#[test]
fn member_errors_name_the_file() {
    for (text, place, remedy) in [
        ("name: [", "b.yml: line 1", ""),
        ("scope: x", "b.yml: name: missing", "{file: FILE, name: NAME}"),
        ("name: b c", "b.yml: name", "A-Z"),
        (
            "{name: b, bootstrap: {dcs: {synchronous_mode: all}}}",
            "b.yml: bootstrap.dcs.synchronous_mode",
            "quorum",
        ),
        ("{name: b, primacy: {kill_budget: 4s}}", "b.yml: primacy.kill_budget", "raise"),
        ("{name: b, primacy: {witness: true}}", "b.yml: primacy.witness", "primacy.etcd.data_dir"),
        (
            "{name: b, tags: {nofailover: true}, bootstrap: {dcs: {synchronous_mode: on, synchronous_mode_strict: true}}}",
            "bootstrap.dcs: synchronous_node_count is 1, but only 0",
            "add a member",
        ),
        ("sites: {}", "b.yml is a topology file", "alone"),
    ] {
        let error = try_load(&["a.yml", "b.yml"], &[("b.yml", text)]).unwrap_err();
        assert!(error.starts_with(place) && error.contains(remedy), "{text}\n{error}");
    }
}

/// The cluster of a with quorum commit, and of b with these lines.
fn with_second_member(lines: &str) -> Cluster {
    let first = "name: a\nbootstrap: {dcs: {synchronous_mode: quorum}}";
    let same =
        if lines.contains("bootstrap") { "" } else { "\nbootstrap: {dcs: {synchronous_mode: quorum}}" };
    try_load(&["a.yml", "b.yml"], &[("a.yml", first), ("b.yml", &format!("name: b\n{lines}{same}"))]).unwrap()
}

#[test]
fn mistakes_are_found_at_every_level() {
    for (lines, expected) in [
        ("synchronous_mode: quorum", "synchronous_mode: unknown key; move it"),
        ("bootstrap: {dcs: {synchronous_mode: quorum, strict: true}}", "bootstrap.dcs.strict: unknown"),
        (
            "bootstrap: {dcs: {synchronous_mode: off}}",
            "bootstrap.dcs differs from another member's in synchronous_mode",
        ),
        ("tags: {nofailver: true}", "tags.nofailver"),
        ("tags: {nostream: maybe}", "tags.nostream"),
        ("tags: {replicatefrom: x}", "tags.replicatefrom"),
        ("tags: {}\ntags: {}", "line 3"),
        ("primacy: {early_failovr: false}", "primacy.early_failovr"),
        ("primacy: {witness: true, etcd: {data_dir: /e, prot: 1}}", "primacy.etcd.prot"),
    ] {
        let mistakes = with_second_member(lines).mistakes;
        assert!(mistakes.len() == 1 && mistakes[0].contains(&format!("b.yml: {expected}")), "{mistakes:?}");
    }
    let topology = format!("{TWO_SITES}etcd: [a]\ndcs: {{strict: true}}");
    assert_eq!(try_load(&["t.yml"], &[("t.yml", &topology)]).unwrap().mistakes, ["dcs.strict: unknown key"]);
}

#[test]
fn patroni_keys_parameters_and_custom_tags_are_no_mistakes() {
    let lines = "tags: {zone: x, replicatefrom: b}\nbootstrap: {users: {admin: {}}, dcs: {synchronous_mode: quorum, \
         synchronous_node_count: 1, check_timeline: true, postgresql: {parameters: {pg_cron.x: 1, work_mem: 1MB}}}}";
    assert_eq!(with_second_member(lines).mistakes, [""; 0]);
}

#[test]
fn durability_follows_the_precedence_of_parameters() {
    let lowered = "parameters: {synchronous_commit: off}";
    for (all, own, count) in [
        (lowered, "", 1),
        (lowered, "parameters: {synchronous_commit: on}", 0),
        (lowered, "parameters: {synchronous_commit: null}", 0),
        ("parameters_primary: {synchronous_commit: remote_apply}", lowered, 0),
        ("", "parameters_primary: {Synchronous_Commit: remote_write}", 1),
        ("", "parameters_replica: {synchronous_commit: local}", 0),
        ("", "parameters: {fsync: false}", 1),
    ] {
        let text = format!("name: a\nbootstrap: {{dcs: {{postgresql: {{{all}}}}}}}\npostgresql: {{{own}}}");
        assert_eq!(
            try_load(&["a.yml"], &[("a.yml", &text)]).unwrap().lowered_durability.len(),
            count,
            "{text}"
        );
    }
    let never_promoted =
        with_second_member(&format!("tags: {{nofailover: true}}\npostgresql: {{{lowered}}}"));
    assert_eq!(never_promoted.lowered_durability, [""; 0]);
}
