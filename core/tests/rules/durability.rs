//! Commits that wait for other members: who has to have them, and who may lead then.

use crate::host::*;
use primacy_core::event::Eligibility;
use primacy_core::instance::{Failure, Instance, Op, PersistentState};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Key, Member, QuorumRecord, Record, WalSeal};
use primacy_core::{Command, Config, DataDirId, Effect, Epoch, Event, Timer};

/// One other member has to have each commit.
pub fn one() -> Config {
    Config { acks: 1, ..config("a") }
}

pub fn acks(needed: usize, members: &[&str]) -> SyncStandbys {
    SyncStandbys { members: members.iter().map(|name| (*name).into()).collect(), needed }
}

/// The rule of `a` in epoch 2.
pub fn ruled(acks: usize, members: &[&str]) -> QuorumRecord {
    let mut rule = rule(2, "a", members);
    rule.quorum.acks = acks;
    rule
}

/// What `a` finds: these stream, this far, and commits wait for that.
pub fn streamed(end: u64, followers: &[(&str, u64)], wanted: SyncStandbys) -> Instance {
    let mut instance = writable(at(2, end), followers);
    if let Instance::Primary { acks, .. } = &mut instance {
        *acks = wanted;
    }
    instance
}

/// `a`, promoted for epoch 2 at 100, and nobody is admitted yet.
fn promoted(config: Config) -> Host {
    let mut a = Host::last_leader(config);
    a.settle();
    assert_eq!(a.role(), "promoting");
    a
}

/// `a` leads, and both others have each commit that one of them has acknowledged.
fn led() -> Host {
    let mut a = promoted(one());
    a.sees(streamed(100, &[("b", 100), ("c", 100)], SyncStandbys::block_commits()));
    a.settle();
    assert_eq!(a.role(), "primary");
    a
}

/// A new agent of `a` that finds this rule, and this PostgreSQL.
pub fn found(config: Config, rule: QuorumRecord, there: Instance) -> Host {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Rule(rule)]);
    Host::looked(config, saved("a", &[1, 2]), store, there)
}

pub fn stored(host: &Host) -> QuorumRecord {
    QuorumRecord::clone(&host.store.rule.as_ref().expect("a rule").value)
}

