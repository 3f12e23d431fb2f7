//! What a pause keeps a node from, and how the primary comes to do without a fence, and gets one again.

use crate::host::*;
use primacy_core::effect::Reply;
use primacy_core::event::{Eligibility, NeedsOperator};
use primacy_core::instance::{Instance, Op};
use primacy_core::pause::{FOREVER, NEVER};
use primacy_core::store::{LeaseRecord, Record, Released, View};
use primacy_core::{Command, Effect, Epoch, Event, Guard, Input, Span, Time, Timer};

/// The reign of `a` in epoch 2 as it is in a pause.
fn endless() -> LeaseRecord {
    LeaseRecord { ttl: FOREVER, ..reign(2, "a") }
}

fn arms(effects: &[Effect]) -> Vec<Time> {
    let until = |effect: &Effect| if let Effect::Arm { until, .. } = effect { Some(*until) } else { None };
    effects.iter().filter_map(until).collect()
}

/// `a`, the primary of epoch 2, in a pause that is in force.
fn paused() -> Host {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.settle();
    assert_eq!(a.told(), [Event::LetGoOfFence]);
    a
}

/// `b` in a pause, behind a primary that has heard of it, too.
fn paused_standby() -> Host {
    let mut b = Host::standby();
    b.command(Command::Pause(true));
    b.news([Record::Reign(endless()), beat(2, 200)]);
    b.settle();
    b
}

#[test]
fn the_fence_goes_only_once_the_reign_never_lapses() {
    let mut a = Host::primary();
    assert_eq!(arms(&a.command(Command::Pause(true))), []);
    assert!(!a.node.is_paused(), "it isn't in force yet");
    let beat = a.beat();
    assert_eq!((beat.reign().ttl, beat.reign().suspect_after), (FOREVER, Span::ZERO));
    a.unknown(&beat);
    assert_eq!(a.authority(), a.fence() + ms(500));
    assert!(a.authority() < NEVER, "nobody knows whether that was written");
    a.pass_pause();
    let again = a.beat();
    let effects = a.answer(&again);
    assert_eq!(arms(&effects).last(), Some(&NEVER));
    assert!(a.node.is_paused());
    assert_eq!(a.authority(), NEVER);
    a.acknowledge();
    a.pass(secs(100_000));
    assert!(a.node.is_leader(a.now) && a.node.is_primary(a.now), "without the store");
}

#[test]
fn a_reign_that_lapses_again_is_written_only_once_the_guard_has_a_fence_again() {
    let mut a = paused();
    a.pass(secs(100));
    let effects = a.command(Command::Pause(false));
    let fence = a.now + ms(4_490);
    assert_eq!((arms(&effects), a.fence()), (vec![fence], fence));
    a.fences.clear();
    let epoch = Epoch(2);
    a.input(Input::Guard(Guard::Armed { epoch, until: NEVER }));
    a.input(Input::Guard(Guard::Armed { epoch, until: fence - us(1) }));
    let plain = a.beat();
    assert_eq!(plain.txn().put.len(), 1, "an acknowledgement of old says nothing");
    a.answer(&plain);
    a.input(Input::Guard(Guard::Armed { epoch, until: fence }));
    let beat = a.beat();
    assert_eq!(beat.reign().ttl, secs(5));
    assert_eq!(a.told(), []);
    assert!(a.node.is_paused(), "until that is written");
    a.answer(&beat);
    assert!(!a.node.is_paused());
    assert_eq!(a.told(), [Event::FencedAgain]);
    assert_eq!(a.authority(), beat.sent + ms(4_990));
}

#[test]
fn what_is_suspicious_after_a_pause_is_as_before() {
    let mut a = Host::primary_with(primacy_core::Config { suspect_after: ms(900), ..config("a") });
    a.command(Command::Pause(true));
    a.settle();
    assert_eq!(a.store.reign.as_ref().unwrap().suspect_after, Span::ZERO);
    a.command(Command::Pause(false));
    a.settle();
    assert_eq!(a.store.reign.as_ref().unwrap().suspect_after, ms(900));
}

#[test]
fn a_pause_that_is_wanted_again_first_comes_to_its_end() {
    let mut a = paused();
    a.command(Command::Pause(false));
    a.command(Command::Pause(true));
    assert_eq!(a.authority(), a.now + ms(4_990));
    a.settle();
    assert_eq!(a.told(), [Event::FencedAgain, Event::LetGoOfFence]);
}

