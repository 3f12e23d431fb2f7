//! Checks [`primacy_core::policy::schedule`].
//!
//! Invariant I25: a scheduled switchover or restart runs if and only if it is between 0 and 30 s overdue and its
//! preconditions hold, and maintenance mode ends at its deadline but never before.
//!
//! The faults are steps of the wall clock, agents that miss rounds, and the world's own leader changes and pauses.

use crate::rng::Rng;
use crate::world::World;
use primacy_core::policy::schedule::{Decision, Pause, Restart, Switchover, WallTime};
use primacy_core::{Name, Node, Span, Time};
use std::ops::RangeInclusive;

const SECOND_US: i64 = 1_000_000;

/// The documented time window in which a scheduled action runs, in microseconds after its scheduled time.
const WINDOW_US: RangeInclusive<i64> = 0..=30 * SECOND_US;

#[derive(Clone, Debug, Default)]
pub(super) struct Check {
    /// The sum of all clock steps, in microseconds.
    clock_offset_us: i64,
    /// The scheduled switchover: its time, and the leader that it names.
    switchover: Option<(WallTime, Name)>,
    restart: Option<WallTime>,
    pause_until: Option<WallTime>,
}

impl Check {
    pub(super) fn advance(&mut self, world: &World, rng: &mut Rng) -> Result<(), String> {
        if rng.permille(200) {
            self.clock_offset_us += random_offset_us(rng, -40, 60);
        }
        let now = WallTime(world.now.cast_signed() + self.clock_offset_us);
        for (id, host) in (0..).zip(&world.hosts) {
            let Some(node) = host.running().filter(|_| !rng.permille(300)) else { continue };
            self.check_switchover(node, world.local(id), now, rng)?;
            self.check_restart(node, now, rng)?;
            self.check_pause(now, rng)?;
        }
        Ok(())
    }

    fn check_switchover(
        &mut self,
        node: &Node,
        local: Time,
        now: WallTime,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let me = &node.config().me;
        let (at, leader) = self.switchover.get_or_insert_with(|| (soon(now, rng), me.clone()));
        let is_active = node.is_primary(local) && !node.is_paused();
        let request = Switchover { leader: Some(leader.as_str()), at: Some(*at), age: Span::ZERO };
        let decision = request.decide(me.as_str(), is_active, now);
        check("switchover", decision, now.0 - at.0, is_active && leader == me)?;
        if decision != Decision::Wait {
            if !is_active {
                return Err(format!("{me} cancelled a switchover although it is not the active primary"));
            }
            self.switchover = None;
        }
        Ok(())
    }

    fn check_restart(&mut self, node: &Node, now: WallTime, rng: &mut Rng) -> Result<(), String> {
        let at = *self.restart.get_or_insert_with(|| soon(now, rng));
        let [unknown, already_restarted, unmet] = [(); 3].map(|()| rng.permille(150));
        let paused = node.is_paused();
        let restart =
            Restart { at, state_known: !unknown, already_restarted, paused, conditions_met: !unmet };
        let decision = restart.decide(now);
        check("restart", decision, now.0 - at.0, !(unknown || already_restarted || paused || unmet))?;
        if decision != Decision::Wait {
            self.restart = None;
        }
        Ok(())
    }

    fn check_pause(&mut self, now: WallTime, rng: &mut Rng) -> Result<(), String> {
        let until = *self.pause_until.get_or_insert_with(|| soon(now, rng));
        let cleared = Pause { enabled: true, until: Some(until), has_details: true }.should_clear(now);
        let remaining_us = until.0 - now.0;
        if cleared == (remaining_us > 0) {
            let action = if cleared { "ended" } else { "continues" };
            return Err(format!("maintenance mode {action} with {} ms remaining", remaining_us / 1_000));
        }
        if cleared {
            self.pause_until = None;
        }
        Ok(())
    }
}

/// Checks the decision for an action that is `delay_us` overdue (negative if it is early).
fn check(action: &str, decision: Decision, delay_us: i64, preconditions_hold: bool) -> Result<(), String> {
    let problem = match decision {
        Decision::Run if !preconditions_hold => "ran although a precondition did not hold",
        Decision::Run if !WINDOW_US.contains(&delay_us) => "ran outside its window",
        Decision::Wait if preconditions_hold && delay_us >= 0 => "was neither run nor cancelled",
        Decision::Cancel(_) if preconditions_hold && delay_us <= *WINDOW_US.end() => {
            "was cancelled without cause"
        }
        Decision::Run | Decision::Wait | Decision::Cancel(_) => return Ok(()),
    };
    Err(format!("a scheduled {action} {problem}, {} ms after its time", delay_us / 1_000))
}

/// A time within the next 6 s.
fn soon(now: WallTime, rng: &mut Rng) -> WallTime {
    WallTime(now.0 + random_offset_us(rng, 0, 6))
}

fn random_offset_us(rng: &mut Rng, low_s: i64, high_s: i64) -> i64 {
    low_s * SECOND_US + rng.between(0, high_s.abs_diff(low_s) * SECOND_US.unsigned_abs()).cast_signed()
}