#[test]
fn nobody_is_admitted_before_others_have_what_the_reign_begins_with() {
    let mut a = promoted(one());
    assert_eq!(stored(&a).epoch, Epoch(1));
    a.sees(streamed(100, &[("b", 99)], SyncStandbys::block_commits()));
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.sees(streamed(100, &[("b", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    assert_eq!(stored(&a), ruled(1, &["b"]));
    assert_eq!(a.op(), Some(&Op::Require(acks(1, &["b"]))), "only now");
}

#[test]
fn who_waits_for_others_in_vain_goes_on_alone_unless_it_must_not() {
    let mut a = promoted(one());
    a.wake_at(START + secs(1) - us(1));
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((a.role(), stored(&a)), ("primary", ruled(0, &[])));
    assert_eq!(a.postgres, streamed(100, &[], SyncStandbys::default()).clone());

    let mut strict = promoted(Config { strict: true, ..one() });
    strict.wake_at(START + secs(1));
    assert_eq!(strict.op(), Some(&Op::Checkpoint), "somebody may have to be rewound to it");
    strict.settle();
    assert_eq!((strict.role(), stored(&strict).epoch), ("promoting", Epoch(1)));
}

#[test]
fn before_the_admission_nobody_is_rewound_until_those_who_can_follow_have_had_time_to() {
    let says = |a: &Host| a.store.epochs[&Epoch(2)].checkpointed;
    let checkpointed = |followers| streamed(100, followers, SyncStandbys::block_commits());
    let mut a = promoted(Config { strict: true, ..one() });
    a.sees(checkpointed(&[]));
    a.wake_at(START + secs(1) - us(1));
    a.settle();
    assert!(!says(&a), "the copies of the others may be the last with some commits");
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((a.role(), says(&a)), ("promoting", true), "nobody else comes");

    let mut a = promoted(one());
    a.sees(checkpointed(&[("b", 100)]));
    a.settle();
    assert_eq!((a.role(), says(&a)), ("primary", true), "b has all of it");
}

#[test]
fn whoever_goes_is_left_out_in_postgresql_first_and_in_the_rule_once_the_others_have_all() {
    let mut a = led();
    a.pass(secs(1));
    a.sees(streamed(120, &[("c", 110)], acks(1, &["b", "c"])));
    let require = a.order();
    assert_eq!(require.order.op, Op::Require(acks(1, &["c"])));
    assert_eq!(stored(&a), ruled(1, &["b", "c"]));
    a.done(&require);
    a.settle();
    assert_eq!(stored(&a), ruled(1, &["b", "c"]), "b alone may have had what was written up to 120");
    a.sees(streamed(130, &[("c", 120)], acks(1, &["c"])));
    a.settle();
    assert_eq!(stored(&a), ruled(1, &["c"]));
}

/// A restart ends the wait of commits that nobody else has, and clients would see them.
#[test]
fn after_a_restart_nobody_is_let_in_before_others_have_what_the_server_began_with() {
    let restarted = |config: Config, followers: &[(&str, u64)]| {
        let mut a =
            found(config, ruled(1, &["b", "c"]), streamed(120, followers, SyncStandbys::block_commits()));
        a.settle_until("primary");
        let proves = a.order();
        assert_eq!(proves.order.op, Op::Require(SyncStandbys::block_commits()));
        a.done(&proves);
        a.settle();
        a
    };
    let mut a = restarted(one(), &[("b", 119), ("c", 100)]);
    assert_eq!((a.role(), a.node.is_primary(a.now)), ("primary", false));
    a.sees(streamed(130, &[("b", 120), ("c", 100)], SyncStandbys::block_commits()));
    let opens = a.order();
    assert_eq!(opens.order.op, Op::Require(acks(1, &["b", "c"])));
    assert!(!a.node.is_primary(a.now));
    a.done(&opens);
    assert!(a.node.is_primary(a.now));

    let mut a = restarted(one(), &[("b", 119), ("c", 100)]);
    a.wake_at(START + secs(9));
    a.settle();
    assert_eq!(
        (a.node.is_primary(a.now), stored(&a)),
        (false, ruled(1, &["b", "c"])),
        "commits would wait, too"
    );

    let asynchronous = ruled(0, &["b", "c"]);
    let mut a = found(one(), asynchronous, streamed(120, &[], SyncStandbys::block_commits()));
    a.settle();
    assert!(!a.node.is_primary(a.now), "b may lead, and lack it");
    a.sees(streamed(120, &[("b", 120)], SyncStandbys::block_commits()));
    let beat = a.beat();
    assert!(beat.txn().put.contains(&Record::Rule(ruled(1, &["b", "c"]))));
    assert!(!a.node.is_primary(a.now), "c may lead until that is stored, and lack it");
    a.answer(&beat);
    a.settle();
    assert!(a.node.is_primary(a.now));

    for (strict, alone) in [(false, true), (true, false)] {
        let mut a = restarted(Config { strict, ..one() }, &[]);
        a.wake_at(START + secs(1));
        a.settle();
        assert_eq!(a.node.is_primary(a.now), alone, "nobody comes");
    }

    for rule in [ruled(1, &["b"]), ruled(0, &[])] {
        let mut a =
            found(Config { strict: true, ..one() }, rule, streamed(120, &[], SyncStandbys::block_commits()));
        a.settle();
        a.wake_at(START + secs(2));
        a.sees(streamed(120, &[("c", 119)], SyncStandbys::block_commits()));
        a.settle();
        assert!(!a.node.is_primary(a.now), "nobody else has all");
        a.sees(streamed(120, &[("c", 120)], SyncStandbys::block_commits()));
        a.settle();
        assert_eq!((a.node.is_primary(a.now), stored(&a)), (true, ruled(1, &["c"])));
    }
}

#[test]
fn clients_are_let_in_once_commits_need_nobody_any_more() {
    let off = Config { acks: 0, ..one() };
    let mut a = found(off, ruled(0, &["b", "c"]), streamed(120, &[], SyncStandbys::block_commits()));
    a.settle();
    assert!(a.node.is_primary(a.now));
}

#[test]
fn commits_wait_where_strictness_is_switched_on_and_nobody_is_there() {
    for acks in [1, 2] {
        let strict = Config { strict: true, acks, ..one() };
        let mut a = found(strict, ruled(0, &[]), streamed(100, &[], SyncStandbys::default()));
        a.settle();
        assert_eq!((a.role(), &a.postgres), ("primary", &streamed(100, &[], SyncStandbys::block_commits())));
    }
}

#[test]
fn who_was_away_when_strictness_was_switched_on_may_not_lead() {
    let strict = Config { strict: true, ..one() };
    let mut a = found(strict, ruled(0, &["b"]), streamed(100, &[], SyncStandbys::default()));
    a.settle();
    assert_eq!(stored(&a), ruled(0, &["b"]), "it may be about to come");
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((&a.postgres, stored(&a)), (&streamed(100, &[], acks(1, &["b"])), ruled(0, &[])));
    a.sees(streamed(120, &[("b", 120)], acks(1, &["b"])));
    a.settle();
    assert_eq!(stored(&a), ruled(1, &["b"]));

    let two = Config { strict: true, acks: 2, ..one() };
    for waits in [acks(2, &["c"]), SyncStandbys::block_commits()] {
        let mut a = found(two.clone(), ruled(0, &["b", "c"]), streamed(100, &[("c", 100)], waits.clone()));
        a.settle();
        a.wake_at(START + secs(1));
        a.settle();
        assert_eq!(stored(&a), ruled(0, &[]), "{waits}");
    }
}

#[test]
fn a_strict_primary_goes_on_waiting_for_who_has_gone() {
    let mut a = found(
        Config { strict: true, ..one() },
        ruled(1, &["b"]),
        streamed(100, &[("b", 100)], acks(1, &["b"])),
    );
    a.settle();
    a.sees(streamed(120, &[], acks(1, &["b"])));
    a.wake_at(START + secs(1));
    a.settle();
    assert_eq!((a.op(), stored(&a)), (None, ruled(1, &["b"])));
    assert!(a.node.is_primary(a.now), "who reads sees nothing that could be lost");
}

#[test]
fn a_member_with_another_copy_may_have_been_the_only_one_with_a_commit() {
    let mut a = led();
    a.pass(secs(1));
    let copy = DataDirId(9);
    a.news([Record::Member(Member { copy, ..member("b", 1) })]);
    assert_eq!(a.op(), Some(&Op::Require(acks(1, &["b", "c"]))), "to know from where on others have all");
    assert_eq!(stored(&a), ruled(1, &["b", "c"]));
}

#[test]
fn a_rule_counts_on_the_copies_that_members_have_when_it_is_written() {
    let mut a = promoted(one());
    a.sees(streamed(100, &[("b", 100)], SyncStandbys::block_commits()));
    let beat = a.beat();
    assert!(beat.txn().put.contains(&Record::Rule(ruled(1, &["b"]))));
    a.written([Record::Member(Member { copy: DataDirId(9), ..member("b", 1) })]);
    a.answer(&beat);
    assert_eq!(stored(&a).epoch, Epoch(1), "refused");
}

#[test]
fn commits_that_wait_are_not_shown_by_an_orderly_stop() {
    let mut a = led();
    let end = a.fence() - secs(1);
    a.wake_at(end);
    assert_eq!(a.op(), Some(&Op::Kill));
}

/// A member at the moment when the lease of `a` has lapsed, where one other had to have each commit.
fn candidate(name: &str, change: impl Fn(Config) -> Config) -> Host {
    candidate_under(ruled(1, &["b", "c"]), name, change)
}

fn candidate_under(rule: QuorumRecord, name: &str, change: impl Fn(Config) -> Config) -> Host {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Rule(rule)]);
    let config = change(Config { acks: 1, ..config(name) });
    let mut host = Host::new(config, saved(name, &[1, 2]), store, stopped(at(2, 200)));
    host.begin();
    host.wake_at(START + secs(5));
    let read = host.read();
    host.answer(&read);
    assert_eq!(host.role(), "candidate");
    host
}

/// The same, when its pledge is in the store.
fn pledged(name: &str, change: impl Fn(Config) -> Config) -> Host {
    pledge_of(candidate(name, change))
}

fn pledge_of(mut host: Host) -> Host {
    let close = host.order();
    assert_eq!((close.order.op.clone(), close.order.saved.pledged), (Op::CloseSources, Epoch(2)));
    host.done(&close);
    let write = host.write();
    host.told();
    host.answer(&write);
    host
}

#[test]
fn nobody_stands_before_enough_members_have_pledged() {
    let mut b = pledged("b", |config| config);
    b.wake_at(START + secs(60));
    assert!(b.asked.is_empty());
    b.news([Record::Pledge(pledge("c", 2, at(2, 190)))]);
    let claim = b.claim();
    for name in ["b", "c"] {
        let key = Key::Pledge(name.into());
        assert!(claim.txn().compare.contains(&(key.clone(), b.store.revision(&key))));
    }
    assert!(matches!(
        b.told()[..],
        [Event::LacksPledges { have: 1, needed: 2 }, Event::Stands { right: Eligibility::Pledged, .. }]
    ));
    // It was withdrawn before the claim arrived.
    b.written([Record::Pledge(WalSeal { held: false, ..pledge("c", 2, at(2, 190)) })]);
    b.answer(&claim);
    assert_eq!((b.role(), b.store.epoch()), ("candidate", Epoch(2)));
}

#[test]
fn a_better_one_goes_first_and_who_is_worse_may_not_stand_by_its_pledge() {
    let mut b = pledged("b", |config| config);
    b.news([Record::Pledge(pledge("c", 2, at(2, 210)))]);
    b.wake_at(START + secs(60));
    assert!(b.asked.is_empty());
}

#[test]
fn who_has_enough_pledges_says_nothing_of_a_lack() {
    let mut b = candidate("b", |config| config);
    b.news([Record::Pledge(pledge("c", 2, at(2, 190)))]);
    let mut b = pledge_of(b);
    b.claim();
    assert!(matches!(b.told()[..], [Event::Stands { right: Eligibility::Pledged, .. }]));
}

#[test]
fn who_could_stand_gives_a_better_one_time_to_do_so_first() {
    let mut b = candidate_under(ruled(2, &["b", "c", "d"]), "b", |config| config);
    b.news([("c", 210), ("d", 190)].map(|(name, lsn)| Record::Pledge(pledge(name, 2, at(2, lsn)))));
    let mut b = pledge_of(b);
    assert!(b.asked.is_empty());
    b.wake_for(Timer::Election);
    assert_eq!(b.now, START + secs(6));
    b.claim();
}

#[test]
fn where_commits_wait_for_nobody_a_candidate_waits_for_positions_only() {
    let b = pledge_of(candidate_under(ruled(0, &["b", "c"]), "b", |config| config));
    assert!(matches!(b.node.deadline(b.now), Some((_, Timer::Election))));
}

#[test]
fn a_rule_that_promises_nothing_is_written_whatever_copies_its_members_have() {
    let mut a = Host::primary();
    a.news([Record::Member(Member { copy: DataDirId(9), ..member("b", 1) })]);
    a.sees(writable(at(2, 200), &[("b", 200)]));
    let beat = a.beat();
    assert!(beat.txn().put.iter().any(|record| matches!(record, Record::Rule(_))));
    assert!(beat.txn().compare.iter().all(|(key, _)| !matches!(key, Key::Member(_))));
}

/// `b` without room or without the right to lead, when it and `c` have pledged.
fn unfit(change: impl Fn(Config) -> Config, full: bool) -> Host {
    let mut b = candidate("b", change);
    b.full = full;
    let close = b.order();
    b.done(&close);
    let write = b.write();
    b.answer(&write);
    b.news([Record::Pledge(pledge("c", 2, at(2, 190)))]);
    b
}

#[test]
fn who_has_no_room_pledges_and_stands_only_if_nobody_else_does() {
    let mut b = unfit(|config| config, true);
    assert!(b.asked.is_empty());
    b.wake_for(Timer::Again);
    assert_eq!(b.now, START + secs(9));
    b.claim();
}

#[test]
fn who_must_not_lead_pledges_all_the_same() {
    let mut b = unfit(|config| Config { priority: 0, ..config }, false);
    b.wake_at(START + secs(60));
    assert!(b.asked.is_empty());
}

#[test]
fn a_pledge_from_before_the_rule_does_not_count_under_it() {
    let mut b = pledged("b", |config| config);
    b.written([Record::Pledge(pledge("c", 2, at(2, 190)))]);
    let rule = QuorumRecord::clone(&b.store.rule.as_ref().unwrap().value);
    b.news([Record::Rule(rule)]);
    assert!(matches!(b.write().txn().put[..], [Record::Pledge(_)]), "its own, once more");
}

/// It may acknowledge commits again, and the word of the one before speaks only for what that one had.
#[test]
fn the_word_of_a_copy_says_nothing_of_the_next_one() {
    let mut b = pledged("b", |config| config);
    b.news([Record::Member(Member { copy: DataDirId(9), ..member("c", 1) })]);
    b.news([Record::Pledge(pledge("c", 2, at(2, 190)))]);
    b.wake_at(START + secs(9));
    assert_eq!((b.role(), b.asked.len()), ("candidate", 0));
}

#[test]
fn a_leader_that_waits_for_standbys_can_be_stopped() {
    let mut a = promoted(Config { strict: true, ..one() });
    a.command(Command::Shutdown);
    a.settle();
    assert_eq!(a.role(), "stopped");
}

#[test]
fn a_new_agent_lists_everybody_it_finds_and_never_nobody() {
    for (needed, members) in [(2, &["b", "c"][..]), (1, &["b"][..])] {
        let mut a = found(
            one(),
            ruled(needed, members),
            streamed(200, &[("b", 200), ("c", 200)], acks(needed, members)),
        );
        until(&mut a, |a| {
            assert!(!stored(a).quorum.members.is_empty());
            stored(a) == ruled(1, &["b", "c"])
        });
    }
}

/// Does all that is asked for, and lets time pass where nothing is, until it has come to this.
pub fn until(a: &mut Host, done: impl Fn(&Host) -> bool) {
    for _ in 0..300 {
        a.acknowledge();
        if done(a) {
            return;
        }
        if !a.asked.is_empty() {
            let asked = a.asked.remove(0);
            a.answer(&asked);
        } else if a.ordered.is_some() {
            let order = a.order();
            a.done(&order);
        } else {
            a.wake_at(a.now + ms(20));
        }
    }
    panic!("it doesn't come to it: {:?}", a.told());
}

#[test]
fn a_mode_that_was_switched_on_or_off_comes_into_force_under_a_primary() {
    let there = |needed, members| streamed(200, &[("b", 200), ("c", 150)], acks(needed, members));
    let both = &["b", "c"][..];
    let mut on = found(one(), ruled(0, both), there(0, &[]));
    until(&mut on, |a| stored(a) == ruled(1, both));

    let mut off = found(config("a"), ruled(0, both), there(1, both));
    until(&mut off, |a| a.postgres == there(0, &[]));

    let mut promised = found(config("a"), ruled(1, both), there(0, &[]));
    until(&mut promised, |a| stored(a).quorum.acks == 0);
    assert_eq!(stored(&promised), ruled(0, &["b"]), "c may lack what b has acknowledged");
}

#[test]
fn the_asynchronous_rule_is_withdrawn_before_the_first_synchronous_commit() {
    let mut a =
        found(one(), ruled(0, &["b", "c"]), streamed(100, &[("b", 100), ("c", 50)], SyncStandbys::default()));
    a.settle_until("primary");
    let proof = a.order();
    a.done(&proof);
    assert_eq!(stored(&a), ruled(0, &["b", "c"]));
    assert!(
        !matches!(a.op(), Some(Op::Require(_))),
        "c could be elected without commits that b acknowledges"
    );
    a.settle();
    assert_eq!(stored(&a), ruled(1, &["b", "c"]));
}

#[test]
fn a_standby_that_lacks_synchronous_commits_is_not_listed_in_asynchronous_mode() {
    // In the second case the agent has restarted half-way through the change.
    for (rule, in_force) in
        [(ruled(1, &["b", "c"]), acks(1, &["b", "c"])), (ruled(0, &[]), SyncStandbys::default())]
    {
        let mut a = found(config("a"), rule, streamed(150, &[("b", 150), ("c", 120)], in_force));
        a.settle();
        assert_eq!(stored(&a), ruled(0, &["b"]));
        a.sees(streamed(190, &[("b", 190), ("c", 150)], SyncStandbys::default()));
        a.settle();
        assert_eq!(stored(&a), ruled(0, &["b", "c"]));
    }
}

#[test]
fn who_was_listed_is_given_time_to_come_back() {
    let (both, one_there) = (["b", "c"], [("b", 200)]);
    let mut a = found(one(), ruled(1, &both), streamed(200, &one_there, acks(1, &both)));
    until(&mut a, |a| a.postgres == streamed(200, &one_there, acks(1, &["b"])));
    assert!(a.now >= START + secs(1));
}

/// Its beats were missing for so long that they may have stood, and closed their sources.
#[test]
fn so_is_who_took_the_holder_for_silent() {
    let there = |followers: &[_]| streamed(200, followers, acks(1, &["b", "c"]));
    for (late, given) in [(ms(900), false), (secs(1), true)] {
        let config = Config { suspect_after: secs(1), ..one() };
        let mut a = found(config, ruled(1, &["b", "c"]), there(&[("b", 200), ("c", 200)]));
        until(&mut a, |a| a.now >= START + secs(2) && a.asked.is_empty());
        let beaten = a.authority() - ms(4_990);
        a.now = beaten + late;
        a.sees(there(&[]));
        let beat = a.beat();
        a.answer(&beat);
        let back = a.now;
        until(&mut a, |a| a.ordered.is_some() || stored(a) != ruled(1, &["b", "c"]));
        assert_eq!(a.now >= back + secs(1), given);
    }
}

#[test]
fn commits_wait_for_nobody_who_must_not_lead() {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Member(member("c", 0))]);
    let there = streamed(200, &[("b", 200), ("c", 200)], acks(0, &[]));
    let mut a = Host::looked(one(), saved("a", &[1, 2]), store, there);
    until(&mut a, |a| stored(a).quorum.acks > 0);
    assert_eq!(stored(&a), ruled(1, &["b"]));
}