#[test]
fn an_agent_ends_in_a_pause_and_leaves_its_primary() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.command(Command::Shutdown);
    assert!(!a.exited && a.op().is_none(), "it is about to be in force");
    let beat = a.beat();
    a.answer(&beat);
    assert!(!a.exited, "the guard has to know");
    a.acknowledge();
    assert!(a.exited && a.op().is_none());
    assert_eq!(a.told(), [Event::LetGoOfFence, Event::Went]);
    assert_eq!(a.store.reign.as_ref().unwrap().released, None);
}

#[test]
fn a_pause_that_cannot_come_into_force_keeps_nobody_from_stopping_in_order() {
    let mut a = Host::primary();
    a.command(Command::Pause(true));
    a.command(Command::Shutdown);
    let beat = a.beat();
    a.unknown(&beat);
    let checkpoint = a.order();
    assert_eq!(checkpoint.order.op, Op::Checkpoint);
    a.done(&checkpoint);
    assert_eq!(a.op(), Some(&Op::Stop));
}

#[test]
fn a_standby_is_left_running_too() {
    let mut b = paused_standby();
    b.command(Command::Shutdown);
    assert!(b.exited && b.op().is_none());
}

#[test]
fn a_new_agent_goes_on_without_a_fence() {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Reign(endless())]);
    let config = primacy_core::Config { paused: true, ..config("a") };
    let mut a = Host::new(config, saved("a", &[1, 2]), store, writable(at(2, 234), &[("b", 200)]));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: NEVER }));
    a.settle();
    assert_eq!((a.role(), a.authority()), ("primary", NEVER));
    assert_eq!(a.store.reign.as_ref().unwrap().ttl, FOREVER);
    a.command(Command::Pause(false));
    a.settle();
    assert_eq!(a.store.reign.as_ref().unwrap().ttl, secs(5));
}

#[test]
fn an_agent_that_missed_the_end_of_a_pause_ends_it() {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Reign(endless())]);
    let mut a = Host::new(config("a"), saved("a", &[1, 2]), store, writable(at(2, 234), &[("b", 200)]));
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: NEVER }));
    a.settle();
    assert_eq!((a.role(), a.store.reign.as_ref().unwrap().ttl), ("primary", secs(5)));
    assert!(a.authority() < NEVER);
}

#[test]
fn an_agent_without_the_store_ends_and_leaves_what_has_no_fence() {
    for (until, left) in [(NEVER, true), (START + secs(4), false)] {
        let postgres = writable(at(2, 234), &[]);
        let mut a = Host::new(config("a"), saved("a", &[1, 2]), View::default(), postgres);
        a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until }));
        let look = a.order();
        a.done(&look);
        a.command(Command::Shutdown);
        assert_eq!((a.exited, a.op()), (left, (!left).then_some(&Op::Kill)));
    }
}

#[test]
fn nobody_stands_in_a_pause_unless_the_lease_was_given_back() {
    let mut b = Host::standby();
    b.command(Command::Pause(true));
    b.pass(secs(60));
    b.input(Input::Wake);
    assert_eq!((b.role(), b.node.deadline(b.now)), ("standby", None));
    let released = Some(Released { end: Some(primacy_core::Lsn(200)), to: Some("b".into()) });
    b.news([Record::Reign(LeaseRecord { released, ..endless() })]);
    b.settle();
    assert_eq!(b.role(), "primary", "somebody has to lead after a switchover");
}

#[test]
fn a_candidate_gives_up_when_a_pause_begins() {
    let mut b = Host::standby();
    b.wake_for(Timer::Election);
    let read = b.read();
    b.answer(&read);
    assert_eq!(b.role(), "candidate");
    b.command(Command::Pause(true));
    let close = b.order();
    b.done(&close);
    assert_eq!(b.role(), "standby");
}

