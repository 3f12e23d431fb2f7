//! Where commits wait for others, a holder that has gone silent is replaced before its lease lapses.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Instance, Op};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Key, LeaseRecord, Record};
use primacy_core::{
    Command, Config, Epoch, Event, FailsafeGrant, Input, Name, ProbeResult, ProbeTarget, Span, Timer,
};
use std::collections::BTreeSet;

/// So long its beats may be missing.
const PATIENCE: Span = secs(1);

/// `b`, which follows `a` under a rule by which so many members acknowledge each commit.
fn follower_under(acks: usize, suspect_after: Span) -> Host {
    let mut store = reign_of_a(2);
    let mut rule = rule(2, "a", &["b", "c"]);
    rule.quorum.acks = acks;
    write(&mut store, [Record::Rule(rule), Record::Reign(LeaseRecord { suspect_after, ..reign(2, "a") })]);
    let mut b = Host::new(Config { acks, ..config("b") }, saved("b", &[1, 2]), store, stopped(at(2, 200)));
    b.begin();
    assert_eq!(b.role(), "standby");
    b.told();
    // That reign is an old one by now.
    b.pass(secs(10));
    b.news([beat(2, 200)]);
    b
}

fn follower() -> Host {
    follower_under(1, PATIENCE)
}

/// Its agent has asked for a sign of life in the present reign.
fn asks(host: &mut Host, answered: bool) {
    let (epoch, asked) = (host.store.epoch(), host.now);
    host.input(Input::Contact(ProbeResult { epoch, asked, answered }));
}

/// It stands, and its pledge is in the store.
fn stands(b: &mut Host) {
    asks(b, false);
    b.wake_for(Timer::Election);
    let read = b.read();
    b.answer(&read);
    assert_eq!(b.role(), "candidate");
    assert!(matches!(b.told()[..], [Event::HolderIsSilent { .. }]));
    let close = b.order();
    assert_eq!(close.order.op, Op::CloseSources);
    b.done(&close);
    let pledge = b.write();
    b.answer(&pledge);
}

#[test]
fn a_silent_holder_is_replaced_by_those_who_have_pledged_once_its_beats_are_missing() {
    let mut b = follower();
    let beat = b.now;
    stands(&mut b);
    assert_eq!(b.now, beat + PATIENCE, "its lease would lapse after 5 s");
    assert!(b.asked.is_empty(), "one is not enough");
    b.news([Record::Pledge(pledge("c", 2, at(2, 190)))]);
    let claim = b.claim();
    let of_the_electors =
        ["b", "c"].map(Name::from).map(|name| [Key::Pledge(name.clone()), Key::Member(name)]);
    for key in [Key::Reign, Key::Beat, Key::Rule].into_iter().chain(of_the_electors.into_iter().flatten()) {
        assert!(claim.txn().compare.contains(&(key.clone(), b.store.revision(&key))), "{key:?}");
    }
    assert!(b.told().iter().any(|told| matches!(told, Event::Stands { right: Eligibility::Pledged, .. })));
}

#[test]
fn a_beat_shows_that_it_lives() {
    let mut b = follower();
    asks(&mut b, false);
    b.news([beat(2, 210)]);
    b.wake_at(b.now + PATIENCE);
    assert_eq!((b.role(), b.asked.len()), ("standby", 0), "that was before the beat");
    b.news([beat(2, 220)]);
    stands(&mut b);
    b.news([beat(2, 230)]);
    assert!(matches!(b.told()[..], [Event::HolderIsBack { .. }]));
    b.settle();
    assert_eq!(b.role(), "standby");
}

#[test]
fn who_did_not_answer_before_the_last_beat_lives() {
    let mut b = follower();
    let (epoch, asked) = (b.store.epoch(), b.now);
    b.pass(ms(10));
    b.news([beat(2, 210)]);
    b.input(Input::Contact(ProbeResult { epoch, asked, answered: false }));
    b.wake_at(b.now + PATIENCE);
    assert_eq!((b.role(), b.asked.len()), ("standby", 0));
}

/// Whatever `b` hears, it waits until the lease has lapsed.
fn waits(mut b: Host) {
    asks(&mut b, false);
    b.wake_at(b.node.unchanged_since() + secs(5) - us(1));
    b.settle();
    assert_eq!(b.role(), "standby");
}

