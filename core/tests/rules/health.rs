//! When a primary that does nothing any more is given up.

use crate::durability::{acks, found, one, ruled, streamed};
use crate::host::*;
use primacy_core::instance::{Failure, Foreign, Instance, Observation, Op, OperationResult};
use primacy_core::quorum::SyncStandbys;
use primacy_core::store::{Record, Released, Request};
use primacy_core::{Command, Config, Epoch, Event, Guard, Input, Span, Time, Timer};

/// How long a primary may be without a proof here.
pub const AGE: Span = secs(3);

/// A primary just proved to do its work, from which these members could take over.
pub fn primary(electable: &[&str]) -> Host {
    let mut a = Host::primary_with(Config { health_age: AGE, ..config("a") });
    a.news([Record::Rule(rule(2, "a", electable))]);
    let streams: Vec<(&str, u64)> = electable.iter().map(|name| (*name, 200)).collect();
    a.sees(writable(at(2, 200), &streams));
    a.settle();
    a.told();
    a
}

/// Keeps the lease until this moment.
pub fn beat_until(a: &mut Host, until: Time) {
    while let Some((time, why)) = a.node.deadline(a.now).filter(|(time, _)| *time < until) {
        a.wake_at(time);
        if why == Timer::Beat {
            let beat = a.beat();
            a.answer(&beat);
            a.acknowledge();
        }
    }
    a.now = until;
}

/// Nothing is heard of PostgreSQL for as long as it may be.
pub fn without_proof(mut a: Host) -> Host {
    let until = a.now + AGE;
    beat_until(&mut a, until);
    a.input(Input::Wake);
    a
}

#[test]
fn a_primary_without_a_proof_is_given_up_for_one_that_can_replace_it() {
    let mut a = primary(&["b"]);
    let proved = a.now;
    beat_until(&mut a, proved + AGE - us(1));
    a.input(Input::Wake);
    assert_eq!(a.op(), None);
    assert_eq!(a.node.deadline(a.now), Some((proved + AGE, Timer::Health)));
    a.wake_for(Timer::Health);
    assert_eq!(a.told(), [Event::PrimaryHangs { unproved: AGE }]);
    let kill = a.order();
    assert_eq!((a.role(), &kill.order.op), ("leaving", &Op::Kill));
    a.postgres = Instance::Stopped { data: data(at(2, 200)), clean: false, signal: false };
    a.failed(&kill, Failure::TimedOut);
    let release = a.beat();
    assert_eq!(release.reign().released, Some(Released { end: None, to: None }), "it didn't stop cleanly");
}

#[test]
fn each_look_that_finds_it_writable_is_a_proof() {
    let mut a = primary(&["b"]);
    let later = a.now + ms(2_100);
    beat_until(&mut a, later);
    a.sees(writable(at(2, 210), &[("b", 210)]));
    let later = later + AGE - us(1);
    beat_until(&mut a, later);
    a.input(Input::Wake);
    assert_eq!(a.role(), "primary");
    a.wake_for(Timer::Health);
    assert_eq!(a.role(), "leaving");
}

#[test]
fn an_agent_that_was_away_looks_once_more() {
    let mut a = primary(&["b"]);
    let proved = a.now;
    beat_until(&mut a, proved + ms(1_300));
    let thawed = a.fence() - secs(1) - us(1);
    assert!(thawed > proved + AGE);
    a.wake_at(thawed);
    assert_eq!(a.role(), "primary", "PostgreSQL may have worked all the time");
    let beat = a.beat();
    a.answer(&beat);
    a.acknowledge();
    beat_until(&mut a, thawed + secs(1) - us(1));
    assert_eq!(a.role(), "primary");
    a.wake_for(Timer::Health);
    assert_eq!(a.role(), "leaving", "it has not been seen to work since either");

    let mut a = primary(&["b"]);
    let proved = a.now;
    beat_until(&mut a, proved + ms(1_700));
    let (due, _) = a.node.deadline(a.now).unwrap();
    a.wake_at(due + ms(500));
    let beat = a.beat();
    a.answer(&beat);
    a.acknowledge();
    assert!(a.now > proved + secs(2), "being away would count");
    beat_until(&mut a, proved + AGE);
    a.input(Input::Wake);
    assert_eq!(a.role(), "leaving", "late, but not away");
}

#[test]
fn an_instance_that_can_not_be_looked_at_is_none() {
    let mut a = primary(&["b"]);
    a.input(Input::Instance(Observation::NOTHING));
    let look = a.order();
    assert_eq!(look.order.op, Op::Look);
    a.postgres = Instance::Unknown;
    a.done(&look);
    let a = without_proof(a);
    assert_eq!(a.op(), Some(&Op::Kill), "in place of the look");
}

