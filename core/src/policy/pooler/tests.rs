use super::*;
use alloc::vec;

const RUNNING: Group = Group { is_marked: false, is_paused: false };
const OURS: Group = Group { is_marked: true, is_paused: true };
const OPERATORS: Group = Group { is_marked: false, is_paused: true };

const STANDBY: Member =
    Member { primary_since: None, is_stopping: false, is_last: false, is_held: false, epoch: Epoch(1) };
const PRIMARY: Member = Member { primary_since: Some(Time(0)), ..STANDBY };
const STOPPING: Member = Member { is_stopping: true, ..PRIMARY };

fn at(millis: u64) -> Time {
    Time(0) + Span::millis(millis)
}

fn seen(millis: u64, target: Target, groups: &[Group]) -> Observation {
    Observation { at: at(millis), target, groups: groups.to_vec(), ..Observation::default() }
}

fn step(controller: &mut Controller, member: Member, pooler: Observation) -> Step {
    controller.step(pooler.at, &member, &pooler)
}

fn draining() -> Controller {
    let mut controller = Controller::default();
    controller.begin_drain(at(0));
    controller
}

#[test]
fn a_drain_waits_for_logins_then_pauses_and_waits_for_transactions() {
    let mut controller = draining();
    let mut next = |millis, group, logins, transactions| {
        let pooler = Observation { logins, transactions, ..seen(millis, Target::Here, &[OPERATORS, group]) };
        step(&mut controller, STOPPING, pooler)
    };
    assert_eq!(next(0, RUNNING, 1, 3), Step::Wait(DRAIN_POLL_INTERVAL));
    assert_eq!(next(2, RUNNING, 0, 3), Step::Pause(vec![1]));
    assert_eq!(next(4_999, OURS, 0, 1), Step::Wait(DRAIN_POLL_INTERVAL));
    assert_eq!(next(5_000, OURS, 0, 1), Step::EndDrain { transactions: 1 });
    assert_eq!(next(5_001, OURS, 0, 1), Step::Wait(POLL_INTERVAL), "the pause outlasts the drain");
}

#[test]
fn a_drain_does_not_pause_without_a_shutdown_or_a_successor() {
    for member in [PRIMARY, STANDBY, Member { is_last: true, ..STOPPING }] {
        let next = step(&mut draining(), member, seen(0, Target::Here, &[RUNNING]));
        assert_eq!(next, Step::EndDrain { transactions: 0 }, "{member:?}");
    }
}

#[test]
fn a_refused_pause_is_not_awaited_but_a_lost_one_is_repeated() {
    let busy = || Observation { transactions: 2, ..seen(0, Target::Here, &[RUNNING]) };
    let mut controller = draining();
    assert_eq!(step(&mut controller, STOPPING, busy()), Step::Pause(vec![0]));
    controller.lost_connection();
    assert_eq!(step(&mut controller, STOPPING, busy()), Step::Pause(vec![0]));
    assert_eq!(step(&mut controller, STOPPING, busy()), Step::EndDrain { transactions: 2 });
}

#[test]
fn the_primary_repoints_and_ends_only_marked_pauses() {
    let mut controller = Controller::default();
    let next = step(&mut controller, PRIMARY, seen(0, Target::Other, &[OPERATORS, OURS]));
    assert_eq!(next, Step::Serve { repoint: true, resume: vec![1] });
    let after = |millis| seen(millis, Target::Here, &[OPERATORS, RUNNING]);
    assert_eq!(step(&mut controller, PRIMARY, after(400)), Step::Wait(Span::millis(600)));
    assert_eq!(step(&mut controller, PRIMARY, after(1_000)), Step::CloseOldConnections);
    controller.closed_old_connections();
    assert_eq!(step(&mut controller, PRIMARY, after(2_000)), Step::Wait(POLL_INTERVAL));
}

#[test]
fn old_connections_are_closed_at_once_after_a_failover_and_never_after_a_start() {
    for (target, expected) in
        [(Target::Other, Step::CloseOldConnections), (Target::Unset, Step::Wait(POLL_INTERVAL))]
    {
        let mut controller = Controller::default();
        let mut next = |target| step(&mut controller, PRIMARY, seen(0, target, &[RUNNING]));
        assert_eq!(next(target), Step::Serve { repoint: true, resume: vec![] });
        assert_eq!(next(target), Step::Wait(POLL_INTERVAL), "a failed repoint is not repeated at once");
        assert_eq!(next(Target::Here), expected);
    }
}

#[test]
fn the_resume_waits_for_the_load_balancer() {
    let mut controller = Controller::new(Options { resume_delay: Span::secs(2), ..Options::default() });
    let mut next = |millis| step(&mut controller, PRIMARY, seen(millis, Target::Fixed, &[OURS]));
    assert_eq!(next(1_500), Step::Wait(Span::millis(500)));
    assert_eq!(next(2_000), Step::Serve { repoint: false, resume: vec![0] });
}

#[test]
fn any_member_ends_a_pause_that_it_has_watched_for_the_timeout() {
    let first_expiry = |member: &dyn Fn(u64) -> Member, seconds: Vec<u64>| {
        let mut controller = Controller::default();
        seconds.into_iter().find(|second| {
            let pooler = seen(second * 1_000, Target::Here, &[OURS, OPERATORS]);
            step(&mut controller, member(*second), pooler) == Step::Expire(vec![0])
        })
    };
    assert_eq!(first_expiry(&|_| STANDBY, (0..99).collect()), Some(30));
    assert_eq!(first_expiry(&|_| STOPPING, (0..99).collect()), Some(30));
    assert_eq!(first_expiry(&|_| STANDBY, (0..5).chain(20..99).collect()), Some(50), "a gap");
    let elects = |second| Member { epoch: Epoch(if second < 10 { 1 } else { 2 }), ..STANDBY };
    assert_eq!(first_expiry(&elects, (0..99).collect()), Some(40));
}

