//! A holder goes on without the store while enough members promise not to stand.

use crate::durability::{acks, found, one, ruled, streamed};
use crate::host::*;
use primacy_core::effect::Reply;
use primacy_core::instance::{Instance, Op, PersistentState};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{LeaseRecord, Member, Record, Released, Switchover};
use primacy_core::{
    Command, Config, DataDirId, Epoch, Event, FailsafeGrant, FailsafeRequest, Incarnation, Input, Lsn, Name,
    Node, Nonce, RequestId, Span, Time, Timer,
};
use std::sync::Arc;

/// How long a promise that is asked for counts.
const COUNTS: Span = ms(4_990);

fn safe(config: Config) -> Config {
    Config { failsafe: true, ..config }
}

/// The primary `a`, whose last beat was sent just now. So many of `b` and `c` acknowledge its commits.
fn holder(acks: usize) -> Host {
    let mut a = Host::primary_with(safe(config("a")));
    a.sees(writable(at(2, 200), &[("b", 200), ("c", 200)]));
    a.settle();
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.answer(&beat);
    a.told();
    let mut rule = rule(2, "a", &["b", "c"]);
    rule.quorum.acks = acks;
    a.news([Record::Rule(rule)]);
    a
}

/// A promise of this member has come, that was asked for at this time.
fn promises(a: &mut Host, member: &str, asked: Time) {
    a.input(Input::Promised(FailsafeGrant { member: member.into(), epoch: Epoch(2), asked }));
}

#[test]
fn where_commits_wait_for_nobody_all_that_may_stand_have_to_promise() {
    let mut a = holder(0);
    let sent = a.now;
    a.now = sent + secs(2);
    promises(&mut a, "b", sent + secs(1));
    assert_eq!((a.authority(), a.told()), (sent + COUNTS, vec![]), "c may still stand");
    promises(&mut a, "c", sent + ms(1_200));
    assert_eq!(a.authority(), sent + secs(1) + COUNTS, "as from the first one that was asked");
    assert_eq!(a.told(), [Event::LivesOnPromises]);
    assert_eq!(a.fences.last(), Some(&(Epoch(2), a.fence())), "the guard hears of it");
    promises(&mut a, "b", sent + secs(2));
    assert_eq!(a.authority(), sent + ms(1_200) + COUNTS);
    assert_eq!(a.told(), [], "said once");
    promises(&mut a, "b", sent);
    promises(&mut a, "c", sent);
    assert_eq!(a.authority(), sent + ms(1_200) + COUNTS, "a late answer takes nothing back");
}

#[test]
fn where_commits_wait_for_others_as_many_of_these_have_to_promise() {
    for (acks, until) in [(1, secs(1)), (2, ms(500))] {
        let mut a = holder(acks);
        let sent = a.now;
        a.now = sent + secs(2);
        promises(&mut a, "x", sent + secs(2));
        promises(&mut a, "b", sent + ms(500));
        promises(&mut a, "c", sent + secs(1));
        assert_eq!(a.authority(), sent + until + COUNTS, "{acks}");
    }
}

#[test]
fn nobody_has_to_promise_where_nobody_may_stand() {
    let mut a = Host::primary_with(safe(config("a")));
    a.news([Record::Rule(rule(2, "a", &[]))]);
    let mut before = a.authority();
    for _ in 0..9 {
        a.wake_for(Timer::Beat);
        let lost = a.beat();
        a.pass(ms(400));
        a.unknown(&lost);
        assert!(a.authority() > before);
        before = a.authority();
    }
    assert_eq!(before, a.now + COUNTS);
}

#[test]
fn a_promise_means_nothing_if_the_mode_is_off_or_it_is_about_another_reign() {
    let mut a = holder(0);
    let before = a.authority();
    for member in ["b", "c"] {
        a.input(Input::Promised(FailsafeGrant {
            member: member.into(),
            epoch: Epoch(1),
            asked: a.now + secs(1),
        }));
    }
    assert_eq!(a.authority(), before);
    let mut a = Host::primary();
    let before = a.authority();
    promises(&mut a, "b", before);
    promises(&mut a, "c", before);
    assert_eq!((a.authority(), a.node.failsafe_request(a.now + secs(3))), (before, None));
}

