//! A restart of PostgreSQL because a person wants one.

use crate::durability::{acks, found, one, ruled, streamed};
use crate::host::*;
use crate::pause::endless_store;
use primacy_core::effect::Reply;
use primacy_core::instance::{Failure, Instance, Op};
use primacy_core::pause::NEVER;
use primacy_core::store::{EpochRecord, Record, Refusal, Switchover};
use primacy_core::{Command, Config, Epoch, Event, Guard, Input, MachineId, Name, Nonce, Timer};

fn asked(mut host: Host) -> Host {
    host.command(Command::Restart);
    host
}

/// The answer, after everything else was done in the ordinary way.
fn answer(host: &mut Host) -> Reply {
    host.settle();
    let mut replies = host.replies();
    assert_eq!(replies.len(), 1, "{replies:?}");
    replies.remove(0).1
}

/// Does what is ordered, which has to be this.
fn does(host: &mut Host, op: &Op) {
    let ordered = host.order();
    assert_eq!(&ordered.order.op, op);
    host.done(&ordered);
}

fn paused(mut host: Host) -> Host {
    host.command(Command::Pause(true));
    host.settle();
    host.told();
    host
}

#[test]
fn a_standby_is_stopped_and_follows_again() {
    let mut b = asked(Host::standby());
    assert_eq!(b.told(), [Event::Restarts]);
    for op in [Op::Stop, Op::StartStandby] {
        assert!(b.node.is_restarting());
        does(&mut b, &op);
    }
    assert!(!b.node.is_restarting());
    assert_eq!(b.op(), Some(&Op::Follow("a".into())));
    assert_eq!(answer(&mut b), Reply::Restarted);
    assert_eq!((b.op(), b.role()), (None, "standby"), "once");
}

#[test]
fn a_primary_keeps_its_lease_and_its_timeline_however_often_it_is_restarted() {
    let mut a = Host::primary();
    for _ in 0..5 {
        a.command(Command::Restart);
        for op in [Op::Checkpoint, Op::Stop, Op::StartInPlace] {
            assert_eq!(a.role(), "primary");
            does(&mut a, &op);
        }
        assert_eq!(answer(&mut a), Reply::Restarted);
        assert_eq!(a.told(), [Event::Restarts], "it isn't taken for a crash");
    }
    assert_eq!(a.node.lease().map(|lease| lease.epoch), Some(Epoch(2)));
}

#[test]
fn a_checkpoint_that_fails_keeps_nobody_from_a_restart() {
    let mut a = asked(Host::primary());
    let checkpoint = a.order();
    a.failed(&checkpoint, Failure::TimedOut);
    a.pass_pause();
    assert_eq!(a.op(), Some(&Op::Stop));
    // A switchover waits until it is over.
    a.news([Record::Switchover(Switchover { epoch: Epoch(2), to: None, refused: None })]);
    assert_eq!(a.op(), Some(&Op::Stop));
    assert_eq!(answer(&mut a), Reply::Restarted);
}

#[test]
fn after_a_start_that_failed_it_goes_on_as_after_a_crash() {
    let mut a = asked(Host::primary());
    does(&mut a, &Op::Checkpoint);
    does(&mut a, &Op::Stop);
    let start = a.order();
    a.failed(&start, Failure::TooLate);
    assert_eq!(a.replies(), [], "it has to be armed anew first");
    a.pass_pause();
    let start = a.order();
    a.failed(&start, Failure::Other("no such setting".into()));
    assert_eq!(a.replies()[0].1, Reply::NotStarted(Failure::Other("no such setting".into())));
    a.told();
    a.pass_pause();
    assert_eq!(a.told(), [Event::PrimaryDied { restart: 1 }]);
    assert_eq!(a.op(), Some(&Op::StartInPlace));
}