#[test]
fn an_old_observation_causes_no_command() {
    let pooler = seen(0, Target::Other, &[OURS]);
    assert_eq!(Controller::default().step(at(1_001), &PRIMARY, &pooler), Step::Wait(Span::ZERO));
}

#[test]
fn the_timeout_of_a_pause_begins_when_a_procedure_releases_the_member() {
    let mut controller = Controller::default();
    let expired = (0..200).find(|second| {
        let member = Member { is_held: *second <= 100, ..STANDBY };
        matches!(step(&mut controller, member, seen(second * 1_000, Target::Other, &[OURS])), Step::Expire(_))
    });
    assert_eq!(expired, Some(130));
}

#[test]
fn a_drain_that_can_postpone_ends_at_its_limit_and_before_drain_timeout() {
    let busy = |millis| Observation { transactions: 1, ..seen(millis, Target::Fixed, &[OURS]) };
    for (limit, end) in [(Some(Span::secs(1)), 1_000), (Some(Span::secs(60)), 4_500), (None, 5_000)] {
        let mut controller = Controller::default();
        controller.begin_requested_drain(at(0), DrainRequest::new(7, limit));
        assert!(matches!(step(&mut controller, STOPPING, busy(end - 1)), Step::Wait(_)), "{limit:?}");
        assert_eq!(step(&mut controller, STOPPING, busy(end)), Step::EndDrain { transactions: 1 });
    }
}

#[test]
fn an_announcement_does_not_apply_to_a_later_leader() {
    let stopping = Announcement { epoch: Epoch(1), serves: false, drain: None };
    let leader = |epoch, announcement| {
        let route = Route { epoch: Epoch(epoch), is_open: true, is_held: false };
        Member::default().following_route(route, announcement, Time(0))
    };
    assert_eq!(leader(1, Some(&stopping)), STOPPING);
    assert_eq!(leader(1, None), PRIMARY);
    assert_eq!(leader(2, Some(&stopping)), Member { epoch: Epoch(2), ..PRIMARY });
}

#[test]
fn a_switchover_is_postponed_twice_with_longer_drains_and_for_a_limited_time() {
    let mut patience = Patience::NEW;
    assert_eq!(patience.drain_limit(), Span::secs(1));
    assert_eq!(patience.postpone(at(1_000)), Some(at(31_000)));
    assert_eq!(patience.clone().postpone(at(31_000)), None);
    assert_eq!(patience.drain_limit(), Span::secs(2));
    assert_eq!(patience.postpone(at(9_000)), Some(at(31_000)));
    assert_eq!(patience.postpone(at(15_000)), None);
}

fn failed(failure: LoginFailure) -> Controller {
    let mut controller = Controller::default();
    controller.login_failed(failure);
    controller
}

#[test]
fn a_failed_login_causes_a_pause_only_if_the_server_is_down() {
    for (failure, member, servers, pauses) in [
        (LoginFailure::ServerDown, PRIMARY, 0, true),
        (LoginFailure::Other, STANDBY, 0, true),
        (LoginFailure::Other, PRIMARY, 0, false),
        (LoginFailure::Other, STANDBY, 1, false),
    ] {
        let pooler = Observation { servers, ..seen(10, Target::Fixed, &[RUNNING]) };
        let next = step(&mut failed(failure), member, pooler);
        assert_eq!(next == Step::Pause(vec![0]), pauses, "{failure:?}, {member:?}, {servers}");
    }
}

#[test]
fn that_pause_ends_with_a_new_route_or_after_the_time_to_notice_a_crash() {
    let resume = Step::Serve { repoint: false, resume: vec![0] };
    let mut paused = failed(LoginFailure::ServerDown);
    step(&mut paused, PRIMARY, seen(10, Target::Fixed, &[RUNNING]));
    let restarted = Member { primary_since: Some(at(90)), ..PRIMARY };
    assert_eq!(step(&mut paused.clone(), restarted, seen(90, Target::Fixed, &[OURS])), resume);
    assert_eq!(step(&mut paused, PRIMARY, seen(10, Target::Fixed, &[OURS])), Step::Wait(CRASH_NOTICE));
    assert_eq!(step(&mut paused, PRIMARY, seen(510, Target::Fixed, &[OURS])), resume);
}

#[test]
fn failed_logins_do_not_repeat_an_expired_pause() {
    let mut controller = Controller::default();
    let steps =
        (0..=30).map(|second| step(&mut controller, STANDBY, seen(second * 1_000, Target::Fixed, &[OURS])));
    assert_eq!(steps.last(), Some(Step::Expire(vec![0])));
    controller.login_failed(LoginFailure::Other);
    assert_eq!(
        step(&mut controller, STANDBY, seen(30_001, Target::Fixed, &[RUNNING])),
        Step::Wait(POLL_INTERVAL)
    );
    controller.login_failed(LoginFailure::ServerDown);
    assert_eq!(step(&mut controller, PRIMARY, seen(30_002, Target::Fixed, &[RUNNING])), Step::Pause(vec![0]));
}