#[test]
fn others_are_asked_once_a_beat_is_missing() {
    let mut a = holder(0);
    let (sent, pause) = (a.now, us(1_562_500));
    assert_eq!(a.node.failsafe_request(sent + pause - us(1)), None);
    let members = ["b", "c"].map(Name::from).to_vec();
    let plea = FailsafeRequest {
        epoch: Epoch(2),
        nonce: a.node.lease().unwrap().nonce,
        ttl: secs(5),
        end: Lsn(200),
        members,
    };
    assert_eq!(a.node.failsafe_request(sent + pause), Some(plea));
    promises(&mut a, "b", sent + pause);
    promises(&mut a, "c", sent + pause);
    assert!(a.node.is_in_failsafe());
    let last = a.authority();
    let count = |a: &Host, now: Time| a.node.failsafe_grantors(now).count();
    assert_eq!((count(&a, last - us(1)), count(&a, last)), (2, 0));
    assert_eq!(a.node.failsafe_request(sent + pause + pause - us(1)), None);
    assert!(a.node.failsafe_request(sent + pause + pause).is_some(), "until a beat is confirmed again");
    a.wake_at(sent + pause);
    let beat = a.beat();
    a.answer(&beat);
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.answer(&beat);
    assert!(!a.node.is_in_failsafe());
    assert_eq!(count(&a, a.now), 0);
}

/// The store may hold either.
#[test]
fn those_have_to_promise_who_may_stand_by_a_rule_of_unknown_outcome() {
    let mut a = holder(0);
    a.news([Record::Member(Member { name: "d".into(), ..member("d", 1) })]);
    a.sees(writable(at(2, 200), &[("b", 200), ("c", 200), ("d", 200)]));
    let listing = a.beat();
    assert!(listing.txn().put.iter().any(|record| matches!(record, Record::Rule(_))));
    let sent = a.now;
    a.unknown(&listing);
    for member in ["b", "c"] {
        promises(&mut a, member, sent + secs(1));
    }
    assert!(a.authority() < sent + secs(1) + COUNTS, "d may have been listed");
    a.wake_for(Timer::Beat);
    let next = a.beat();
    assert_eq!(next.txn().put.len(), 1, "one such rule is enough");
    a.unknown(&next);
    promises(&mut a, "d", sent + secs(1));
    assert_eq!(a.authority(), sent + secs(1) + COUNTS);
}

#[test]
fn who_was_never_admitted_lives_on_no_promise() {
    let mut a = Host::last_leader(safe(config("a")));
    a.settle_until("promoting");
    let before = a.authority();
    promises(&mut a, "b", before);
    promises(&mut a, "c", before);
    assert_eq!(a.authority(), before, "the rule of the reign before elects");
}

