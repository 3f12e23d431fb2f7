use super::*;

const SERVING: Situation = Situation {
    postmaster: Postmaster::Own,
    has_suspending_agent: true,
    is_killing: false,
    confirmation_timeout: Span(10),
};

const KILL: Decision = Decision::Kill(KillCause::Deadline);

fn arm(epoch: u32, until: u64) -> Input {
    Input::Arm { epoch: Epoch(epoch), until: Time(until), processes_remain: true }
}

fn suspend(until: u64) -> Input {
    Input::Suspend { epoch: Epoch(2), until: Time(until) }
}

/// Passes the inputs to a guard that is armed for epoch 2 from 0 until 100, and compares its decisions.
#[track_caller]
fn check(situation: Situation, steps: &[(u64, Input, Decision)]) {
    let mut fence = Fence::resumed(Some((Epoch(2), Time(100))), Time(0));
    for (now, input, expected) in steps {
        assert_eq!(fence.step(Time(*now), *input, &situation), *expected, "{input:?} at {now}");
    }
}

#[test]
fn a_server_that_cannot_be_suspended_is_killed_at_the_deadline() {
    for situation in [
        Situation { has_suspending_agent: false, ..SERVING },
        Situation { postmaster: Postmaster::Manual, ..SERVING },
    ] {
        check(situation, &[(99, Input::Wake, Decision::Continue), (100, Input::Wake, KILL)]);
    }
    check(SERVING, &[(100, Input::Wake, Decision::Suspend), (100, Input::SuspensionFailed, KILL)]);
}

#[test]
fn the_deadline_moves_only_forward_and_only_in_its_epoch() {
    check(SERVING, &[(1, arm(2, 50), Decision::Continue), (99, Input::Wake, Decision::Continue)]);
    let refused = Decision::Refuse(Refusal::OtherEpochRuns(Epoch(2)));
    check(SERVING, &[(1, arm(3, 200), refused), (100, Input::Wake, Decision::Suspend)]);
    let unfenced = (1, arm(2, NEVER.0), Decision::Continue);
    check(SERVING, &[unfenced, (2, arm(2, 50), Decision::Continue), (50, Input::Wake, Decision::Suspend)]);
}

#[test]
fn a_request_for_a_suspension_does_not_move_the_deadline() {
    check(
        SERVING,
        &[
            (99, suspend(500), Decision::Continue),
            (100, Input::Wake, Decision::Suspend),
            (100, Input::Suspended, Decision::Continue),
            (499, Input::Wake, Decision::Continue),
            (500, Input::Wake, KILL),
        ],
    );
}

#[test]
fn an_unconfirmed_suspension_ends_in_a_kill() {
    let suspended = (100, Input::Suspended, Decision::Continue);
    check(SERVING, &[suspended, (109, Input::Wake, Decision::Continue), (110, Input::Wake, KILL)]);
    check(
        SERVING,
        &[suspended, (105, suspend(500), Decision::Continue), (110, Input::Wake, Decision::Continue)],
    );
    check(Situation { has_suspending_agent: false, ..SERVING }, &[(100, Input::Suspended, KILL)]);
}

#[test]
fn only_a_future_deadline_resumes_a_suspended_server() {
    check(
        SERVING,
        &[
            (100, Input::Suspended, Decision::Continue),
            (105, arm(2, 105), Decision::Refuse(Refusal::DeadlinePassed)),
            (105, arm(2, 106), Decision::Resume),
        ],
    );
    let killing = Situation { is_killing: true, ..SERVING };
    check(killing, &[(100, Input::Suspended, Decision::Continue), (105, arm(2, 200), Decision::Continue)]);
}

#[test]
fn an_overloaded_guard_stops_the_server_once_a_renewal_is_overdue() {
    let load = |delay| Input::Load { delay: Span(delay) };
    check(
        SERVING,
        &[
            (49, load(90), Decision::Continue),
            (50, load(49), Decision::Continue),
            (50, load(50), Decision::Stop),
            (60, arm(2, 100), Decision::Continue),
            (60, arm(2, 160), Decision::Resume),
        ],
    );
}

#[test]
fn a_primary_needs_a_deadline_of_its_epoch() {
    let refused = |epoch| Decision::Refuse(Refusal::NotArmed(Epoch(epoch)));
    check(
        SERVING,
        &[
            (99, Input::StartPrimary(Epoch(2)), Decision::Continue),
            (99, Input::Promoted, Decision::Continue),
            (99, Input::StartPrimary(Epoch(3)), refused(3)),
            (100, Input::StartPrimary(Epoch(2)), refused(2)),
            (100, Input::Disarm, Decision::Continue),
            (100, Input::Promoted, Decision::Kill(KillCause::Promotion)),
        ],
    );
}

#[test]
fn an_early_suspension_outlasts_a_renewal_and_needs_its_agent() {
    let begin = (10, Input::SuspendEarly(true), Decision::Stop);
    let renewal = (20, arm(2, 200), Decision::Continue);
    check(SERVING, &[begin, renewal, (30, Input::SuspendEarly(false), Decision::Resume)]);
    check(SERVING, &[begin, (100, Input::Wake, Decision::Suspend)]);

    let mut fence = Fence::resumed(Some((Epoch(2), Time(100))), Time(0));
    assert_eq!(fence.step(Time(10), Input::SuspendEarly(true), &SERVING), Decision::Stop);
    let orphaned = Situation { has_suspending_agent: false, ..SERVING };
    assert_eq!(fence.step(Time(11), Input::Wake, &orphaned), KILL);
}
