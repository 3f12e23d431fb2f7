//! Failsafe mode: a leader stays primary without the store while enough members grant that they will not
//! become candidates.

use crate::host::*;
use crate::sync_replication::{restarted_leader, sync_config, sync_primary, sync_quorum, sync_standbys};
use primacy_core::inquiry::Question;
use primacy_core::instance::{Instance, Op, PersistentState};
use primacy_core::output::Reply;
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{LeaseRecord, Member, Record, Released, Switchover};
use primacy_core::{
    Command, Config, DataDirId, Epoch, Event, Incarnation, Lsn, Node, Nonce, RequestId, Span, Time, Timer,
};
use std::sync::Arc;

/// The time for which a grant extends the lease, counted from the request.
const GRANT_DURATION: Span = ms(4_990);

fn with_failsafe(config: Config) -> Config {
    Config { failsafe: true, ..config }
}

/// Primary `a` in failsafe mode, just after a heartbeat. `acks` of `b` and `c` must acknowledge each commit.
pub(crate) fn failsafe_leader(acks: usize) -> Host {
    let mut a = Host::primary_with(with_failsafe(config("a")));
    a.observe(writable(at(2, 200), &[("b", 200), ("c", 200)]));
    a.settle();
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    a.take_events();
    let mut quorum_record = quorum_record(2, "a", &["b", "c"]);
    quorum_record.quorum.acks = acks;
    a.write_watched([Record::Quorum(quorum_record)]);
    a
}

#[test]
fn async_mode_needs_grants_from_all_electable_members() {
    let mut a = failsafe_leader(0);
    let sent = a.now;
    a.now = sent + secs(2);
    a.deliver_grant("b", sent + secs(1));
    assert_eq!(
        (a.lease_deadline(), a.take_events()),
        (sent + GRANT_DURATION, vec![]),
        "c can still become a candidate"
    );
    a.deliver_grant("c", sent + ms(1_200));
    assert_eq!(
        a.lease_deadline(),
        sent + secs(1) + GRANT_DURATION,
        "the oldest grant determines the deadline"
    );
    assert_eq!(a.take_events(), [Event::EnteredFailsafe]);
    assert_eq!(a.pending_arms.last(), Some(&(Epoch(2), a.kill_deadline())), "the guard is re-armed");
    a.deliver_grant("b", sent + secs(2));
    assert_eq!(a.lease_deadline(), sent + ms(1_200) + GRANT_DURATION);
    assert_eq!(a.take_events(), [], "reported once");
    a.deliver_grant("b", sent);
    a.deliver_grant("c", sent);
    assert_eq!(
        a.lease_deadline(),
        sent + ms(1_200) + GRANT_DURATION,
        "a late grant does not shorten the lease"
    );
}

#[test]
fn sync_mode_needs_as_many_grants_as_acks() {
    for (acks, until) in [(1, secs(1)), (2, ms(500))] {
        let mut a = failsafe_leader(acks);
        let sent = a.now;
        a.now = sent + secs(2);
        a.deliver_grant("x", sent + secs(2));
        a.deliver_grant("b", sent + ms(500));
        a.deliver_grant("c", sent + secs(1));
        assert_eq!(a.lease_deadline(), sent + until + GRANT_DURATION, "{acks}");
    }
}

#[test]
fn empty_quorum_needs_no_grants() {
    let mut a = Host::primary_with(with_failsafe(config("a")));
    a.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    let mut before = a.lease_deadline();
    for _ in 0..9 {
        a.wake_for(Timer::Heartbeat);
        let lost = a.take_heartbeat();
        a.advance(ms(400));
        a.time_out(&lost);
        assert!(a.lease_deadline() > before);
        before = a.lease_deadline();
    }
    assert_eq!(before, a.now + GRANT_DURATION);
}

#[test]
fn late_grant_does_not_start_failsafe_mode() {
    let mut a = Host::primary_with(with_failsafe(config("a")));
    a.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    let (asked, deadline) = (a.now - secs(7), a.lease_deadline());
    a.now = a.now + ms(100);
    a.deliver_grant("b", asked);
    assert_eq!((a.lease_deadline(), a.node.is_in_failsafe()), (deadline, false));
}