fn asks(host: &mut Host, epoch: u32) -> bool {
    host.command(Command::Promise { epoch: Epoch(epoch), nonce: nonce_of(epoch), ttl: secs(5), end: Lsn(0) });
    match host.replies()[..] {
        [(RequestId(1), Reply::Promises(given))] => given,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn who_has_promised_does_not_stand_before_its_time_is_over() {
    let mut b = Host::standby();
    b.pass(secs(3));
    assert!(asks(&mut b, 2));
    let promised = b.now;
    b.wake_for(Timer::Election);
    assert_eq!(b.now, promised + secs(5));
    b.settle();
    assert_eq!(b.node.role().label(), "candidate");
    assert!(!asks(&mut b, 2), "it stands");
}

#[test]
fn nobody_promises_anything_to_a_reign_that_is_over_or_is_another_one() {
    assert!(!asks(&mut Host::standby(), 1) && !asks(&mut Host::standby(), 3));
    let mut b = Host::standby();
    b.command(Command::Promise { epoch: Epoch(2), nonce: Nonce(1), ttl: secs(5), end: Lsn(0) });
    assert_eq!(b.replies(), [(RequestId(1), Reply::Promises(false))]);
    let released = Some(Released { end: None, to: None });
    b.news([Record::Reign(LeaseRecord { released, ..reign(2, "a") })]);
    assert!(!asks(&mut b, 2), "it was given back");
    assert!(!asks(&mut Host::primary(), 3), "it has a lease itself");
}

#[test]
fn a_promise_is_void_once_the_lease_is_given_back() {
    let mut b = Host::standby();
    assert!(asks(&mut b, 2));
    let released = Some(Released { end: Some(Lsn(200)), to: Some("b".into()) });
    b.news([Record::Reign(LeaseRecord { released, ..reign(2, "a") })]);
    b.settle();
    assert_eq!(b.store.reign.as_ref().unwrap().epoch, Epoch(3));
}

/// A pledge may be what another one leads by, also after it was given by an earlier agent.
#[test]
fn who_has_pledged_promises_nothing_until_that_is_withdrawn() {
    let mut b = Host::standby();
    b.wake_for(Timer::Election);
    let read = b.read();
    b.answer(&read);
    let close = b.order();
    assert_eq!(close.order.op, Op::CloseSources);
    b.done(&close);
    let mut next = Host::new(config("b"), b.durable.clone(), b.store.clone(), b.postgres.clone());
    assert!(!asks(&mut next, 2));
    next.begin();
    assert!(asks(&mut next, 2), "it has withdrawn it");
}

/// An agent that starts while the store is gone knows what lies beside the data.
#[test]
fn who_has_not_read_the_store_may_promise() {
    let mut b = Host::new(config("b"), saved("b", &[1, 2]), reign_of_a(2), in_recovery(at(2, 200)));
    assert!(!asks(&mut b, 1) && asks(&mut b, 2));
    let mut new = Host::new(config("b"), PersistentState::default(), reign_of_a(2), Instance::Absent);
    assert!(!asks(&mut new, 2), "nor what the copy before had pledged");
}

/// What the copy before had pledged may still be on its way to the store.
#[test]
fn who_has_lost_its_copy_promises_nothing_where_others_could_lead_by_its_pledge() {
    for (acks, given) in [(0, true), (1, false)] {
        let lost = PersistentState { highest: Epoch(2), ..PersistentState::default() };
        let mut b = Host::looked(Config { acks, ..config("b") }, lost, reign_of_a(2), Instance::Absent);
        assert_eq!(asks(&mut b, 2), given, "{acks}");
    }
}

/// Nobody else could replace the holder for as long as somebody likes.
#[test]
fn nobody_promises_more_than_a_lease() {
    let mut b = Host::standby();
    for (ttl, given) in [(secs(5), true), (secs(5) + us(1), false)] {
        b.command(Command::Promise { epoch: Epoch(2), nonce: nonce_of(2), ttl, end: Lsn(0) });
        assert_eq!(b.replies(), [(RequestId(1), Reply::Promises(given))]);
    }
}

/// Its data may have been replaced since.
#[test]
fn a_pledge_that_the_store_knows_of_counts_too() {
    let mut b = Host::standby();
    b.news([Record::Pledge(primacy_core::store::WalSeal {
        copy: DataDirId(9),
        ..pledge("b", 2, at(2, 200))
    })]);
    assert!(!asks(&mut b, 2));
    b.settle();
    assert!(asks(&mut b, 2), "it has withdrawn it");
}

/// It would go on for as long as the store is gone.
#[test]
fn who_stops_lives_on_no_promise() {
    let mut a = Host::primary_with(safe(config("a")));
    a.news([Record::Rule(rule(2, "a", &[]))]);
    a.wake_for(Timer::Beat);
    let lost = a.beat();
    a.unknown(&lost);
    assert!(a.node.is_in_failsafe());
    let stop = a.shut_down();
    let fence = a.fence();
    a.done(&stop);
    for _ in 0..3 {
        a.pass_pause();
        let lost = a.beat();
        a.pass(ms(400));
        a.unknown(&lost);
    }
    assert_eq!(a.fence(), fence);
    a.wake_at(fence);
    a.settle();
    assert!(a.exited);
}

#[test]
fn nothing_is_handed_over_while_the_store_does_not_answer_but_an_agent_may_end() {
    let mut a = holder(0);
    a.news([Record::Switchover(Switchover { epoch: Epoch(2), to: Some("b".into()), refused: None })]);
    let checkpoint = a.order();
    assert_eq!(checkpoint.order.op, Op::Checkpoint);
    a.wake_for(Timer::Beat);
    let lost = a.beat();
    a.unknown(&lost);
    a.done(&checkpoint);
    assert_eq!((a.role(), a.op()), ("primary", None), "nobody could follow");
    a.command(Command::Shutdown);
    let checkpoint = a.order();
    a.done(&checkpoint);
    assert_eq!(a.op(), Some(&Op::Stop));
}

/// The newest rule is the one that elects: who has promised under another one may not be asked any more.
#[test]
fn what_was_promised_under_a_larger_rule_counts_for_little_under_a_smaller_one() {
    let mut a = Host::primary_with(Config { suspect_after: secs(1), ..safe(config("a")) });
    a.sees(writable(at(2, 200), &[("b", 200), ("c", 200)]));
    a.settle();
    let acknowledged_by = |names: &[&str]| {
        let mut rule = rule(2, "a", names);
        rule.quorum.acks = 1;
        Record::Rule(rule)
    };
    a.news([acknowledged_by(&["b", "c"])]);
    let now = a.now;
    promises(&mut a, "b", now);
    assert!(a.node.is_primary(now + secs(4)));
    a.news([acknowledged_by(&["c"])]);
    assert!(!a.node.is_primary(now + secs(4)));
}

/// It may have promised something.
#[test]
fn who_begins_waits_as_if_an_earlier_agent_had_promised_just_before() {
    let mut store = reign_of_a(2);
    let mut rule = rule(2, "a", &["b", "c"]);
    rule.quorum.acks = 1;
    write(
        &mut store,
        [Record::Rule(rule), Record::Reign(LeaseRecord { suspect_after: secs(1), ..reign(2, "a") })],
    );
    let config = Config { acks: 1, calm_after: Span::ZERO, ..config("b") };
    let mut b = Host::new(config, saved("b", &[1, 2]), store, stopped(at(2, 200)));
    b.begin();
    let began = b.now;
    b.input(Input::Contact(primacy_core::ProbeResult { epoch: Epoch(2), asked: b.now, answered: false }));
    b.wake_for(Timer::Election);
    assert_eq!(b.now, began + secs(5));
}

/// The claim of an agent that has died may be applied after the next one has promised.
#[test]
fn a_claim_rests_on_the_own_pledge() {
    let mut b = Host::standby();
    b.wake_for(Timer::Election);
    b.settle();
    b.wake_for(Timer::Election);
    let claim = b.claim();
    let mut next = Host::new(config("b"), b.durable.clone(), b.store.clone(), b.postgres.clone());
    next.node = Node::new(Arc::new(config("b")), Incarnation(8), b.durable.clone());
    next.begin();
    assert!(asks(&mut next, 2));
    b.store = next.store;
    assert_eq!(b.apply(&claim), None);
}

/// Nobody has a promise of those who are gone.
#[test]
fn who_is_away_for_long_may_not_stand_if_others_may() {
    let listed = |a: &Host| {
        let members = &a.store.rule.as_ref().unwrap().quorum.members;
        members.keys().map(|name| name.as_str().to_owned()).collect::<Vec<_>>().join(" ")
    };
    // For so many seconds these stream.
    let pass = |a: &mut Host, seconds: u64, there: &[(&str, u64)]| {
        for _ in 0..seconds {
            a.pass(secs(1));
            a.sees(writable(at(2, 200), there));
            a.settle();
        }
    };
    let mut a = Host::primary_with(Config { forget_after: secs(60), ..config("a") });
    pass(&mut a, 3, &[("b", 200), ("c", 200)]);
    pass(&mut a, 59, &[("b", 200)]);
    assert_eq!(listed(&a), "b c");
    pass(&mut a, 1, &[("b", 200)]);
    assert_eq!(listed(&a), "b");
    pass(&mut a, 90, &[]);
    assert_eq!(listed(&a), "b", "nobody else is there");
    pass(&mut a, 1, &[("b", 200), ("c", 200)]);
    assert_eq!(listed(&a), "b c");
    a.news([Record::Member(member("c", 0))]);
    pass(&mut a, 90, &[("b", 200), ("c", 200)]);
    assert_eq!(listed(&a), "b c", "it has no room just now");
}

/// What it has written since its last beat would be lost unasked.
#[test]
fn who_has_promised_is_measured_against_what_the_holder_had_by_then() {
    let mut b = Host::standby();
    let end = Lsn(200 + 1_048_577);
    // What was asked first may come last.
    for end in [end, Lsn(200)] {
        b.command(Command::Promise { epoch: Epoch(2), nonce: nonce_of(2), ttl: secs(5), end });
    }
    b.wake_for(Timer::Election);
    b.settle();
    b.wake_for(Timer::Election);
    b.settle();
    assert!(b.told().iter().any(|told| matches!(told, Event::TooFarBehind { .. })));
    b.command(Command::Failover { consent: false });
    let published = primacy_core::Position { epoch: Epoch(2), lsn: end };
    assert!(
        matches!(b.replies()[..], [.., (_, Reply::MayLose { published: said, .. })] if said == published)
    );
}

/// PostgreSQL starts such that nothing is acknowledged.
#[test]
fn commits_go_on_after_a_restart_in_place_though_the_store_does_not_answer() {
    let there = |acks: SyncStandbys| streamed(200, &[("b", 200), ("c", 200)], acks);
    let mut a = found(safe(one()), ruled(1, &["b", "c"]), there(acks(1, &["b", "c"])));
    a.settle();
    assert_eq!((a.role(), a.op()), ("primary", None));
    a.wake_for(Timer::Beat);
    let lost = a.beat();
    a.unknown(&lost);
    a.sees(there(SyncStandbys::block_commits()));
    let (proves, goes_on) = (a.order(), Op::Require(acks(1, &["b", "c"])));
    assert_eq!(proves.order.op, Op::Require(SyncStandbys::block_commits()));
    a.done(&proves);
    assert_eq!(a.op(), Some(&goes_on));
}

/// A host that was suspended finds the end of its request before the fence that has fallen.
#[test]
fn a_lease_that_is_over_does_not_come_to_life_again() {
    let mut a = Host::primary_with(safe(config("a")));
    a.news([Record::Rule(rule(2, "a", &[]))]);
    a.wake_for(Timer::Beat);
    let lost = a.beat();
    a.now = a.fence();
    a.unknown(&lost);
    assert_eq!(a.node.lease(), None);
}