#[test]
fn who_leads_without_the_mode_after_one_with_it_lists_nobody_who_may_lack_commits() {
    let mut store = reign_of_a(1);
    let mut rule = ruled(1, &["b", "c"]);
    rule.epoch = Epoch(1);
    write(&mut store, [Record::Rule(rule)]);
    let strict = Config { strict: true, ..config("a") };
    let mut a = Host::new(strict, saved("a", &[1]), store, stopped(at(1, 100)));
    a.begin();
    a.sees(streamed(100, &[("b", 50)], SyncStandbys::default()));
    a.settle();
    assert_eq!((a.role(), stored(&a).quorum.acks), ("promoting", 1));
    a.wake_at(START + secs(1));
    a.settle_until("primary");
    assert_eq!(
        (stored(&a), &a.postgres),
        (ruled(0, &[]), &streamed(100, &[("b", 50)], SyncStandbys::default()))
    );
}

#[test]
fn a_server_that_was_started_otherwise_acknowledges_nothing_before_somebody_is_admitted() {
    for open in [acks(0, &[]), acks(1, &["b"])] {
        let mut a = promoted(one());
        a.sees(streamed(100, &[("b", 100)], open));
        assert_eq!(a.op(), Some(&Op::Require(SyncStandbys::block_commits())));
    }
}