#[test]
fn grant_is_ignored_if_disabled_or_for_other_epoch() {
    let mut a = failsafe_leader(0);
    let before = a.lease_deadline();
    for member in ["b", "c"] {
        a.deliver_grant_in(Epoch(1), member, a.now + secs(1));
    }
    assert_eq!(a.lease_deadline(), before);
    let mut a = Host::primary();
    let before = a.lease_deadline();
    a.deliver_grant("b", before);
    a.deliver_grant("c", before);
    assert_eq!((a.lease_deadline(), a.questions_at(a.now + secs(3))), (before, vec![]));
}

#[test]
fn grants_are_requested_after_missed_heartbeat() {
    let mut a = failsafe_leader(0);
    let (sent, pause) = (a.now, us(1_562_500));
    let delay = ms(25);
    assert_eq!(a.questions_at(sent + pause + delay - us(1)), []);
    let nonce = a.node.lease().unwrap().nonce;
    let request = |member: &str| Question::Grant {
        member: member.into(),
        epoch: Epoch(2),
        nonce,
        ttl: secs(5),
        end: Lsn(200),
    };
    assert_eq!(a.questions_at(sent + pause + delay), ["b", "c"].map(request));
    a.deliver_grant("b", sent + pause);
    a.deliver_grant("c", sent + pause);
    assert!(a.node.is_in_failsafe());
    let last = a.lease_deadline();
    let count = |a: &Host, now: Time| a.node.failsafe_grantors(now).count();
    assert_eq!((count(&a, last - us(1)), count(&a, last)), (2, 0));
    assert_eq!(a.questions_at(sent + pause + pause - us(1)), []);
    assert_eq!(a.asked_at(sent + pause + pause), ["b", "c"], "repeated until a heartbeat is confirmed");
    a.wake_at(sent + pause);
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    a.wake_for(Timer::Heartbeat);
    let heartbeat = a.take_heartbeat();
    a.respond(&heartbeat);
    assert!(!a.node.is_in_failsafe());
    assert_eq!(count(&a, a.now), 0);
}

/// After a quorum write with an unknown outcome, the store may hold either record.
#[test]
fn unconfirmed_quorum_record_also_needs_grants() {
    let mut a = failsafe_leader(0);
    a.write_watched([Record::Member(Member { name: "d".into(), ..member("d", 1) })]);
    a.observe(writable(at(2, 200), &[("b", 200), ("c", 200), ("d", 200)]));
    let listing = a.take_heartbeat();
    assert!(listing.txn().put.iter().any(|record| matches!(record, Record::Quorum(_))));
    let sent = a.now;
    a.time_out(&listing);
    for member in ["b", "c"] {
        a.deliver_grant(member, sent + secs(1));
    }
    assert!(a.lease_deadline() < sent + secs(1) + GRANT_DURATION, "d may have been listed");
    a.wake_for(Timer::Heartbeat);
    let next = a.take_heartbeat();
    assert_eq!(next.txn().put.len(), 1, "no further quorum record is written meanwhile");
    a.time_out(&next);
    a.deliver_grant("d", sent + secs(1));
    assert_eq!(a.lease_deadline(), sent + secs(1) + GRANT_DURATION);
}

#[test]
fn unactivated_leader_cannot_use_grants() {
    let mut a = Host::last_leader(with_failsafe(config("a")));
    a.settle_until("promoting");
    let before = a.lease_deadline();
    a.deliver_grant("b", before);
    a.deliver_grant("c", before);
    assert_eq!(a.lease_deadline(), before, "the previous epoch's quorum record still applies");
}

