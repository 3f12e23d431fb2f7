use super::{Description, worlds};
use crate::checker::Checker;
use crate::limits::Limits;
use crate::outcome::Search;
use crate::report::{Verdict, WorldReport};
use crate::worlds::WorldSpec;
use primacy_sim::cluster::{Cluster, load};
use primacy_sim::invariants::progress;
use primacy_sim::world::event::{Fault, Site};

const TWO_SITES: &str =
    "sites: {east: {members: [db1.yml], rtt: {west: 9ms}}, west: {members: [db2.yml, db3.yml]}}";
const TWO_MEMBERS: &str = "sites: {east: {members: [db1.yml, db2.yml]}}";

/// Loads a topology file. Member `dbN` has the Nth entry of `tags`.
fn cluster(topology: &str, tags: &[&str]) -> Cluster {
    let directory = tempfile::tempdir().unwrap();
    for at in 0..7 {
        let text = format!("{{name: db{}, tags: {{{}}}}}", at + 1, tags.get(at).unwrap_or(&""));
        std::fs::write(directory.path().join(format!("db{}.yml", at + 1)), text).unwrap();
    }
    let path = directory.path().join("cluster.yml");
    std::fs::write(&path, topology).unwrap();
    load(&[path]).unwrap()
}

fn world(cluster: &Cluster, name: &str) -> &'static WorldSpec {
    worlds(cluster).leak().iter().find(|spec| spec.name == name).expect("the world")
}

/// Proves a world, and returns whether a failover and the loss of a commit are reachable.
fn failover_and_loss(cluster: &Cluster, name: &str) -> (bool, bool) {
    let spec = world(cluster, name);
    let liveness_interval = spec.checks_liveness.then_some(50);
    let outcome = Checker::Stateright.explore(&Search {
        spec,
        threads: 2,
        limits: Limits::default(),
        liveness_interval,
    });
    let report = WorldReport::new(spec, &outcome, 0.0, None);
    assert_eq!(report.result, Verdict::Proved, "{report}");
    (outcome.reached[1].is_some(), outcome.reached[2].is_some())
}

#[test]
fn replication_mode_and_tags_decide_the_answers() {
    let with = |dcs: &str, tags| cluster(&format!("{TWO_MEMBERS}\ndcs: {{{dcs}}}"), tags);
    assert_eq!(failover_and_loss(&with("synchronous_mode: off", &[]), "primary-host-loss"), (true, true));
    assert_eq!(failover_and_loss(&with("maximum_lag_on_failover: 0", &[]), "switchover"), (true, false));
    assert_eq!(failover_and_loss(&with("synchronous_mode: quorum", &[]), "primary-host-loss"), (true, false));
    assert_eq!(failover_and_loss(&with("", &["", "nofailover: true"]), "primary-host-loss"), (false, false));
}

#[test]
fn placement_of_etcd_decides_whether_a_site_can_take_over() {
    let with = |etcd: &str| cluster(&format!("{TWO_SITES}\netcd: [{etcd}]"), &[]);
    assert!(failover_and_loss(&with("db1, db2, db3"), "primary-host-loss").0);
    assert!(!failover_and_loss(&with("db1, east, db3"), "site-loss:east").0);
}

#[test]
fn loss_of_a_site_can_take_the_only_copies_of_a_commit() {
    let sites = "sites: {east: {members: [db1.yml, db2.yml], rtt: {west: 9ms}}, west: {members: [db3.yml]}}";
    let cluster = cluster(&format!("{sites}\netcd: [db1]\ndcs: {{synchronous_mode: quorum}}"), &[]);
    let is_lost = |name| {
        let spec = world(&cluster, name);
        let search = Search { spec, threads: 1, limits: Limits::default(), liveness_interval: None };
        Checker::Stateright.explore(&search).reached[3].is_some()
    };
    assert_eq!((is_lost("site-loss:east"), is_lost("primary-host-loss")), (true, false));
}

#[test]
fn description_names_the_first_synchronous_standby() {
    let topology = format!("{TWO_SITES}\netcd: [db1]\ndcs: {{synchronous_mode: on}}");
    let text = Description::of(&cluster(&topology, &["", "", "sync_priority: 5"])).to_string();
    assert!(text.contains("begins with the synchronous standby(s) db3;"), "{text}");
}

#[test]
fn narrowest_bounds_let_time_pass_while_an_isolated_primary_asks_for_grants() {
    let members = "sites: {s: {members: [db1.yml, db2.yml, db3.yml, db4.yml, db5.yml, db6.yml]}}";
    let cluster = cluster(&format!("{members}\ndcs: {{synchronous_mode: quorum}}"), &[]);
    assert_eq!(failover_and_loss(&cluster, "primary-partition"), (true, false));
}

#[test]
fn partition_leaves_the_store_with_the_majority() {
    let faults =
        |etcd: &str, name| world(&cluster(&format!("{TWO_SITES}\netcd: [{etcd}]"), &[]), name).outage;
    let cut_off = |faults: &[Fault]| -> Vec<u8> {
        (0..3).filter(|host| faults.contains(&Fault::Cut(Site::Host(*host), Site::Store))).collect()
    };
    assert_eq!(cut_off(faults("db1, db2, db3", "primary-partition")), [0]);
    assert_eq!(cut_off(faults("db1, east, db3", "site-partition:east")), [1, 2]);
    let even = faults("east, west", "site-partition:east");
    assert!(even.contains(&Fault::StoreDown) && even.contains(&Fault::Cut(Site::Host(2), Site::Host(0))));
}

#[test]
fn every_size_and_tag_starts_with_the_named_primary() {
    let tags = ["", "", "nofailover: true", "nosync: true", "replicatefrom: db1", "", "failover_priority: 5"];
    for (size, mode) in (1..=7).flat_map(|size| ["off", "on", "quorum"].map(|mode| (size, mode))) {
        let (files, primary): (Vec<_>, u8) =
            ((1..=size).map(|at| format!("db{at}.yml")).collect(), size.min(2));
        let topology = format!(
            "sites: {{s: {{members: [{}]}}}}\nprimary: db{primary}\ndcs: {{synchronous_mode: {mode}}}",
            files.join(", ")
        );
        let cluster = cluster(&topology, &tags);
        let spec = world(&cluster, "etcd-outage");
        let first = spec.initial_state();
        assert!(first.hosts[usize::from(primary - 1)].postgres.can_acknowledge(), "{topology}");
        if spec.checks_liveness {
            assert_eq!(progress::healthy(&first), Ok(primary - 1), "{topology}");
        } else {
            assert!(Description::of(&cluster).to_string().contains("liveness is not checked"), "{topology}");
        }
    }
}

#[test]
fn description_states_the_settings_and_the_abstraction() {
    let dcs = "dcs: {ttl: 30, synchronous_mode: on, synchronous_node_count: 2, failsafe_mode: false}";
    let cluster =
        cluster(&format!("{TWO_SITES}\netcd: [db1, db2, db3]\n{dcs}"), &["", "failover_priority: 3"]);
    let (text, config) = (Description::of(&cluster).to_string(), &world(&cluster, "switchover").members[1]);
    assert_eq!((config.acks, config.chosen, config.failsafe, config.priority), (2, true, false, 3));
    for part in [
        "b = db2 at west: failover_priority 3, sync_priority 1, early failover, primary",
        "etcd voters: 1 at east, 2 at west",
        "synchronous_mode on, synchronous_node_count 2",
        "ttl: 30 s becomes 6",
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }
}