#[test]
fn a_look_that_was_ordered_and_finds_it_writable_is_a_proof_as_well() {
    let mut a = primary(&["b"]);
    let later = a.now + ms(2_100);
    beat_until(&mut a, later);
    a.input(Input::Instance(Observation::NOTHING));
    let look = a.order();
    a.postgres = writable(at(2, 210), &[("b", 210)]);
    a.done(&look);
    beat_until(&mut a, later + AGE - us(1));
    a.input(Input::Wake);
    assert_eq!(a.role(), "primary");
}

#[test]
fn nobody_is_given_up_who_can_not_be_replaced() {
    let mut a = without_proof(primary(&[]));
    assert_eq!((a.role(), a.op()), ("primary", None));
    assert!(
        a.node.deadline(a.now).is_none_or(|(_, why)| why != Timer::Health),
        "there is nothing to wait for"
    );
    a.sees(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    assert_eq!(a.role(), "primary", "it was only slow");
    assert_eq!(without_proof(a).role(), "leaving");
}

#[test]
fn nor_for_one_that_has_no_room() {
    let mut a = primary(&["b"]);
    a.news([Record::Member(member("b", 0))]);
    a.settle();
    let a = without_proof(a);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn with_an_age_of_zero_nobody_is_given_up() {
    let mut a = Host::primary_of(&[("b", 200)]);
    let until = a.now + secs(60);
    beat_until(&mut a, until);
    a.input(Input::Wake);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn what_is_being_ordered_fails_by_itself_if_it_hangs() {
    let mut a = primary(&["b"]);
    a.command(Command::Shutdown);
    let checkpoint = a.order();
    assert_eq!(checkpoint.order.op, Op::Checkpoint);
    let mut a = without_proof(a);
    assert_eq!((a.role(), a.op()), ("primary", None), "a checkpoint may take its time");
    a.done(&checkpoint);
    let stop = a.order();
    assert_eq!(stop.order.op, Op::Stop, "that it is done is a proof");
}

#[test]
fn without_peer_queries_a_listed_member_counts_as_live() {
    for (enabled, role) in [(true, "primary"), (false, "leaving")] {
        let mut a = primary(&["b"]);
        a.peers.clear();
        a.node = a.node.with_peer_queries(enabled);
        assert_eq!(without_proof(a).role(), role);
    }
}

#[test]
fn crash_recovery_is_given_up_only_after_the_start_timeout_and_for_a_live_successor() {
    for (needed, live) in [(0, true), (1, true), (1, false)] {
        let config = Config { health_age: AGE, acks: needed, ..one() };
        let waits = if needed > 0 { acks(1, &["b"]) } else { SyncStandbys::default() };
        let mut a = found(config, ruled(needed, &["b"]), streamed(200, &[("b", 200)], waits));
        a.settle();
        a.peers.retain(|_, _| live);
        a.sees(stopped(at(2, 200)));
        let (start, timeout) = (a.order().order, a.now + secs(300));
        assert!(start.op == Op::StartInPlace && start.until > timeout);
        beat_until(&mut a, timeout - us(1));
        a.input(Input::Wake);
        assert_eq!(a.role(), "primary");
        a.wake_at(timeout);
        assert_eq!(a.role(), if live { "leaving" } else { "primary" });
    }
}

#[test]
fn a_primary_that_hangs_is_not_stopped_in_order() {
    let mut a = primary(&["b"]);
    a.command(Command::Shutdown);
    let checkpoint = a.order();
    let mut a = without_proof(a);
    a.postgres = Instance::Unknown;
    a.failed(&checkpoint, Failure::TimedOut);
    a.pass_pause();
    assert_eq!(a.op(), Some(&Op::Kill));

    let mut alone = without_proof(primary(&[]));
    while alone.op().is_none() {
        let (time, _) = alone.node.deadline(alone.now).expect("the fence");
        alone.wake_at(time);
    }
    assert_eq!(alone.now, alone.fence() - secs(1));
    assert_eq!(alone.op(), Some(&Op::Kill), "nor when the fence is near");
}

#[test]
fn processes_that_died_are_started_again_however_old_the_proof_is() {
    let mut a = primary(&["b"]);
    let later = a.now + AGE - us(1);
    beat_until(&mut a, later);
    a.sees(stopped(at(2, 200)));
    let start = a.order();
    assert_eq!(start.order.op, Op::StartInPlace);
    let mut a = without_proof(a);
    assert_eq!(a.role(), "primary");
    a.postgres = writable(at(2, 200), &[]);
    a.done(&start);
    let until = a.now + AGE - us(1);
    beat_until(&mut a, until);
    assert_eq!(a.role(), "primary", "that it was started is a proof");
}

#[test]
fn the_lease_lapses_while_it_is_unknown_what_still_runs() {
    let mut a = without_proof(primary(&["b"]));
    a.told();
    let kill = a.order();
    a.postgres = Instance::Unknown;
    a.failed(&kill, Failure::TimedOut);
    let next = a.node.lease().map(|lease| lease.authority).unwrap() - secs(3);
    while a.now < next {
        let Some((time, _)) = a.node.deadline(a.now).filter(|(time, _)| *time < next) else { break };
        a.wake_at(time);
        assert_eq!(a.asked, [], "no beat");
        if a.ordered.is_some() {
            let kill = a.order();
            assert_eq!(kill.order.op, Op::Kill, "again and again");
            a.failed(&kill, Failure::TimedOut);
        }
    }
    a.pass_pause();
    let kill = a.order();
    a.postgres = stopped(at(2, 200));
    a.done(&kill);
    assert!(a.beat().reign().released.is_some(), "the lease is given back as soon as it is known");
}

#[test]
fn what_can_not_be_told_of_the_data_keeps_no_lease_once_all_is_killed() {
    let mut a = without_proof(primary(&["b"]));
    let kill = a.order();
    a.postgres = Instance::Unknown;
    a.done(&kill);
    let release = a.beat();
    assert_eq!(release.reign().released, Some(Released { end: None, to: None }));
    a.answer(&release);
    assert_eq!((a.role(), a.node.lease()), ("standby", None));
}

/// Lets the store confirm every beat, and looks find what is there, until the node holds no lease any more or this moment
/// has come. The node is woken so much later than it wants.
fn live_until(a: &mut Host, until: Time, late: Span) {
    while a.node.lease().is_some() && a.now < until {
        let (time, _) = a.node.deadline(a.now).expect("the fence at least");
        a.wake_at(time + late);
        while a.asked.iter().any(|asked| matches!(&asked.request, Request::Transact(_))) {
            let beat = a.beat();
            a.answer(&beat);
            a.acknowledge();
        }
        if a.op() == Some(&Op::Look) {
            let look = a.order();
            a.done(&look);
        } else if a.op() == Some(&Op::Kill) {
            let kill = a.order();
            if a.postgres == Instance::Unknown {
                a.postgres = stopped(at(2, 200));
            }
            a.done(&kill);
        }
    }
}

#[test]
fn a_data_directory_that_became_foreign_keeps_no_lease() {
    let mut a = primary(&["b"]);
    a.sees(Instance::Foreign(Foreign::Damaged));
    let kill = a.order();
    a.done(&kill);
    let until = a.now + secs(5);
    live_until(&mut a, until, Span::ZERO);
    assert_eq!(a.node.lease(), None, "it has lapsed");
    a.settle();
    assert!(a.node.needs_operator().is_some(), "and says why");
}

#[test]
fn who_promotes_and_hears_nothing_of_it_gives_up_as_well() {
    let mut a = Host::last_leader(Config { health_age: AGE, ..config("a") });
    a.settle_until("promoting");
    a.acknowledge();
    let promote = a.order();
    assert_eq!(promote.order.op, Op::Promote);
    a.postgres = Instance::Unknown;
    a.input(Input::Performed(promote.id, OperationResult { failure: None, found: Observation::NOTHING }));
    let until = a.now + AGE + secs(2);
    live_until(&mut a, until, Span::ZERO);
    assert_eq!(a.node.lease(), None);
    assert!(a.told().iter().any(|event| matches!(event, Event::PrimaryHangs { .. })));
}

#[test]
fn being_late_again_and_again_is_no_excuse() {
    let mut a = primary(&["b"]);
    let until = a.now + AGE + secs(4);
    live_until(&mut a, until, ms(501));
    assert_eq!(a.node.lease(), None);
}

#[test]
fn a_first_reign_that_was_admitted_is_one_like_others() {
    let config = Config { health_age: AGE, ..config("a") };
    let mut a = Host::new(config, saved("a", &[1]), reign_of_a(1), writable(at(1, 100), &[("b", 100)]));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(1), until: a.now + secs(3) }));
    a.see();
    let claim = a.claim();
    a.sees(stopped(at(1, 100)));
    a.answer(&claim);
    a.acknowledge();
    assert_eq!(a.told().last(), Some(&Event::PrimaryGivenUp));
    assert_eq!(a.op(), Some(&Op::Kill));
}