fn request_grant(host: &mut Host, epoch: u32) -> bool {
    host.command(Command::FailsafeRequest {
        epoch: Epoch(epoch),
        nonce: nonce_of(epoch),
        ttl: secs(5),
        end: Lsn(0),
    });
    match host.take_replies()[..] {
        [(RequestId(1), Reply::Granted(granted))] => granted,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn grantor_waits_for_grant_expiry() {
    let mut b = Host::standby();
    b.advance(secs(3));
    assert!(request_grant(&mut b, 2));
    let granted_at = b.now;
    b.wake_for(Timer::Election);
    assert_eq!(b.now, granted_at + secs(5));
    b.settle();
    assert_eq!(b.node.role().label(), "candidate");
    assert!(!request_grant(&mut b, 2), "a candidate grants nothing");
}

#[test]
fn no_grant_for_ended_or_unknown_epoch() {
    assert!(!request_grant(&mut Host::standby(), 1) && !request_grant(&mut Host::standby(), 3));
    let mut b = Host::standby();
    b.command(Command::FailsafeRequest { epoch: Epoch(2), nonce: Nonce(1), ttl: secs(5), end: Lsn(0) });
    assert_eq!(b.take_replies(), [(RequestId(1), Reply::Granted(false))]);
    let released = Some(Released { end: None, to: None });
    b.write_watched([Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })]);
    assert!(!request_grant(&mut b, 2), "the lease was released");
    assert!(!request_grant(&mut Host::primary(), 3), "a leader grants nothing");
}

#[test]
fn release_voids_grant() {
    let mut b = Host::standby();
    assert!(request_grant(&mut b, 2));
    let released = Some(Released { end: Some(Lsn(200)), to: Some("b".into()) });
    b.write_watched([Record::Lease(LeaseRecord { released, ..lease_record(2, "a") })]);
    b.settle();
    assert_eq!(b.store.lease.as_ref().unwrap().epoch, Epoch(3));
}

/// Another member may be elected on the basis of a WAL seal, even one that an earlier agent on this host
/// wrote.
#[test]
fn no_grant_while_seal_is_held() {
    let mut b = Host::standby();
    b.wake_for(Timer::Election);
    let read = b.take_read();
    b.respond(&read);
    let close = b.take_operation();
    assert_eq!(close.operation.op, Op::CloseSources);
    b.complete(&close);
    let mut next = Host::new(config("b"), b.durable.clone(), b.store.clone(), b.postgres.clone());
    assert!(!request_grant(&mut next, 2));
    next.start();
    assert!(request_grant(&mut next, 2), "the seal is withdrawn");
}

/// An agent that starts during a store outage decides from its persistent state.
#[test]
fn grant_needs_no_store_read() {
    let mut b =
        Host::new(config("b"), persistent_state("b", &[1, 2]), store_led_by_a(2), in_recovery(at(2, 200)));
    assert!(!request_grant(&mut b, 1) && request_grant(&mut b, 2));
    let mut new = Host::new(config("b"), PersistentState::default(), store_led_by_a(2), Instance::Absent);
    assert!(!request_grant(&mut new, 2), "without persistent state, an earlier seal cannot be ruled out");
}

/// A WAL seal of the previous data directory may still be on its way to the store.
#[test]
fn no_grant_without_data_dir_in_sync_mode() {
    for (acks, granted) in [(0, true), (1, false)] {
        let lost = PersistentState { highest: Epoch(2), ..PersistentState::default() };
        let mut b = Host::started(Config { acks, ..config("b") }, lost, store_led_by_a(2), Instance::Absent);
        assert_eq!(request_grant(&mut b, 2), granted, "{acks}");
    }
}

/// A request for a grant longer than one TTL is refused, because it could block failover for an arbitrary
/// time.
#[test]
fn grant_is_limited_to_one_ttl() {
    let mut b = Host::standby();
    for (ttl, granted) in [(secs(5), true), (secs(5) + us(1), false)] {
        b.command(Command::FailsafeRequest { epoch: Epoch(2), nonce: nonce_of(2), ttl, end: Lsn(0) });
        assert_eq!(b.take_replies(), [(RequestId(1), Reply::Granted(granted))]);
    }
}

