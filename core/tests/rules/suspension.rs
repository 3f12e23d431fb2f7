//! A primary that is suspended at its kill deadline, and standbys that were cut off with it.

use crate::host::*;
use crate::sync_replication::{promoted, sync_primary};
use primacy_core::instance::Op;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::Record;
use primacy_core::{Config, Epoch, Event, Input, Output, Span, Timer};

const TIMEOUT: Span = secs(30);

/// The asynchronous primary `a` with these electable standbys, and failsafe mode.
fn leader(standbys: &[&str]) -> Host {
    let mut a = Host::primary_with(Config { failsafe: true, health_age: Span::ZERO, ..config("a") });
    a.write_watched([Record::Quorum(quorum_record(2, "a", standbys))]);
    a.with_config(|config| config.suspend_timeout = Some(TIMEOUT))
}

/// Wakes the leader after a pause that has outlasted its lease.
fn suspend(a: &mut Host) {
    a.now = a.lease_deadline() + secs(1);
    a.input(Input::Wake);
    assert_eq!((a.role(), a.op()), ("primary", None));
    assert!(a.node.status(a.now).is_suspended && !a.node.is_leader(a.now));
}

#[test]
fn guard_is_asked_to_keep_the_suspension_for_the_timeout() {
    let mut a = leader(&["b"]);
    let kill_deadline = a.kill_deadline();
    let actions = a.node.step(kill_deadline, Input::Wake);
    assert!(actions.contains(&Output::Suspend { epoch: Epoch(2), until: kill_deadline + TIMEOUT }));
    assert!(actions.contains(&Output::Event(Event::PrimarySuspended { timeout: TIMEOUT })));
    a.wake_at(kill_deadline + TIMEOUT);
    assert_eq!((a.node.lease(), a.op()), (None, Some(&Op::Kill)));
}

#[test]
fn committed_heartbeat_resumes() {
    let mut a = leader(&["b"]);
    suspend(&mut a);
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    assert!(a.node.is_primary(a.now) && a.now < a.kill_deadline());
    assert_eq!((a.node.suspended_until(), a.op()), (None, None));
}

#[test]
fn heartbeat_after_a_claim_kills() {
    let mut a = leader(&["b"]);
    suspend(&mut a);
    let heartbeat = a.take_heartbeat();
    a.write_unwatched([Record::Lease(lease_record(3, "b"))]);
    a.respond(&heartbeat);
    assert_eq!((a.node.lease(), a.op()), (None, Some(&Op::Kill)));
}

#[test]
fn only_the_grants_of_all_electable_standbys_resume() {
    let mut a = leader(&["b", "c"]);
    suspend(&mut a);
    for (member, resumes) in [("b", false), ("c", true)] {
        a.deliver_grant(member, a.now);
        assert_eq!(a.node.is_primary(a.now), resumes, "{member}");
    }
}

#[test]
fn grant_that_has_not_resumed_is_not_renewed() {
    let mut a = leader(&["b", "c"]);
    suspend(&mut a);
    let is_asked = |a: &Host, name: &str| a.asked_at(a.now).contains(&name.to_owned());
    let grant = |a: &mut Host, member: &str| {
        a.deliver_grant(member, a.now);
    };
    assert!(is_asked(&a, "b"));
    grant(&mut a, "b");
    a.advance(secs(10));
    assert!(!is_asked(&a, "b"));
    grant(&mut a, "c");
    a.advance(ms(700));
    assert!(is_asked(&a, "b"), "together with that of c, a new grant suffices");
    grant(&mut a, "b");
    assert!(a.node.is_primary(a.now));
}

/// An operator may have forced a failover during the pause.
#[test]
fn leader_without_electable_standbys_needs_a_heartbeat() {
    let mut a = leader(&[]);
    suspend(&mut a);
    let heartbeat = a.take_heartbeat();
    a.time_out(&heartbeat);
    assert!(a.node.suspended_until().is_some());
}

/// The operation that the leader starts shortly before its kill deadline, if a standby has last flushed WAL `after` its last heartbeat.
fn operation_before_deadline(after: Span) -> Option<Op> {
    let mut a = leader(&["b"]);
    let start = a.now;
    for (offset, flushed) in [(after, 100), (after + ms(100), 200)] {
        a.now = start + offset;
        a.observe(writable(at(2, 200), &[("b", flushed)]));
    }
    a.wake_at(a.kill_deadline() - a.node.config().demote_lead);
    a.op().cloned()
}

#[test]
fn clean_shutdown_is_kept_while_replication_works() {
    assert_eq!(operation_before_deadline(secs(2)), Some(Op::Stop));
    assert_eq!(operation_before_deadline(ms(500)), None);
}

/// The time from the read that confirms the lease's expiry until the election, for a standby that wakes up `late`.
fn delay_of_election(late: Span) -> Span {
    let mut b = Host::standby().with_config(|config| config.suspend_timeout = Some(TIMEOUT));
    let (_, expiry) = b.node.eligibility().expect("an electable standby");
    b.wake_at(expiry + late);
    let (read, confirmed) = (b.take_read(), b.now);
    b.respond(&read);
    if b.role() == "standby" {
        b.wake_for(Timer::Election);
    }
    assert_eq!(b.role(), "candidate");
    b.now.since(confirmed)
}

#[test]
fn only_a_standby_that_was_paused_waits_for_the_leader() {
    assert_eq!(delay_of_election(Span::ZERO), Span::ZERO);
    assert_eq!(delay_of_election(secs(3)), secs(2));
}

/// The synchronous primary `a`, which its standbys may replace after a second of silence.
fn replaceable_leader() -> Host {
    let config = Config { acks: 1, suspect_after: secs(1), suspend_timeout: Some(TIMEOUT), ..config("a") };
    let mut a = promoted(config);
    a.observe(sync_primary(100, &[("b", 100), ("c", 100)], SyncStandbys::block_commits()));
    a.settle();
    a
}

#[test]
fn primary_stops_answering_while_it_may_have_been_replaced() {
    let mut a = replaceable_leader();
    let began = a.now;
    while !a.node.is_suspended() {
        a.advance(ms(10));
        a.input(Input::Wake);
    }
    assert!(a.now <= began + secs(1), "a successor can be elected by then");
    assert!(a.now > began + ms(500) && a.node.suspended_until().is_none());
    for _ in 0..2 {
        let heartbeat = a.take_heartbeat();
        a.respond(&heartbeat);
        if !a.node.is_suspended() {
            break;
        }
    }
    assert!(!a.node.is_suspended() && a.node.is_primary(a.now));
}