#[test]
fn a_new_agent_that_finds_nobody_admitted_begins_with_a_proof() {
    let mut a =
        found(one(), rule(1, "a", &["b", "c"]), streamed(200, &[("b", 200)], SyncStandbys::block_commits()));
    until(&mut a, |a| a.op() == Some(&Op::Require(SyncStandbys::block_commits())));
    assert_eq!((a.role(), stored(&a).epoch), ("promoting", Epoch(1)));
    assert!(a.now < START + secs(1));
}

#[test]
fn what_commits_wait_for_stays_while_another_rule_may_still_be_written() {
    let mut a = led();
    a.pass(secs(1));
    a.sees(streamed(120, &[("c", 120)], acks(1, &["b", "c"])));
    let require = a.order();
    a.done(&require);
    a.sees(streamed(130, &[("c", 130)], acks(1, &["c"])));
    let beat = a.beat();
    assert!(beat.txn().put.contains(&Record::Rule(ruled(1, &["c"]))));
    a.sees(streamed(140, &[("b", 140), ("c", 140)], acks(1, &["c"])));
    assert_eq!(a.op(), None);
    a.unknown(&beat);
    assert_eq!(a.op(), None, "it may have been applied");
    until(&mut a, |a| stored(a) == ruled(1, &["b", "c"]));
}