#[test]
fn who_was_left_without_a_fence_is_replaced_only_by_a_persons_word() {
    let mut b = paused_standby();
    b.command(Command::Pause(false));
    b.told();
    b.wake_for(Timer::Election);
    let heard = b.now;
    assert_eq!(b.told(), [Event::Deserted { holder: "a".into() }]);
    assert_eq!(b.node.needs_operator(), Some(NeedsOperator::Deserted));
    b.pass(secs(1_000));
    b.input(Input::Wake);
    assert_eq!((b.role(), b.told()), ("standby", vec![]), "said once");
    b.news([beat(2, 201)]);
    assert_eq!(b.node.needs_operator(), None, "it is back");
    assert!(b.now >= heard + secs(1_000));
    b.command(Command::Failover { consent: true });
    assert_eq!(b.replies(), []);
    b.wake_for(Timer::Election);
    b.settle();
    let rights = b.told().into_iter().filter_map(|event| match event {
        Event::Stands { right, .. } => Some(right),
        _ => None,
    });
    assert_eq!(rights.collect::<Vec<_>>(), [Eligibility::Consented]);
    assert_eq!(b.role(), "primary");
    assert!(b.replies().iter().any(|(_, reply)| *reply == Reply::SwitchedTo("b".into())));
}

#[test]
fn a_persons_word_against_a_holder_that_lives_counts_for_nothing() {
    let mut b = paused_standby();
    b.command(Command::Failover { consent: true });
    b.pass(secs(4));
    b.news([beat(2, 300)]);
    assert_eq!(b.replies().into_iter().map(|(_, reply)| reply).collect::<Vec<_>>(), [Reply::HolderLives]);
}

#[test]
fn a_persons_word_of_before_a_pause_says_nothing_of_who_has_no_fence_by_now() {
    let mut b = Host::standby();
    b.command(Command::Failover { consent: true });
    b.news([Record::Reign(endless()), beat(2, 200)]);
    assert_eq!(b.replies().into_iter().map(|(_, reply)| reply).collect::<Vec<_>>(), [Reply::HolderLives]);
}

#[test]
fn what_a_person_stops_in_a_pause_stays_down_until_it_is_over() {
    let mut b = paused_standby();
    b.sees(stopped(at(2, 200)));
    assert_eq!(b.op(), None);
    b.command(Command::Pause(false));
    assert_eq!(b.op(), Some(&Op::StartStandby));
}

#[test]
fn a_primary_that_was_stopped_in_a_pause_starts_only_under_a_lease_that_the_store_has_confirmed() {
    let mut a = paused();
    a.sees(Instance::Stopped { data: data(at(2, 210)), clean: true, signal: false });
    assert_eq!((a.op(), a.role()), (None, "primary"));
    assert!(!a.node.is_primary(a.now));
    a.command(Command::Pause(false));
    a.acknowledge();
    assert_eq!(a.op(), None, "somebody else may lead by a person's word");
    let beat = a.beat();
    a.answer(&beat);
    assert_eq!(a.op(), Some(&Op::StartInPlace));
}

#[test]
fn what_this_node_has_ended_comes_up_in_a_pause() {
    let mut a = paused();
    a.sees(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    a.switchover(Some("b"));
    a.settle();
    assert_eq!(a.store.reign.as_ref().unwrap().released.as_ref().unwrap().to, Some("b".into()));
    assert!(matches!(a.postgres, Instance::Standby { .. }), "{:?}", a.postgres);
    a.sees(stopped(at(2, 200)));
    assert_eq!(a.op(), None, "but not what is ended after that");
}

#[test]
fn a_stop_that_has_begun_before_a_pause_is_followed_by_a_start() {
    let mut b = Host::standby();
    b.news([Record::Reign(reign(3, "c")), Record::Epoch(epoch_record(3, "c", Some(at(2, 150))))]);
    let stop = b.order();
    assert_eq!(stop.order.op, Op::Stop, "to be rewound");
    b.command(Command::Pause(true));
    b.done(&stop);
    assert!(matches!(b.op(), Some(Op::Rewind(_))));
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
}

#[test]
fn a_copy_that_does_not_fit_a_new_reign_is_brought_back_in_a_pause_too() {
    let mut b = paused_standby();
    b.news([Record::Reign(reign(3, "c")), Record::Epoch(epoch_record(3, "c", Some(at(2, 150))))]);
    assert_eq!(b.op(), Some(&Op::Stop), "somebody wanted that reign, and may need this member");
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
    b.sees(stopped(at(3, 200)));
    assert_eq!(b.op(), None, "but not what is ended after that");
}

#[test]
fn a_copy_that_lacks_wal_waits_for_the_end_of_a_pause() {
    let mut b = paused_standby();
    let starves = |b: &mut Host| {
        let source = Some(("a".into(), Epoch(2)));
        let data = data(at(2, 200));
        b.sees(Instance::Standby { data, source, streaming: false, ready: true, starved: true });
        b.op().cloned()
    };
    assert_eq!([starves(&mut b), starves(&mut b)], [None, None]);
    b.command(Command::Pause(false));
    assert_eq!(starves(&mut b), Some(Op::Stop));
}

#[test]
fn a_new_copy_that_a_person_wants_is_made_in_a_pause() {
    let mut b = paused_standby();
    b.command(Command::Reinit { consent: false });
    b.settle();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }));
    let told = b.told();
    assert!(told.iter().any(|event| matches!(event, Event::Reinitializes { .. })), "{told:?}");
    assert_ne!(b.durable.copy, copy_of("b"));
}