/// A member gives no grant while the store holds its WAL seal, even a seal from a data directory that has
/// since been replaced.
#[test]
fn seal_in_store_also_prevents_grant() {
    let mut b = Host::standby();
    b.write_watched([Record::WalSeal(primacy_core::store::WalSeal {
        copy: DataDirId(9),
        ..wal_seal("b", 2, at(2, 200))
    })]);
    assert!(!request_grant(&mut b, 2));
    b.settle();
    assert!(request_grant(&mut b, 2), "the seal is withdrawn");
}

/// A leader that is shutting down stops extending its lease in failsafe mode. Otherwise the shutdown would
/// last as long as the store outage.
#[test]
fn stopping_leader_does_not_extend_lease() {
    let mut a = Host::primary_with(with_failsafe(config("a")));
    a.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    assert!(a.node.is_in_failsafe());
    let stop = a.shut_down();
    let kill_deadline = a.kill_deadline();
    a.complete(&stop);
    for _ in 0..3 {
        a.pass_retry_delay();
        let lost = a.take_heartbeat();
        a.advance(ms(400));
        a.time_out(&lost);
    }
    assert_eq!(a.kill_deadline(), kill_deadline);
    a.wake_at(kill_deadline);
    a.settle();
    assert!(a.exited);
}

#[test]
fn store_outage_blocks_switchover_but_not_shutdown() {
    let mut a = failsafe_leader(0);
    a.write_watched([Record::Switchover(Switchover::new(Epoch(2), Some("b".into())))]);
    let checkpoint = a.take_operation();
    assert_eq!(checkpoint.operation.op, Op::Checkpoint);
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    a.complete(&checkpoint);
    assert_eq!((a.role(), a.op()), ("primary", None), "no standby could claim the lease");
    a.command(Command::Shutdown);
    let checkpoint = a.take_operation();
    a.complete(&checkpoint);
    assert_eq!(a.op(), Some(&Op::Stop));
}

/// Only the newest quorum record governs elections, so a grant from a member that it omits protects nothing.
#[test]
fn grant_from_removed_member_stops_counting() {
    let mut a = Host::primary_with(Config { suspect_after: secs(1), ..with_failsafe(config("a")) });
    a.observe(writable(at(2, 200), &[("b", 200), ("c", 200)]));
    a.settle();
    let acknowledged_by = |names: &[&str]| {
        let mut quorum_record = quorum_record(2, "a", names);
        quorum_record.quorum.acks = 1;
        Record::Quorum(quorum_record)
    };
    a.write_watched([acknowledged_by(&["b", "c"])]);
    let now = a.now;
    a.deliver_grant("b", now);
    assert!(a.node.is_primary(now + secs(4)));
    a.write_watched([acknowledged_by(&["c"])]);
    assert!(!a.node.is_primary(now + secs(4)));
}

/// The previous agent on this host may have given a grant just before it exited.
#[test]
fn new_agent_assumes_outstanding_grant() {
    let mut store = store_led_by_a(2);
    let mut quorum_record = quorum_record(2, "a", &["b", "c"]);
    quorum_record.quorum.acks = 1;
    write(
        &mut store,
        [
            Record::Quorum(quorum_record),
            Record::Lease(LeaseRecord { suspect_after: secs(1), ..lease_record(2, "a") }),
        ],
    );
    let config = Config { acks: 1, calm_after: Span::ZERO, ..config("b") };
    let mut b = Host::new(config, persistent_state("b", &[1, 2]), store, stopped(at(2, 200)));
    b.start();
    let began = b.now;
    b.deliver_probe(Epoch(2), b.now, false);
    b.wake_for(Timer::Election);
    assert_eq!(b.now, began + secs(5));
}

/// A claim fails once the member's WAL seal has changed. Otherwise the claim of a crashed agent could be
/// applied after the restarted agent has given a grant.
#[test]
fn claim_compares_own_seal() {
    let mut b = Host::standby();
    b.wake_for(Timer::Election);
    b.settle();
    b.wake_for(Timer::Election);
    let claim = b.take_claim();
    let mut next = Host::new(config("b"), b.durable.clone(), b.store.clone(), b.postgres.clone());
    next.node = Node::new(Arc::new(config("b")), Incarnation(8), b.durable.clone(), None);
    next.start();
    assert!(request_grant(&mut next, 2));
    b.store = next.store;
    assert_eq!(b.apply(&claim), None);
}