#[test]
fn a_switchover_to_who_has_come_back_just_now_waits_until_it_is_listed() {
    let mut a = promoted(one());
    a.wake_at(START + secs(1));
    a.settle_until("primary");
    a.pass(secs(1));
    a.sees(streamed(120, &[("b", 120)], SyncStandbys::default()));
    a.switchover(Some("b"));
    let Some(Op::Require(wanted)) = a.op().cloned() else { panic!("{:?}", a.op()) };
    let require = a.order();
    a.postgres = streamed(120, &[("b", 120)], wanted);
    a.done(&require);
    a.settle();
    assert!(a.told().iter().any(|event| matches!(event, Event::HandsOver { .. })));
}

#[test]
fn who_is_to_hand_over_changes_nothing_first() {
    let mut a = found(one(), ruled(1, &["b", "c"]), streamed(200, &[("b", 200)], acks(1, &["b", "c"])));
    a.settle();
    a.switchover(Some("b"));
    let wish = a.asked.remove(0);
    // By now c is given up, too.
    a.pass(secs(2));
    let effects = a.answer(&wish);
    let orders = effects.iter().filter_map(|effect| match effect {
        Effect::Postgres(_, order) => Some(&order.op),
        _ => None,
    });
    assert!(orders.eq([&Op::Checkpoint]), "{effects:?}");
}