#[test]
fn an_empty_place_is_filled_in_a_pause_if_a_person_wants_it() {
    let mut b = paused_standby();
    b.sees(Instance::Absent);
    b.command(Command::Reinit { consent: false });
    assert!(matches!(b.op(), Some(Op::Clone(_))));
}

#[test]
fn an_empty_place_stays_empty_in_a_pause() {
    let mut b = paused_standby();
    b.sees(Instance::Absent);
    assert_eq!(b.op(), None);
    b.command(Command::Pause(false));
    assert!(matches!(b.op(), Some(Op::Clone(_))));
}

#[test]
fn a_primary_that_the_store_has_forgotten_is_left_alone_in_a_pause_only() {
    for pauses in [true, false] {
        let mut a = if pauses { paused() } else { Host::primary() };
        a.store = View { as_of: a.store.as_of, ..View::default() };
        a.input(Input::News(primacy_core::store::WatchEvent::Interrupted));
        let read = a.read();
        a.answer(&read);
        a.input(Input::Wake);
        assert_eq!(a.op(), (!pauses).then_some(&Op::Kill));
        assert_eq!(a.told().first() == Some(&Event::LeftAlone), pauses);
        if pauses {
            assert_eq!(a.role(), "frozen");
            a.command(Command::Shutdown);
            assert!(a.exited && a.op().is_none());
        }
    }
}

#[test]
fn a_primary_without_a_fence_that_was_replaced_by_a_persons_word_is_killed() {
    let mut a = paused();
    a.news([Record::Reign(reign(3, "b")), Record::Epoch(epoch_record(3, "b", None))]);
    assert_eq!(a.op(), Some(&Op::Kill));
}

#[test]
fn nobody_gives_up_a_primary_in_a_pause_for_hanging_or_for_want_of_room() {
    let mut a = Host::primary_with(primacy_core::Config { health_age: secs(3), ..config("a") });
    a.command(Command::Pause(true));
    a.full = true;
    a.sees(writable(at(2, 200), &[("b", 200)]));
    a.settle();
    a.pass(secs(60));
    a.input(Input::Wake);
    a.pass(secs(60));
    a.input(Input::Wake);
    assert_eq!(a.role(), "primary");
}

#[test]
fn without_its_guard_a_primary_is_started_again_in_a_pause_too() {
    let mut a = paused();
    a.input(Input::Guard(Guard::Lost));
    let kill = a.order();
    assert_eq!(kill.order.op, Op::Kill);
    a.done(&kill);
    a.settle();
    assert!(matches!(a.postgres, Instance::Primary { .. }));
    assert_eq!(a.authority(), NEVER);
}

/// `a` with a new agent in a pause, and what it finds.
fn found(mut config: primacy_core::Config, store: View, postgres: Instance, guard: Guard) -> Host {
    config.paused = true;
    let mut a = Host::new(config, saved("a", &[1, 2]), store, postgres);
    a.input(Input::Guard(guard));
    a
}

pub fn endless_store() -> View {
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Reign(endless())]);
    store
}

#[test]
fn a_new_agent_never_puts_a_fence_on_what_has_none() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = found(config("a"), endless_store(), writable(at(2, 234), &[]), unfenced);
    a.see();
    let claim = a.claim();
    let effects = a.answer(&claim);
    assert_eq!(arms(&effects), [NEVER]);
}

#[test]
fn a_store_restored_in_a_pause_says_again_that_the_reign_never_lapses() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = found(config("a"), reign_of_a(2), writable(at(2, 234), &[]), unfenced);
    a.see();
    assert_eq!(a.claim().reign().ttl, FOREVER);
}