#[test]
fn in_a_pause_a_primary_has_a_fence_while_it_is_down() {
    let mut a = asked(paused(Host::primary()));
    does(&mut a, &Op::Checkpoint);
    assert_eq!(a.op(), None);
    a.acknowledge();
    let beat = a.beat();
    assert_eq!((beat.reign().ttl, a.op()), (secs(5), None), "it lapses again");
    a.answer(&beat);
    assert!(a.fence() < NEVER);
    assert_eq!(a.told(), [Event::Restarts, Event::FencedAgain]);
    for op in [Op::Stop, Op::StartInPlace] {
        does(&mut a, &op);
    }
    assert_eq!(answer(&mut a), Reply::Restarted);
    assert_eq!((a.told(), a.authority()), (vec![Event::LetGoOfFence], NEVER));
}

#[test]
fn in_a_pause_a_store_that_goes_during_the_checkpoint_ends_nothing() {
    let mut a = asked(paused(Host::primary()));
    let checkpoint = a.order();
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.unknown(&beat);
    a.done(&checkpoint);
    assert_eq!(a.replies()[0].1, Reply::NoStore);
    assert_eq!((a.op(), a.authority()), (None, NEVER));
}

#[test]
fn in_a_pause_an_agent_that_ends_meanwhile_leaves_its_primary() {
    let mut a = asked(paused(Host::primary()));
    let checkpoint = a.order();
    a.command(Command::Shutdown);
    assert_eq!(a.replies()[0].1, Reply::Unknown);
    a.done(&checkpoint);
    a.settle();
    assert!(a.exited && a.postgres.is_running());
}

#[test]
fn a_pause_that_begins_while_it_is_down_does_not_keep_it_down() {
    let mut a = asked(Host::primary());
    does(&mut a, &Op::Checkpoint);
    does(&mut a, &Op::Stop);
    let start = a.order();
    a.failed(&start, Failure::TooLate);
    a.command(Command::Pause(true));
    a.pass_pause();
    assert_eq!(answer(&mut a), Reply::Restarted);
}

#[test]
fn in_a_pause_a_standby_is_not_elected_for_being_restarted() {
    let mut b = paused(Host::standby());
    b.wake_at(b.now + secs(60));
    b.settle();
    assert_eq!(b.role(), "standby", "the holder is gone, and people know");
    for _ in 0..2 {
        b.command(Command::Restart);
        assert_eq!(b.op(), Some(&Op::Stop));
        assert_eq!(answer(&mut b), Reply::Restarted);
        b.input(Input::Wake);
        b.settle();
        assert_eq!(b.role(), "standby");
    }
}

#[test]
fn commits_that_wait_for_others_do_not_make_a_restart_a_failover() {
    let config = Config { health_age: secs(3), acks: 1, ..one() };
    let mut a = found(config, ruled(1, &["b"]), streamed(200, &[("b", 200)], acks(1, &["b"])));
    a.settle();
    a.command(Command::Restart);
    for op in [Op::Checkpoint, Op::Stop] {
        does(&mut a, &op);
    }
    let long = a.now + secs(10);
    while a.now < long {
        a.wake_for(Timer::Beat);
        let beat = a.beat();
        a.answer(&beat);
        a.acknowledge();
    }
    assert_eq!((a.role(), a.op()), ("primary", Some(&Op::StartInPlace)));
}

#[test]
fn in_a_pause_without_the_store_a_primary_is_left_alone() {
    let mut a = paused(Host::primary());
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.unknown(&beat);
    a.command(Command::Restart);
    assert_eq!(a.replies()[0].1, Reply::NoStore);
    assert_eq!((a.op(), a.authority()), (None, NEVER));
}

#[test]
fn one_that_cannot_begin_in_time_does_not_begin_later() {
    let mut store = reign_of_a(3);
    write(
        &mut store,
        [Record::Epoch(EpochRecord { checkpointed: false, ..epoch_record(3, "a", Some(at(2, 200))) })],
    );
    let mut b = asked(Host::looked(config("b"), saved("b", &[1, 2]), store, stopped(at(2, 300))));
    assert_eq!(b.op(), None, "it has to be rewound first, and can't be yet");
    for _ in 0..20 {
        assert_eq!(b.replies(), []);
        b.news([beat(3, 300)]);
        b.pass(secs(1));
    }
    b.wake_at(b.now);
    assert_eq!(b.replies()[0].1, Reply::Unknown);
}