#[test]
fn a_setting_that_can_not_be_proved_keeps_nobody_from_stopping() {
    let mut a = led();
    a.pass(secs(1));
    a.sees(streamed(120, &[("c", 110)], acks(1, &["b", "c"])));
    assert!(matches!(a.op(), Some(Op::Require(_))));
    a.command(Command::Shutdown);
    assert_eq!(a.op(), Some(&Op::Checkpoint));
}

#[test]
fn nor_from_opening_the_archive() {
    let mut a = promoted(one());
    a.sees(streamed(100, &[("b", 100)], SyncStandbys::block_commits()));
    a.settle_until("primary");
    for _ in 0..3 {
        let require = a.order();
        a.failed(&require, Failure::TimedOut);
        a.pass_pause();
    }
    assert_eq!(a.op(), Some(&Op::Settle), "in the pause that grows");
}

#[test]
fn after_an_order_that_failed_what_was_in_force_is_made_sure_of_first() {
    let mut a = led();
    a.pass(secs(1));
    a.sees(streamed(120, &[("c", 110)], acks(1, &["b", "c"])));
    let require = a.order();
    assert_eq!(require.order.op, Op::Require(acks(1, &["c"])));
    a.failed(&require, Failure::TimedOut);
    a.pass_pause();
    assert_eq!(
        a.op(),
        Some(&Op::Require(acks(1, &["b", "c"]))),
        "or three settings could be in force at once"
    );
    a.settle();
    assert_eq!(a.postgres, streamed(120, &[("c", 110)], acks(1, &["c"])));
}