#[test]
fn a_holder_whose_store_was_restored_under_it_asks_for_a_fence_at_once() {
    let mut a = paused();
    let effects = a.news([Record::Reign(LeaseRecord {
        boot: a.node.view().reign.as_ref().unwrap().boot,
        ..reign_now(&a)
    })]);
    assert_eq!(arms(&effects), [a.now + ms(4_490)]);
}

/// The reign of this holder, as it was before the pause.
fn reign_now(a: &Host) -> LeaseRecord {
    LeaseRecord { ttl: secs(5), ..LeaseRecord::clone(&a.node.view().reign.as_ref().unwrap().value) }
}

#[test]
fn a_primary_that_a_person_starts_after_a_reboot_leads_again() {
    for paused in [true, false] {
        let mut a = Host::new(
            primacy_core::Config { paused, machine: primacy_core::MachineId(9), ..config("a") },
            saved("a", &[1, 2]),
            endless_store(),
            stopped(at(2, 200)),
        );
        a.input(Input::Guard(Guard::Idle));
        a.see();
        assert_eq!(a.op().is_none(), paused);
        if paused {
            a.sees(writable(at(2, 201), &[]));
            a.settle();
            assert_eq!((a.role(), a.authority()), ("primary", NEVER));
        } else {
            a.settle();
            assert_eq!(a.role(), "standby", "its namesake may be there");
            let before = a.now;
            a.wake_for(Timer::Election);
            a.settle();
            assert_eq!(a.role(), "primary", "and it isn't");
            assert!(a.now < before + secs(6));
        }
    }
}

#[test]
fn a_last_leader_that_came_down_in_a_pause_leads_again_if_a_person_wants_it() {
    let mut a = found(config("a"), endless_store(), in_recovery(at(2, 200)), Guard::Idle);
    a.see();
    a.settle();
    assert_eq!(a.role(), "standby");
    a.command(Command::Failover { consent: true });
    a.pass(secs(6));
    a.input(Input::Wake);
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn a_holder_that_this_node_has_brought_down_in_a_pause_leads_again_by_itself() {
    let mut a = paused();
    a.input(Input::Guard(Guard::Lost));
    let kill = a.order();
    a.news([Record::Reign(LeaseRecord { boot: primacy_core::Incarnation(8), ..endless() })]);
    a.done(&kill);
    a.settle();
    a.pass(secs(6));
    a.input(Input::Wake);
    a.settle();
    assert_eq!(a.role(), "primary");
}

#[test]
fn a_fence_asked_for_with_a_longer_t_falls_before_a_shorter_one_is_promised() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = Host::new(config("a"), saved("a", &[1, 2]), endless_store(), writable(at(2, 234), &[]));
    a.input(Input::Guard(unfenced));
    a.see();
    let claim = a.claim();
    a.answer(&claim);
    let late = a.now + secs(10);
    a.input(Input::Guard(Guard::Armed { epoch: Epoch(2), until: late }));
    for _ in 0..30 {
        a.fences.clear();
        if a.asked.is_empty() {
            a.wake_for(Timer::Beat);
        }
        let beat = a.beat();
        let written = beat.txn().put.iter().any(|record| matches!(record, Record::Reign(_)));
        assert_eq!(written, a.fence() >= late, "at {:?}", a.now);
        if written {
            return;
        }
        a.answer(&beat);
    }
    panic!("it never is");
}

#[test]
fn who_was_named_in_a_pause_and_has_no_data_any_more_lets_others_lead() {
    let mut a = Host::new(config("a"), saved("a", &[1, 2]), endless_store(), Instance::Absent);
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.pass(secs(6));
    a.input(Input::Wake);
    let write = a.claim();
    assert_eq!(write.reign().released, Some(Released { end: None, to: None }));
}

/// The reign that `a` has written by then, which was named in a pause that is over, and whose host was started again.
fn returned(priority: u32, postgres: Instance, after: Span) -> Option<LeaseRecord> {
    let config = primacy_core::Config { priority, ..config("a") };
    let mut store = endless_store();
    write(&mut store, [Record::Member(member("a", priority))]);
    let mut a = Host::new(config, saved("a", &[1, 2]), store, postgres);
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.pass(after);
    a.input(Input::Wake);
    a.asked.first().map(|asked| asked.reign().clone())
}

