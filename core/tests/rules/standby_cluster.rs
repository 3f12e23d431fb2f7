//! Standby clusters. The simulator and the model cover their elections, promotion and demotion.

use crate::host::*;
use primacy_core::instance::{Op, PersistentState};
use primacy_core::store::{Record, View};
use primacy_core::{ClusterFacts, Epoch, Finding, Guard, Input, Span, Time};

#[test]
fn member_on_a_later_timeline_follows_once_the_leader_has_its_wal() {
    let mut store = store_led_by_a(2);
    write(&mut store, [Record::Quorum(quorum_record(0, "a", &[])), heartbeat(2, 200)]);
    let mut b = Host::started(config("b"), persistent_state("b", &[1, 2]), store, in_recovery(at(3, 250)));
    let read = b.take_read();
    b.respond(&read);
    assert_eq!(b.op(), None);
    b.write_watched([heartbeat(2, 250)]);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
}

#[test]
fn standby_leader_ignores_a_guard_that_another_cluster_has_armed() {
    let former_primary = PersistentState { highest: Epoch(0), led: Epoch(1), ..persistent_state("a", &[1]) };
    let mut host = Host::new(config("a"), former_primary, View::default(), stopped(at(1, 100)));
    let facts = ClusterFacts { standby_cluster: true, ..ClusterFacts::default() };
    host.node = host.node.clone().with_cluster(facts);
    host.input(Input::Guard(Guard::Armed { epoch: Epoch(1), until: Time(0) + Span::secs(3_600) }));
    host.complete_startup();
    host.settle_until("primary");
    assert!(host.node.is_standby_leader(host.now));
    assert_eq!(host.node.lease().map(|lease| lease.epoch), Some(Epoch(1)));
}

/// Member `a` after a stop of its whole cluster, in which it led epoch 1.
fn returning_leader(facts: ClusterFacts) -> Host {
    let mut host = Host::last_leader(config("a"));
    host.node = host.node.clone().with_cluster(facts);
    host
}

#[test]
fn no_election_before_the_configuration_is_known() {
    let facts = ClusterFacts { awaits_configuration: true, ..ClusterFacts::default() };
    let mut host = returning_leader(facts);
    host.settle();
    assert_eq!(host.role(), "standby");
}

#[test]
fn election_skips_a_timeline_that_the_member_has_found_in_the_archive() {
    let mut host = Host::last_leader(primacy_core::Config { timelines_to_skip: 128, ..config("a") });
    host.step(Input::Found(Finding::ArchivedTimeline(Epoch(3))));
    host.settle_until("claiming");
    assert_eq!(host.take_claim().lease_record().epoch, Epoch(4));
}

#[test]
fn timeline_from_before_the_promotion_of_the_cluster_is_not_a_newer_one() {
    let (mut store, mut record) = (store_led_by_a(3), quorum_record(2, "a", &["c"]));
    record.quorum.acks = 1;
    write(&mut store, [Record::Quorum(record)]);
    let is_eligible = |store: &View| {
        let b = Host::started(
            config("b"),
            persistent_state("b", &[1, 2, 3]),
            store.clone(),
            in_recovery(at(3, 400)),
        );
        b.node.eligibility().is_some()
    };
    assert!(is_eligible(&store));
    write(
        &mut store,
        [
            Record::Lease(lease_record(300, "a")),
            Record::Epoch(epoch_record(300, "a", None)),
            heartbeat(300, 400),
        ],
    );
    assert!(!is_eligible(&store));
}

#[test]
fn findings_postpone_an_election_and_raise_its_timeline() {
    for finding in [Finding::DemotionPending, Finding::OtherSitePromoted] {
        let facts = ClusterFacts { awaits_configuration: true, ..ClusterFacts::default() };
        let mut host = returning_leader(facts);
        host.step(Input::Found(finding(true)));
        host.step(Input::Found(Finding::ArchivedTimeline(Epoch(3))));
        host.step(Input::Cluster(ClusterFacts::default()));
        host.settle();
        assert_eq!(host.role(), "standby");
        host.step(Input::Found(finding(false)));
        host.settle_until("claiming");
        assert_eq!(host.take_claim().lease_record().epoch, Epoch(4));
    }
}