#[test]
fn what_is_down_in_a_pause_is_started_and_stays_down_if_that_fails() {
    for mut host in [paused(Host::primary()), paused(Host::standby())] {
        let (down, leads) = (stopped(host.postgres.data().expect("data").position), host.role() == "primary");
        host.sees(down);
        host.settle();
        assert_eq!(host.op(), None);
        host.command(Command::Restart);
        let start = if leads { Op::StartInPlace } else { Op::StartStandby };
        while host.op().is_none() {
            host.acknowledge();
            let asked = host.asked.remove(0);
            host.answer(&asked);
        }
        let failing = host.order();
        assert_eq!(failing.order.op, start);
        host.failed(&failing, Failure::TimedOut);
        host.pass_pause();
        assert_eq!(answer(&mut host), Reply::NotStarted(Failure::TimedOut));
        assert!(!host.postgres.is_running(), "nobody tries it again by itself");
        host.command(Command::Restart);
        assert_eq!(answer(&mut host), Reply::Restarted);
        assert!(host.postgres.is_running());
    }
}

#[test]
fn one_that_cannot_begin_is_forgotten() {
    let mut b = Host::standby();
    b.sees(stopped(at(2, 200)));
    let start = b.order();
    b.command(Command::Restart);
    assert_eq!(b.replies()[0].1, Reply::Busy, "it is about to be started");
    b.done(&start);
    b.settle();
    b.command(Command::Restart);
    b.command(Command::Restart);
    assert_eq!(b.replies()[0].1, Reply::Busy, "one at a time");
    b.command(Command::Shutdown);
    assert_eq!(answer(&mut b), Reply::Unknown);
}

#[test]
fn one_that_has_begun_may_take_long() {
    let mut a = asked(Host::primary());
    let awaits = |a: &mut Host| {
        let long = a.now + secs(30);
        while a.now < long {
            a.wake_for(Timer::Beat);
            let beat = a.beat();
            a.answer(&beat);
            a.acknowledge();
        }
        assert!(a.node.is_restarting());
    };
    awaits(&mut a);
    does(&mut a, &Op::Checkpoint);
    does(&mut a, &Op::Stop);
    let start = a.order();
    awaits(&mut a);
    a.failed(&start, Failure::TooLate);
    a.pass_pause();
    assert_eq!(answer(&mut a), Reply::Restarted);
}

#[test]
fn in_a_pause_a_switchover_that_comes_first_is_carried_out_to_its_end() {
    let mut a = Host::primary_of(&[("b", 200)]);
    a.command(Command::Pause(true));
    a.settle();
    a.command(Command::Restart);
    a.news([Record::Switchover(Switchover { epoch: Epoch(2), to: Some("b".into()), refused: None })]);
    assert_eq!(answer(&mut a), Reply::Unknown);
    a.news([Record::Reign(reign(3, "b")), Record::Epoch(epoch_record(3, "b", Some(at(2, 200))))]);
    a.settle();
    assert!(matches!(a.postgres, Instance::Standby { .. }), "{:?}", a.postgres);
}

#[test]
fn who_has_something_else_to_do_refuses() {
    let refuses = |mut host: Host| {
        host.replies();
        host.command(Command::Restart);
        (host.replies().remove(0).1, host.op().cloned())
    };
    let wish = |to: &str| Switchover { epoch: Epoch(2), to: Some(Name::from(to)), refused: None };
    let mut a = Host::primary_of(&[("b", 200)]);
    a.news([Record::Switchover(wish("b"))]);
    assert_eq!(refuses(a), (Reply::Busy, Some(Op::Checkpoint)), "it hands over");
    assert_eq!(refuses(Host::elected()).0, Reply::Busy);
    let mut frozen = Host::standby();
    frozen.sees(Instance::Foreign(primacy_core::instance::Foreign::Damaged));
    assert_eq!(refuses(frozen).0, Reply::Refused(Refusal::NotEligible));
    let mut b = Host::standby();
    b.switchover(None);
    assert_eq!(refuses(b).0, Reply::Busy, "it awaits an answer");
}