#[test]
fn who_was_named_in_a_pause_and_cannot_lead_any_more_lets_others_once_it_has_tried_to_run() {
    let starts = |postgres| match postgres {
        Instance::Standby { data, source, streaming, starved, .. } => {
            Instance::Standby { data, source, streaming, starved, ready: false }
        }
        other => other,
    };
    let standby = || in_recovery(at(2, 200));
    let released = Some(Released { end: None, to: None });
    assert_eq!(
        returned(0, standby(), secs(4)),
        None,
        "an agent before this one may still give signs of life"
    );
    assert_eq!(returned(0, standby(), secs(6)), Some(LeaseRecord { released, ..endless() }));
    assert_eq!(returned(0, starts(standby()), secs(6)), None);
    assert_eq!(
        returned(1, standby(), secs(6)).map(|reign| (reign.epoch, reign.released)),
        Some((Epoch(3), None))
    );
}

#[test]
fn who_was_named_in_a_pause_and_does_not_start_any_more_lets_others_lead() {
    let mut store = endless_store();
    write(&mut store, [Record::Member(member("a", 0))]);
    let config = primacy_core::Config { priority: 0, ..config("a") };
    let mut a = Host::new(config, saved("a", &[1, 2]), store, stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.pass(secs(6));
    a.input(Input::Wake);
    assert_eq!(a.asked, [], "it hasn't tried yet");
    let start = a.order();
    assert_eq!(start.order.op, Op::StartStandby);
    a.failed(&start, primacy_core::instance::Failure::TimedOut);
    assert!(a.claim().reign().released.is_some());
}

/// A store that was restored from before the rule of the present reign names the leader before it.
#[test]
fn a_last_leader_never_waits_out_somebody_who_was_left_without_a_fence() {
    let mut store = reign_of_a(2);
    let endless = LeaseRecord { ttl: FOREVER, ..reign(3, "b") };
    write(&mut store, [Record::Epoch(epoch_record(3, "b", Some(at(2, 200)))), Record::Reign(endless)]);
    let mut a = Host::new(config("a"), saved("a", &[1, 2]), store, in_recovery(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.settle();
    a.pass(secs(100));
    a.input(Input::Wake);
    a.settle();
    assert_eq!((a.role(), a.node.needs_operator()), ("standby", Some(NeedsOperator::Deserted)));
}

#[test]
fn a_place_that_has_never_heard_of_an_endless_reign_gives_nothing_back() {
    let mut a = Host::new(
        config("a"),
        primacy_core::instance::PersistentState::default(),
        endless_store(),
        Instance::Absent,
    );
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.pass(secs(60));
    a.input(Input::Wake);
    assert_eq!(a.asked, [], "its namesake may still write");
}

#[test]
fn a_member_without_data_sees_in_a_pause_what_a_person_starts_there() {
    let mut b = paused_standby();
    b.sees(Instance::Absent);
    b.sees(writable(at(2, 200), &[]));
    assert_eq!(b.op(), Some(&Op::Kill), "it writes beside the primary");
}

#[test]
fn a_primary_that_a_person_restarts_while_its_agent_begins_is_let_be() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let mut a = found(config("a"), endless_store(), writable(at(2, 234), &[]), unfenced);
    a.see();
    let claim = a.claim();
    a.sees(Instance::Stopped { data: data(at(2, 240)), clean: true, signal: false });
    a.answer(&claim);
    assert_eq!((a.role(), a.op()), ("primary", None));
}

#[test]
fn a_primary_that_is_down_in_a_pause_is_handed_over_if_a_person_wants_it() {
    let mut a = paused();
    a.sees(Instance::Stopped { data: data(at(2, 240)), clean: true, signal: false });
    a.pass(secs(60));
    a.input(Input::Wake);
    assert_eq!(a.asked, [], "without beats another person's word would count, too");
    a.switchover(Some("b"));
    a.settle();
    let released = a.store.reign.as_ref().unwrap().released.clone();
    assert_eq!(released, Some(Released { end: Some(primacy_core::Lsn(240)), to: Some("b".into()) }));
    assert!(matches!(a.postgres, Instance::Standby { .. }), "and it comes up again");
}

#[test]
fn a_reign_that_began_while_its_agent_was_down_is_followed_in_a_pause() {
    let mut store = reign_of_a(3);
    write(&mut store, [Record::Epoch(epoch_record(3, "c", Some(at(2, 150)))), Record::Reign(reign(3, "c"))]);
    let config = primacy_core::Config { paused: true, ..config("b") };
    let mut b = Host::new(config, saved("b", &[1, 2]), store, in_recovery(at(2, 200)));
    b.begin();
    assert!(matches!(b.postgres, Instance::Standby { streaming: true, .. }), "{:?}", b.postgres);
}

#[test]
fn what_a_person_starts_after_a_reboot_leads_only_if_its_reign_never_lapses() {
    let config = primacy_core::Config { paused: true, machine: primacy_core::MachineId(9), ..config("a") };
    let mut a = Host::new(config, saved("a", &[1, 2]), reign_of_a(2), stopped(at(2, 200)));
    a.input(Input::Guard(Guard::Idle));
    a.see();
    a.sees(writable(at(2, 201), &[]));
    assert_eq!(a.op(), Some(&Op::Kill), "somebody may wait for its lapse");
}

/// Whether `a` lets be what it finds writable after its host was started again, by itself or with PostgreSQL.
fn lets_be(paused: bool, guard: Guard, reign: LeaseRecord) -> bool {
    let config = primacy_core::Config { machine: primacy_core::MachineId(9), ..config("a") };
    let mut store = reign_of_a(2);
    write(&mut store, [Record::Reign(reign)]);
    let mut a = found(config, store, writable(at(2, 201), &[]), guard);
    if !paused {
        a.command(Command::Pause(false));
    }
    a.see();
    a.op().is_none()
}

#[test]
fn what_has_no_fence_is_let_be_only_in_the_reign_it_was_left_in() {
    let unfenced = Guard::Armed { epoch: Epoch(2), until: NEVER };
    let released = Some(Released { end: None, to: None });
    for paused in [true, false] {
        assert!(lets_be(paused, unfenced, endless()));
        assert!(
            !lets_be(paused, unfenced, LeaseRecord { nonce: nonce_of(7), ..endless() }),
            "another one of its name"
        );
        assert!(
            !lets_be(paused, unfenced, LeaseRecord { ttl: secs(5), ..endless() }),
            "somebody may wait for its lapse"
        );
        assert!(!lets_be(paused, unfenced, LeaseRecord { released: released.clone(), ..endless() }));
    }
}

#[test]
fn what_a_person_has_started_is_let_be_only_in_a_pause_and_with_its_holder() {
    let released = Some(Released { end: None, to: None });
    assert!(lets_be(true, Guard::Idle, endless()));
    assert!(!lets_be(false, Guard::Idle, endless()));
    assert!(!lets_be(true, Guard::Idle, LeaseRecord { released, ..endless() }));
    assert!(
        !lets_be(true, Guard::Idle, LeaseRecord { holder: "b".into(), ..endless() }),
        "a copy of its primary"
    );
}

#[test]
fn a_new_agent_has_a_fence_until_a_pause_is_in_force() {
    let fenced = Guard::Armed { epoch: Epoch(2), until: START + secs(4) };
    let mut a = found(config("a"), reign_of_a(2), writable(at(2, 234), &[]), fenced);
    a.see();
    let claim = a.claim();
    a.answer(&claim);
    assert_eq!(a.authority(), claim.sent + ms(4_990));
    a.settle();
    assert_eq!(a.authority(), NEVER);
}

#[test]
fn without_the_store_a_pause_is_quiet() {
    let mut a = paused();
    a.wake_for(Timer::Beat);
    assert_eq!(a.node.deadline(a.now), None, "there is no fence to wake for");
    let beat = a.beat();
    a.unknown(&beat);
    assert_eq!(a.told(), []);
}

#[test]
fn what_a_person_has_stopped_stays_down_whoever_leads() {
    let mut b = paused_standby();
    b.sees(stopped(at(2, 200)));
    b.news([Record::Reign(reign(3, "c")), Record::Epoch(epoch_record(3, "c", Some(at(2, 200))))]);
    assert_eq!(b.op(), None);
}

#[test]
fn a_new_copy_is_not_forgotten_for_what_was_under_way() {
    let mut b = paused_standby();
    b.news([Record::Reign(reign(3, "c")), Record::Epoch(epoch_record(3, "c", Some(at(2, 200))))]);
    let follow = b.order();
    assert!(matches!(follow.order.op, Op::Follow(_)));
    b.command(Command::Reinit { consent: false });
    b.done(&follow);
    assert_eq!(b.op(), Some(&Op::Stop));
}