#[test]
fn where_two_are_wanted_one_does_only_if_no_other_comes() {
    let mut a = promoted(Config { acks: 2, ..one() });
    a.sees(streamed(100, &[("b", 100)], SyncStandbys::block_commits()));
    a.settle();
    assert_eq!(a.role(), "promoting");
    a.wake_at(START + secs(1));
    a.settle_until("primary");
    assert_eq!(stored(&a), ruled(1, &["b"]));
}

#[test]
fn who_followed_a_leader_that_was_never_admitted_has_all_and_needs_no_pledge() {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Rule(QuorumRecord { epoch: Epoch(1), ..ruled(1, &["c"]) })]);
    let mut b = Host::new(Config { acks: 1, ..config("b") }, saved("b", &[1, 2]), store, stopped(at(2, 200)));
    b.begin();
    b.wake_at(START + secs(5));
    let read = b.read();
    b.answer(&read);
    assert_eq!(b.claim().reign().epoch, Epoch(3));
    assert!(b.told().iter().any(|event| matches!(event, Event::Stands { right: Eligibility::Complete, .. })));
}

#[test]
fn what_a_candidate_received_before_its_sources_were_closed_may_be_all_there_is() {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Rule(QuorumRecord { epoch: Epoch(1), ..ruled(1, &["b", "c"]) })]);
    let mut b = Host::new(Config { acks: 1, ..config("b") }, saved("b", &[1, 2]), store, stopped(at(1, 100)));
    b.begin();
    b.wake_at(START + secs(5));
    let read = b.read();
    b.answer(&read);
    assert_eq!(b.role(), "candidate");
    let close = b.order();
    b.postgres = in_recovery(at(2, 200));
    b.done(&close);
    assert_eq!(b.claim().reign().epoch, Epoch(3), "without any pledge");
}