#[test]
fn a_primary_whose_host_was_started_again_in_a_pause_leads_again() {
    let config = Config { paused: true, machine: MachineId(9), ..config("a") };
    let mut a = Host::new(config, saved("a", &[1, 2]), endless_store(), stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.see();
    assert_eq!(a.op(), None);
    a.command(Command::Restart);
    assert_eq!(answer(&mut a), Reply::Restarted);
    a.wake_for(Timer::Election);
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn in_a_pause_an_agent_that_has_ended_postgresql_starts_it_before_it_goes() {
    for mut host in [paused(Host::primary()), paused(Host::standby())] {
        host.command(Command::Restart);
        while host.op() != Some(&Op::Stop) {
            if host.op().is_some() {
                does(&mut host, &Op::Checkpoint);
            }
            host.acknowledge();
            for asked in std::mem::take(&mut host.asked) {
                host.answer(&asked);
            }
        }
        host.command(Command::Shutdown);
        assert_eq!(answer(&mut host), Reply::Restarted);
        assert!(host.exited && host.postgres.is_running());
    }
}

#[test]
fn in_a_pause_an_agent_that_cannot_start_postgresql_again_ends_all_the_same() {
    let mut b = asked(paused(Host::standby()));
    does(&mut b, &Op::Stop);
    b.command(Command::Shutdown);
    let start = b.order();
    b.failed(&start, Failure::TimedOut);
    assert_eq!(b.replies()[0].1, Reply::NotStarted(Failure::TimedOut));
    assert!(b.exited);
}

#[test]
fn a_primary_that_crashes_before_it_is_stopped_may_be_replaced_as_ever() {
    let config = Config { health_age: secs(3), start_patience: secs(3), acks: 1, ..one() };
    let unclean = Instance::Stopped { data: data(at(2, 200)), clean: false, signal: false };
    for stops in [false, true] {
        let there = streamed(200, &[("b", 200)], acks(1, &["b"]));
        let mut a = found(config.clone(), ruled(1, &["b"]), there);
        a.settle();
        a.command(Command::Restart);
        let checkpoint = a.order();
        if stops {
            a.done(&checkpoint);
            let stop = a.order();
            a.postgres = unclean.clone();
            a.failed(&stop, Failure::TimedOut);
        } else {
            a.postgres = unclean.clone();
            a.failed(&checkpoint, Failure::Other("the server closed the connection".into()));
        }
        a.pass_pause();
        assert_eq!(a.op(), Some(&Op::StartInPlace));
        let until = a.now + secs(4);
        while a.now < until && a.role() == "primary" {
            a.wake_for(Timer::Beat);
            let beat = a.beat();
            a.answer(&beat);
            a.acknowledge();
        }
        assert_eq!(a.role(), "leaving", "the start timeout has expired");
    }
}

#[test]
fn in_a_pause_what_was_under_way_before_comes_to_its_end() {
    let mut b = paused(Host::standby());
    let unready = EpochRecord { checkpointed: false, ..epoch_record(3, "c", Some(at(2, 150))) };
    b.news([Record::Reign(reign(3, "c")), Record::Epoch(unready)]);
    does(&mut b, &Op::Stop);
    b.command(Command::Restart);
    for _ in 0..21 {
        b.news([beat(3, 300)]);
        b.pass(secs(1));
    }
    b.input(Input::Wake);
    assert_eq!(b.replies()[0].1, Reply::Unknown);
    b.news([Record::Epoch(epoch_record(3, "c", Some(at(2, 150)))), beat(3, 300)]);
    b.settle();
    assert!(b.postgres.is_running(), "a person wanted that reign, and this member follows it");
}

#[test]
fn one_that_was_promoted_by_hand_is_not_restarted() {
    let mut by_hand = saved("b", &[1, 2]);
    by_hand.lineage.push((Epoch(3), Nonce(0)));
    let mut b = Host::looked(config("b"), by_hand, reign_of_a(2), in_recovery(at(3, 210)));
    b.command(Command::Restart);
    assert_eq!(b.replies()[0].1, Reply::Refused(Refusal::NotEligible), "it might not come up again");
}

#[test]
fn in_a_pause_an_agent_that_is_starting_what_was_down_does_that_before_it_goes() {
    for mut host in [paused(Host::primary()), paused(Host::standby())] {
        host.sees(stopped(at(2, 200)));
        host.command(Command::Restart);
        while !matches!(host.op(), Some(Op::StartInPlace | Op::StartStandby)) {
            host.acknowledge();
            let asked = host.asked.remove(0);
            host.answer(&asked);
        }
        host.command(Command::Shutdown);
        assert_eq!(answer(&mut host), Reply::Restarted);
        assert!(host.exited && host.postgres.is_running());
    }
}

#[test]
fn in_a_pause_a_primary_whose_guard_was_lost_is_started_before_its_agent_goes() {
    let mut a = paused(Host::primary());
    a.input(Input::Guard(Guard::Lost));
    let kill = a.order();
    a.command(Command::Shutdown);
    a.done(&kill);
    a.settle();
    assert!(a.exited && a.postgres.is_running());
    assert_eq!(a.store.reign.as_ref().expect("a reign").released, None);
}

#[test]
fn in_a_pause_a_store_that_was_away_for_a_while_keeps_no_primary_down() {
    let mut a = paused(Host::primary());
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.unknown(&beat);
    a.sees(stopped(at(2, 200)));
    a.command(Command::Restart);
    a.pass_pause();
    assert_eq!(answer(&mut a), Reply::Restarted);
}

#[test]
fn in_a_pause_an_agent_ends_without_the_store_if_its_primary_does_not_start() {
    let mut a = asked(paused(Host::primary()));
    does(&mut a, &Op::Checkpoint);
    while a.op() != Some(&Op::Stop) {
        a.acknowledge();
        let asked = a.asked.remove(0);
        a.answer(&asked);
    }
    does(&mut a, &Op::Stop);
    a.acknowledge();
    let start = a.order();
    while let Some(asked) = a.asked.pop() {
        a.answer(&asked);
    }
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.failed(&start, Failure::Other("no such setting".into()));
    a.unknown(&beat);
    a.command(Command::Shutdown);
    assert!(a.exited);
}

#[test]
fn in_a_pause_a_copy_that_has_left_the_history_is_not_rewound_for_a_restart() {
    let mut store = reign_of_a(3);
    write(&mut store, [Record::Epoch(epoch_record(3, "a", Some(at(2, 200))))]);
    let config = Config { paused: true, ..config("b") };
    let mut b = Host::looked(config, saved("b", &[1, 2]), store, stopped(at(2, 300)));
    b.command(Command::Restart);
    assert_eq!(b.replies()[0].1, Reply::Refused(Refusal::NotEligible));
    b.settle();
    assert!(!b.postgres.is_running(), "a person may want what only it has");
}

#[test]
fn in_a_pause_what_a_person_has_had_started_goes_on_without_its_agent() {
    let config = Config { paused: true, machine: MachineId(9), ..config("a") };
    let mut a = Host::new(config, saved("a", &[1, 2]), endless_store(), stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.command(Command::Restart);
    a.settle();
    a.command(Command::Shutdown);
    assert!(a.exited && a.postgres.is_running(), "it was about to lead again");
}

#[test]
fn in_a_pause_a_guard_that_is_lost_starts_nothing_that_a_person_has_stopped() {
    let mut a = paused(Host::primary());
    a.sees(stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Lost));
    does(&mut a, &Op::Kill);
    a.settle();
    assert!(!a.postgres.is_running());
    a.command(Command::Shutdown);
    assert!(a.exited, "no guard has to let go of what is down");
}

#[test]
fn in_a_pause_without_the_store_an_agent_ends_though_its_guard_was_lost() {
    let mut a = Host::primary_with(Config { failsafe: true, ..config("a") });
    a.news([Record::Rule(rule(2, "a", &[]))]);
    let mut a = paused(a);
    a.input(Input::Guard(Guard::Lost));
    a.wake_for(Timer::Beat);
    let beat = a.beat();
    a.unknown(&beat);
    let kill = a.order();
    a.command(Command::Shutdown);
    a.done(&kill);
    assert!(a.exited, "and gives nothing back: nobody may be elected for that");
}

#[test]
fn in_a_pause_what_is_down_is_not_given_back_for_want_of_a_store() {
    let mut a = paused(Host::primary());
    a.sees(stopped(at(2, 200)));
    a.command(Command::Restart);
    let until = a.now + secs(6);
    while a.now < until {
        for asked in std::mem::take(&mut a.asked) {
            let gives_back =
                |record: &Record| matches!(record, Record::Reign(reign) if reign.released.is_some());
            assert!(!asked.put().iter().any(gives_back));
            a.unknown(&asked);
        }
        a.acknowledge();
        if a.op().is_some() {
            let order = a.order();
            a.done(&order);
        }
        let Some((time, _)) = a.node.deadline(a.now) else { break };
        a.wake_at(time);
    }
    assert_eq!(a.node.lease(), None, "it is over all the same");
}

#[test]
fn in_a_pause_nothing_is_started_under_a_lease_that_is_about_to_end() {
    let mut a = paused(Host::primary());
    a.sees(stopped(at(2, 200)));
    a.command(Command::Restart);
    a.acknowledge();
    let lapses_again = a.beat();
    a.apply(&lapses_again);
    a.unknown(&lapses_again);
    a.wake_at(a.fence() - ms(500));
    assert_eq!(answer(&mut a), Reply::Restarted);
    assert_eq!(a.store.epoch(), Epoch(2));
}

#[test]
fn in_a_pause_a_lease_that_ends_starts_nothing_that_a_person_has_stopped() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    let never_lapses = a.beat();
    a.unknown(&never_lapses);
    a.sees(stopped(at(2, 200)));
    a.wake_at(a.fence());
    a.settle();
    assert!(!a.postgres.is_running());
}

#[test]
fn in_a_pause_what_the_fence_has_ended_is_started_again() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    let never_lapses = a.beat();
    a.unknown(&never_lapses);
    a.wake_at(a.fence());
    does(&mut a, &Op::Kill);
    a.settle();
    assert!(a.postgres.is_running());
}