#[test]
fn silence_counts_for_nothing_where_no_commit_waits_nor_where_it_is_not_wanted() {
    waits(follower_under(0, PATIENCE));
    waits(follower_under(1, Span::ZERO));
}

#[test]
fn a_holder_that_was_never_admitted_has_its_lease_for_itself() {
    let mut b = follower();
    let reign = LeaseRecord { suspect_after: PATIENCE, ..reign(3, "c") };
    b.news([Record::Epoch(epoch_record(3, "c", None)), Record::Reign(reign), beat(3, 200)]);
    waits(b);
}

#[test]
fn an_operators_consent_counts_after_the_lapse_as_ever() {
    let mut b = follower();
    stands(&mut b);
    b.command(Command::Failover { consent: true });
    b.settle();
    assert_eq!(b.store.epoch(), Epoch(2), "others may still acknowledge commits of the old one");
    b.wake_at(b.node.unchanged_since() + secs(5));
    b.settle();
    assert_eq!(b.store.epoch(), Epoch(3));
}

/// Hosts that stall at times, all of them, would pass the lease round.
#[test]
fn a_primary_that_was_admitted_just_now_is_given_more_time() {
    let mut b = follower();
    let mut newer = rule(3, "c", &["a", "b"]);
    newer.quorum.acks = 1;
    let reign = LeaseRecord { suspect_after: PATIENCE, ..reign(3, "c") };
    b.news([
        Record::Epoch(epoch_record(3, "c", Some(fork_of(3)))),
        Record::Reign(reign),
        Record::Rule(newer),
    ]);
    let admitted = b.now;
    for (seen, stands) in [(secs(4), secs(9)), (secs(8), secs(10)), (secs(12), secs(13))] {
        b.wake_at(admitted + seen - us(1));
        b.settle();
        b.now = admitted + seen;
        b.news([beat(3, 200)]);
        asks(&mut b, false);
        let due = b.node.deadline(b.now).into_iter().find(|(_, timer)| *timer == Timer::Election);
        assert_eq!(due, Some((admitted + stands, Timer::Election)));
    }
}

#[test]
fn who_answers_again_is_not_replaced_nor_who_was_silent_in_another_reign() {
    let mut b = follower();
    stands(&mut b);
    asks(&mut b, true);
    assert_eq!(b.role(), "standby");
    let mut b = follower();
    b.input(Input::Contact(ProbeResult { epoch: Epoch(1), asked: b.now, answered: false }));
    b.wake_at(b.now + PATIENCE.times(2));
    assert_eq!((b.role(), b.asked.len()), ("standby", 0));
}

/// What it writes next says that it has pledged no more; what it wrote before says so, too, but is of before that.
#[test]
fn a_pledge_stands_though_the_one_before_is_withdrawn_only_now() {
    let mut b = follower();
    stands(&mut b);
    asks(&mut b, true);
    let withdrawal = b.write();
    asks(&mut b, false);
    let close = b.order();
    b.answer(&withdrawal);
    b.done(&close);
    let _pledge = b.write();
    b.news([beat(2, 230)]);
    assert_eq!((b.role(), b.op()), ("standby", None), "the store may say that it takes no WAL");
}

/// Whatever has brought that about.
#[test]
fn who_follows_withdraws_what_the_store_says_of_it() {
    let mut b = follower();
    b.settle();
    b.news([Record::Pledge(pledge("b", 2, at(2, 200)))]);
    let withdrawal = b.write();
    assert!(matches!(&withdrawal.txn().put[..], [Record::Pledge(pledge)] if !pledge.held));
}

#[test]
fn whoever_may_replace_the_holder_asks_it_once_a_beat_is_missing() {
    let b = follower();
    let doubt = ProbeTarget { epoch: Epoch(2), holder: "a".into() };
    assert_eq!(b.node.probe_target(b.now + ms(500) - us(1)), None);
    assert_eq!(b.node.probe_target(b.now + ms(500)), Some(doubt));
    for unwatched in [follower_under(0, PATIENCE), follower_under(1, Span::ZERO)] {
        assert_eq!(unwatched.node.probe_target(unwatched.now + secs(3)), None);
    }
}

