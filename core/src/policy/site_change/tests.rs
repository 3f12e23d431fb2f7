use super::*;
use crate::protocol::instance::Data;
use crate::types::{Epoch, Lsn, Position, SystemId};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

fn at(timeline: u32, lsn: u64) -> Position {
    Position { epoch: Epoch(timeline), lsn: Lsn(lsn) }
}

/// WAL of system 1 that ends at `end` on `timeline`, which begins at 50 unless it is the first.
fn wal(timeline: u32, end: u64) -> Data {
    let forks = [(Epoch(timeline), at(1, 50)), (Epoch(1), at(0, 0))].into_iter().collect();
    Data { system: SystemId(1), position: at(timeline, end), forks: Arc::new(forks) }
}

fn site(servers: Vec<Server>) -> Vec<Upstream> {
    servers.into_iter().map(|server| Upstream::new("east:5432".into(), server)).collect()
}

/// A standby cluster that has followed the `servers` to a shutdown at 90.
fn promotion(servers: Vec<Server>) -> Promotion {
    Promotion {
        own: Some(wal(1, 90)),
        has_shutdown: true,
        is_own_timeline: false,
        upstreams: site(servers),
        ..Promotion::new(SystemId(1), Lsn(90))
    }
}

#[test]
fn promotion_needs_an_upstream_that_has_stopped_writing() {
    let foreign = Server::Standby(Data { system: SystemId(2), ..wal(1, 90) });
    for (servers, has_shutdown, severity) in [
        (vec![Server::Standby(wal(1, 90)), Server::Unreached], true, Severity::Lossless),
        (vec![Server::Stopped, Server::Stopped], false, Severity::Loss),
        (vec![Server::Stopped, Server::Stopped], true, Severity::Loss),
        (vec![], true, Severity::Lossless),
        (vec![], false, Severity::Loss),
        (vec![Server::Stopped, Server::Primary(wal(1, 90))], true, Severity::Loss),
        (vec![Server::Standby(wal(1, 91))], true, Severity::Loss),
        (vec![Server::Standby(wal(1, 90))], false, Severity::Loss),
        (vec![Server::Stopped, Server::Unreached], true, Severity::Loss),
        (vec![foreign], true, Severity::Loss),
    ] {
        let facts = Promotion { has_shutdown, ..promotion(servers) };
        assert_eq!(facts.risk().severity, severity, "{facts:?}");
    }
}

#[test]
fn own_shutdown_does_not_count_as_the_upstreams() {
    let demoted = |servers| Promotion { is_own_timeline: true, ..promotion(servers) };
    let is_permitted = |facts: Promotion| facts.risk().is_permitted();
    let unchanged = || demoted(vec![Server::Standby(wal(1, 90))]);
    assert!(is_permitted(unchanged()), "the demotion is cancelled");
    assert!(!is_permitted(demoted(vec![Server::Standby(wal(150, 60))])), "less WAL, but on another timeline");
    assert!(!is_permitted(Promotion { has_diverged: true, ..unchanged() }));
    assert!(!is_permitted(Promotion { has_shutdown: false, ..demoted(vec![Server::Stopped]) }));
    assert!(!is_permitted(demoted(vec![])), "nothing has arrived from the archive");
}

#[test]
fn promotion_waits_for_a_later_timeline_and_rewinds_no_member() {
    let later = Promotion { later_timeline: Some(Epoch(2)), ..promotion(vec![]) }.risk();
    assert!(later.severity == Severity::Loss && later.is_transient, "{later:?}");
    let with_member = |end| Promotion { members: [("b".into(), end)].into(), ..promotion(vec![]) }.risk();
    assert_eq!(with_member(at(1, 90)).severity, Severity::Lossless);
    assert_eq!(with_member(at(1, 91)).severity, Severity::Refused);
}

#[test]
fn demotion_needs_the_right_upstream() {
    let foreign = Server::Primary(Data { system: SystemId(2), ..wal(1, 90) });
    for (server, own, is_stopped, severity) in [
        (foreign, wal(1, 90), false, Severity::Refused),
        (Server::Unreached, wal(1, 90), false, Severity::Loss),
        (Server::Standby(wal(1, 90)), wal(1, 90), false, Severity::Lossless),
        (Server::Standby(wal(1, 90)), wal(1, 90), true, Severity::Loss),
        (Server::Primary(wal(150, 90)), wal(2, 60), true, Severity::Event),
        (Server::Primary(wal(2, 60)), wal(150, 90), false, Severity::Loss),
        (Server::Standby(wal(2, 60)), wal(150, 90), false, Severity::Loss),
        (Server::Standby(wal(3, 60)), wal(2, 90), false, Severity::Loss),
    ] {
        let facts =
            Demotion { own: Some(own), is_stopped, upstreams: site(vec![server]), later_timeline: None };
        assert_eq!(facts.risk().severity, severity, "{facts:?}");
    }
}

#[test]
fn a_stopped_member_needs_an_archive_that_shows_a_promotion() {
    let stopped = Demotion { own: Some(wal(1, 90)), is_stopped: true, ..Demotion::default() };
    assert_eq!(stopped.risk().severity, Severity::Loss);
    assert!(Demotion { later_timeline: Some(Epoch(150)), ..stopped }.risk().is_permitted());
    assert!(Demotion::default().risk().is_permitted(), "a running cluster");
}