#[test]
fn an_agent_that_is_to_end_drops_one_that_is_still_at_its_checkpoint() {
    let mut a = asked(Host::primary());
    assert_eq!(a.op(), Some(&Op::Checkpoint));
    a.command(Command::Shutdown);
    assert!(!a.node.is_restarting());
}

#[test]
fn a_pause_that_begins_before_the_lease_is_given_back_keeps_nothing_down() {
    let mut a = Host::primary();
    a.wake_at(a.fence() - ms(500));
    does(&mut a, &Op::Stop);
    assert_eq!((a.role(), a.op()), ("leaving", None));
    assert!(paused(a).postgres.is_running());
}

#[test]
fn what_did_not_start_is_tried_again_at_once_for_a_person() {
    let mut b = Host::standby();
    b.sees(stopped(at(2, 200)));
    for _ in 0..3 {
        let start = b.order();
        b.failed(&start, Failure::Other("no such setting".into()));
        b.news([beat(2, 200)]);
        b.wake_at(b.now + secs(2));
    }
    let start = b.order();
    b.failed(&start, Failure::Other("no such setting".into()));
    b.command(Command::Restart);
    b.pass_pause();
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn a_stop_that_takes_all_of_its_time_leaves_some_for_the_start() {
    let mut b = asked(Host::standby());
    b.pass(b.node.config().stop_patience);
    let stop = b.order();
    b.unheard(&stop);
    assert!(b.op().is_none() && b.node.is_restarting());
}

#[test]
fn in_a_pause_the_agent_of_a_standby_whose_guard_was_lost_ends_without_a_start() {
    let mut b = paused(Host::standby());
    b.input(Input::Guard(Guard::Lost));
    let kill = b.order();
    b.command(Command::Shutdown);
    b.done(&kill);
    b.settle();
    assert!(b.exited && !b.postgres.is_running());
}