#[test]
fn who_follows_knows_for_how_long_the_holder_can_not_have_been_replaced() {
    let hears_for = |b: &Host| {
        let hears = |span: &u64| b.node.is_leader_current(b.now + ms(*span));
        ms((0..9_000).find(|span| !hears(span)).expect("it ends"))
    };
    let mut b = follower();
    assert_eq!(hears_for(&b), PATIENCE);
    b.pass(ms(900));
    asks(&mut b, true);
    assert_eq!(hears_for(&b), ms(500));
    b.pass(ms(500));
    asks(&mut b, true);
    assert_eq!(hears_for(&b), ms(0), "it may have been replaced meanwhile");
    assert_eq!(hears_for(&follower_under(0, PATIENCE)), secs(5), "where no commit waits");
}

/// A primary whose beats are watched, where so many of these members acknowledge each commit.
fn watched(acks: usize) -> Host {
    let mut a = Host::primary_with(Config { suspect_after: PATIENCE, ..config("a") });
    let members = if acks > 0 { ["b", "c", "d"].map(Name::from).into() } else { BTreeSet::new() };
    let mut there = writable(at(2, 200), &[("b", 200), ("c", 200), ("e", 200)]);
    if let Instance::Primary { acks: wanted, .. } = &mut there {
        *wanted = SyncStandbys { members, needed: acks };
    }
    a.sees(there);
    let mut rule = rule(a.store.epoch().0, "a", &["b", "c"]);
    rule.quorum.acks = acks;
    a.news([Record::Rule(rule)]);
    a.ordered = None;
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.answer(&beat);
    a
}

/// Until when it is called the primary, counted from its last beat.
fn leads_for(a: &Host) -> Span {
    let leads = |span: &u64| a.node.is_primary(a.now + ms(*span));
    ms((0..6_000).find(|span| !leads(span)).expect("its authority ends"))
}

#[test]
fn a_holder_that_may_be_replaced_early_is_not_called_the_primary_for_longer() {
    assert_eq!(leads_for(&watched(0)), ms(4_990));
    assert_eq!(leads_for(&watched(1)), ms(998));
}

#[test]
fn unless_enough_of_those_have_promised_not_to_replace_it_who_would_have_to() {
    let mut a = watched(1);
    let sent = a.now;
    assert_eq!(a.node.failsafe_request(sent + ms(625) - us(1)), None);
    let plea = a.node.failsafe_request(sent + ms(625)).expect("a beat is missing");
    assert_eq!(plea.members, ["b", "c"].map(Name::from));
    assert_eq!(a.node.probe_target(sent + ms(625)), None, "it has the lease itself");
    a.now = sent + ms(900);
    let (member, epoch, asked) = ("c".into(), Epoch(2), sent + ms(800));
    a.input(Input::Promised(FailsafeGrant { member, epoch, asked }));
    let until = sent + ms(4_990);
    assert!(a.node.is_primary(until - us(1)) && !a.node.is_primary(until), "where failsafe_mode is off");
}

#[test]
fn its_beats_are_quick_enough_that_one_may_be_missing() {
    for (acks, pause) in [(0, ms(1_250)), (1, ms(500))] {
        let mut a = watched(acks);
        let sent = a.now;
        a.wake_for(Timer::Beat);
        assert_eq!(a.now.since(sent), pause, "{acks}");
    }
}

/// It begins as if it had promised just before. Where nobody can lead without its pledge, the holder leads until that is over.
#[test]
fn who_is_bound_knows_that_the_holder_is_not_replaced_if_that_takes_its_pledge() {
    for (acks, pledged, certain) in [(1, false, true), (2, false, false), (1, true, false)] {
        let mut store = reign_of_a(2);
        let mut rule = rule(2, "a", &["b", "c"]);
        rule.quorum.acks = acks;
        let reign = LeaseRecord { suspect_after: PATIENCE, ..reign(2, "a") };
        let pledge = pledged.then(|| Record::Pledge(pledge("b", 2, at(2, 200))));
        write(&mut store, [Record::Rule(rule), Record::Reign(reign)].into_iter().chain(pledge));
        let config = Config { acks, ..config("b") };
        let b = Host::looked(config, saved("b", &[1, 2]), store, stopped(at(2, 200)));
        assert_eq!(b.node.is_leader_current(b.now + secs(3)), certain, "{acks} {pledged}");
    }
}