#[test]
fn a_pledge_that_may_still_arrive_is_withdrawn_before_wal_is_taken() {
    let saved = PersistentState { pledged: Epoch(2), ..saved("b", &[1, 2]) };
    let mut b = Host::looked(config("b"), saved, reign_of_a(2), in_recovery(at(2, 150)));
    assert_eq!(b.op(), None);
    let withdrawal = b.write();
    assert!(matches!(
        &withdrawal.txn().put[..],
        [Record::Pledge(WalSeal { held: false, epoch: Epoch(2), .. })]
    ));
    let reign = (Key::Reign, b.store.revision(&Key::Reign));
    assert!(withdrawal.txn().compare.contains(&reign), "after a takeover it would come too late");
    b.unknown(&withdrawal);
    b.pass_pause();
    let read = b.read();
    b.answer(&read);
    assert_eq!(b.op(), None, "it may or may not have been applied");
    let again = b.write();
    b.answer(&again);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
    assert_eq!(b.order().order.saved.pledged, Epoch(0));
}

#[test]
fn a_copy_is_made_known_before_it_streams() {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Member(Member { copy: DataDirId(9), ..member("b", 1) })]);
    let mut b = Host::looked(config("b"), saved("b", &[1, 2]), store, in_recovery(at(2, 150)));
    assert_eq!(b.op(), None);
    let member = b.write();
    b.answer(&member);
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
}

#[test]
fn a_new_agent_finds_out_anew_what_is_in_force() {
    let mut a = Host::looked(
        one(),
        saved("a", &[1, 2]),
        reign_of_a(2),
        streamed(200, &[("b", 200)], acks(1, &["b"])),
    );
    a.settle_until("primary");
    assert_eq!(a.node.deadline(a.now).map(|(_, why)| why == Timer::Election), Some(false));
    assert!(matches!(a.op(), Some(Op::Require(_))));
}