/// An absent member gives no grants, so keeping it electable would disable failsafe mode.
#[test]
fn long_absent_member_leaves_quorum_if_others_remain() {
    let listed = |a: &Host| {
        let members = &a.store.quorum_record.as_ref().unwrap().quorum.members;
        members.keys().map(|name| name.as_str().to_owned()).collect::<Vec<_>>().join(" ")
    };
    // Advances by `seconds` while the given standbys stream.
    let stream_for = |a: &mut Host, seconds: u64, connected: &[(&str, u64)]| {
        for _ in 0..seconds {
            a.advance(secs(1));
            a.observe(writable(at(2, 200), connected));
            a.settle();
        }
    };
    let mut a = Host::primary_with(Config { forget_after: secs(60), ..config("a") });
    stream_for(&mut a, 3, &[("b", 200), ("c", 200)]);
    stream_for(&mut a, 59, &[("b", 200)]);
    assert_eq!(listed(&a), "b c");
    stream_for(&mut a, 1, &[("b", 200)]);
    assert_eq!(listed(&a), "b");
    stream_for(&mut a, 90, &[]);
    assert_eq!(listed(&a), "b", "the last electable member is kept");
    stream_for(&mut a, 1, &[("b", 200), ("c", 200)]);
    assert_eq!(listed(&a), "b c");
    a.write_watched([Record::Member(member("c", 0))]);
    stream_for(&mut a, 90, &[("b", 200), ("c", 200)]);
    assert_eq!(listed(&a), "b c", "c is only temporarily at priority 0");
}

/// Lag is also measured against the WAL position in failsafe requests. Otherwise the WAL written since the
/// last heartbeat could be lost without an operator's acceptance.
#[test]
fn lag_limit_uses_position_from_failsafe_request() {
    let mut b = Host::standby();
    let end = Lsn(200 + 1_048_577);
    // Requests can arrive out of order.
    for end in [end, Lsn(200)] {
        b.command(Command::FailsafeRequest { epoch: Epoch(2), nonce: nonce_of(2), ttl: secs(5), end });
    }
    b.wake_for(Timer::Election);
    b.settle();
    b.wake_for(Timer::Election);
    b.settle();
    assert!(b.take_events().iter().any(|events| matches!(events, Event::TooFarBehind { .. })));
    b.command(Command::Failover { consent: false });
    let published = primacy_core::Position { epoch: Epoch(2), lsn: end };
    assert!(
        matches!(b.take_replies()[..], [.., (_, Reply::MayLose { published: reported, .. })] if reported == published)
    );
}

/// PostgreSQL always starts with commits blocked, so the agent must unblock them without the store.
#[test]
fn commits_resume_after_restart_without_store() {
    let connected = |acks: SyncStandbys| sync_primary(200, &[("b", 200), ("c", 200)], acks);
    let mut a = restarted_leader(
        with_failsafe(sync_config()),
        sync_quorum(1, &["b", "c"]),
        connected(sync_standbys(1, &["b", "c"])),
    );
    a.settle();
    assert_eq!((a.role(), a.op()), ("primary", None));
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.time_out(&lost);
    a.observe(connected(SyncStandbys::block_commits()));
    let (block, unblock) = (a.take_operation(), Op::Require(sync_standbys(1, &["b", "c"])));
    assert_eq!(block.operation.op, Op::Require(SyncStandbys::block_commits()));
    a.complete(&block);
    assert_eq!(a.op(), Some(&unblock));
}

/// A host that resumes from suspension sees the request's timeout before it handles the expired kill
/// deadline.
#[test]
fn expired_lease_is_not_revived() {
    let mut a = Host::primary_with(with_failsafe(config("a")));
    a.write_watched([Record::Quorum(quorum_record(2, "a", &[]))]);
    a.wake_for(Timer::Heartbeat);
    let lost = a.take_heartbeat();
    a.now = a.kill_deadline();
    a.time_out(&lost);
    assert_eq!(a.node.lease(), None);
}
