//! Checks [`crate::policy::pooler`].
//!
//! Invariant I40: a pooler that an agent has paused is resumed in bounded time, whichever agent fails. It is not resumed
//! early unless it points at a serving primary, and an operator's pause is never ended.
//!
//! Three agents control one pooler with two groups of pools, on a clock of their own. The faults are agents that are
//! killed, frozen between an observation and its step, or cut off from the pooler; commands that arrive late; lost hosts;
//! elections that take a minute, as when the store is down; transactions that never end; and restarts of the pooler.

use crate::models::*;
use crate::policy::pooler::{Controller, Group, Member, Observation, Options, Step, Target};
use crate::{Epoch, Span, Time};

const TICK: Span = Span::millis(500);
const TICKS_PER_ROUND: usize = 8;

/// The time that an agent may need to notice a change and to act on it.
const REACTION: Span = Span::secs(3);

/// An agent may take two pauses for one if the pooler runs for no longer than this between them.
const BRIEF_RUN: Span = Span::secs(6);

/// The true reason why a group of pools is paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Pause {
    #[default]
    None,
    Agent(Time),
    Operator,
}

#[derive(Clone, Debug, Default)]
struct Pooler {
    groups: [Pause; 2],
    target: Option<usize>,
    /// When the last late command or restart changed the pooler.
    disturbed: Time,
    busy_until: Time,
    /// The start and the latest time of the present series of agents' pauses.
    series: (Time, Time),
}

#[derive(Clone, Debug, Default)]
struct Agent {
    controller: Controller,
    /// The agent does nothing before this time, and has been working since.
    works_from: Time,
    /// The observation that it made before it was frozen.
    observed: Option<Observation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    Draining,
    /// The drain has ended, and PostgreSQL stops at this time unless the shutdown is cancelled.
    Stopping(Time),
    /// There is no primary until this time.
    Electing(Time),
}

#[derive(Clone, Debug)]
struct Check {
    rng: Rng,
    now: Time,
    options: Options,
    pooler: Pooler,
    agents: [Agent; 3],
    primary: usize,
    phase: Phase,
    phase_since: Time,
    /// The current epoch and its start.
    epoch: (Epoch, Time),
    /// A step that is on its way to the pooler: its arrival, sender and commands.
    late: Option<(Time, usize, Step)>,
}

impl Check {
    fn new(seed: u64) -> Check {
        let mut rng = Rng::new(seed.rotate_left(40));
        let resume_delay = Span::secs(rng.between(0, 2));
        let options = Options { pause_timeout: Span::secs(12), resume_delay, ..Options::default() };
        let agent = Agent { controller: Controller::new(options), ..Agent::default() };
        Check {
            rng,
            now: Time(0),
            options,
            pooler: Pooler::default(),
            agents: [agent.clone(), agent.clone(), agent],
            primary: 0,
            phase: Phase::Serving,
            phase_since: Time(0),
            epoch: (Epoch(1), Time(0)),
            late: None,
        }
    }

    fn advance(&mut self) -> Result<(), String> {
        for _ in 0..TICKS_PER_ROUND {
            self.now = self.now + TICK;
            self.change_roles();
            self.inject_faults();
            if let Some((_, sender, step)) = self.late.take_if(|(at, ..)| *at <= self.now) {
                self.pooler.disturbed = self.now;
                self.apply(sender, &step)?;
            }
            (0..self.agents.len()).try_for_each(|index| self.run_agent(index))?;
            self.check_progress()?;
        }
        Ok(())
    }

    fn after(&mut self, most_seconds: u64) -> Time {
        self.now + Span::millis(self.rng.between(0, most_seconds * 1_000))
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.phase_since = self.now;
    }

    fn begin_election(&mut self) {
        let most_seconds = if self.rng.permille(250) { 60 } else { 2 };
        let end = self.after(most_seconds);
        self.enter(Phase::Electing(end));
    }

    fn change_roles(&mut self) {
        match self.phase {
            Phase::Serving if self.agents[self.primary].works_from <= self.now && self.rng.permille(80) => {
                let most_seconds = if self.rng.permille(200) { 60 } else { 1 };
                self.pooler.busy_until = self.after(most_seconds);
                self.agents[self.primary].controller.begin_drain(self.now);
                self.enter(Phase::Draining);
            }
            Phase::Stopping(at) if at <= self.now && self.rng.permille(150) => self.enter(Phase::Serving),
            Phase::Stopping(at) if at <= self.now => self.begin_election(),
            Phase::Electing(end) if end <= self.now => {
                self.primary = self.rng.between(0, 2) as usize;
                self.epoch = (Epoch(self.epoch.0.0 + 1), self.now);
                self.enter(Phase::Serving);
            }
            Phase::Serving | Phase::Draining | Phase::Stopping(_) | Phase::Electing(_) => {}
        }
    }

    fn inject_faults(&mut self) {
        let is_changing = matches!(self.phase, Phase::Draining | Phase::Stopping(_));
        if self.rng.permille(if is_changing { 120 } else { 15 }) {
            let index = if self.rng.permille(600) { self.primary } else { self.rng.between(0, 2) as usize };
            self.fail_agent(index);
        }
        if self.rng.permille(4) {
            self.pooler = Pooler { disturbed: self.now, series: self.pooler.series, ..Pooler::default() };
        }
        if self.rng.permille(30) {
            let group = &mut self.pooler.groups[self.rng.between(0, 1) as usize];
            *group = match *group {
                Pause::None if self.late.is_none() => Pause::Operator,
                Pause::Operator => Pause::None,
                other => other,
            };
        }
    }

    fn fail_agent(&mut self, index: usize) {
        let until = self.after(30);
        let observation = self.observe(index);
        let agent = &mut self.agents[index];
        let is_primary = index == self.primary;
        agent.works_from = agent.works_from.max(until);
        match self.rng.between(0, 2) {
            0 => drop(agent.observed.get_or_insert(observation)),
            1 => (agent.controller, agent.observed) = (Controller::new(self.options), None),
            _ => {
                agent.controller.abandon_drain();
                agent.observed = None;
            }
        }
        let has_stopped_draining = self.phase == Phase::Draining && !agent.controller.is_draining();
        // In maintenance mode, a primary keeps its role without an agent.
        if is_primary && !matches!(self.phase, Phase::Electing(_)) && self.rng.permille(600) {
            self.begin_election();
        } else if is_primary && has_stopped_draining {
            self.enter(Phase::Serving);
        }
    }

    fn observe(&self, index: usize) -> Observation {
        let mut seen = Observation { at: self.now, ..Observation::default() };
        seen.transactions = u64::from(self.now < self.pooler.busy_until);
        seen.target = match self.pooler.target {
            None => Target::Unset,
            Some(target) if target == index => Target::Here,
            Some(_) => Target::Other,
        };
        for pause in self.pooler.groups {
            let is_marked = matches!(pause, Pause::Agent(_));
            seen.groups.push(Group { is_marked, is_paused: pause != Pause::None });
        }
        seen
    }

    fn run_agent(&mut self, index: usize) -> Result<(), String> {
        if self.now < self.agents[index].works_from {
            return Ok(());
        }
        for _ in 0..8 {
            let mut member = Member { epoch: self.epoch.0, ..Member::default() };
            if index == self.primary && !matches!(self.phase, Phase::Electing(_)) {
                member.is_stopping = self.phase != Phase::Serving;
                member.primary_since = Some(if member.is_stopping { self.epoch.1 } else { self.phase_since });
            }
            // The policy accepts an observation that is a moment old, so only a long freeze keeps one.
            let old = self.agents[index].observed.take().filter(|old| self.now.since(old.at) > Span::secs(1));
            let seen = old.unwrap_or_else(|| self.observe(index));
            match self.agents[index].controller.step(self.now, &member, &seen) {
                Step::Wait(Span::ZERO) => {}
                Step::Wait(_) => return Ok(()),
                step if self.may_be_late(&step) && self.rng.permille(100) => {
                    self.late = Some((self.after(20), index, step));
                    self.agents[index].controller.lost_connection();
                }
                step => self.apply(index, &step)?,
            }
        }
        Err(format!("agent {index} sends commands without a pause"))
    }

    /// A late pause or repoint must be harmless. A late resume cannot be: the pooler has no conditional commands.
    fn may_be_late(&self, step: &Step) -> bool {
        let is_repoint = matches!(step, Step::Serve { resume, .. } if resume.is_empty());
        self.late.is_none() && (is_repoint || matches!(step, Step::Pause(_)))
    }

    fn apply(&mut self, index: usize, step: &Step) -> Result<(), String> {
        match step {
            Step::Pause(groups) => {
                if self.now.since(self.pooler.series.1) > BRIEF_RUN {
                    self.pooler.series = (self.now, self.now);
                }
                for group in groups {
                    let pause = &mut self.pooler.groups[*group];
                    match pause {
                        Pause::Operator => {
                            return Err(format!("agent {index} took over an operator's pause"));
                        }
                        Pause::None => *pause = Pause::Agent(self.now),
                        Pause::Agent(_) => {}
                    }
                }
            }
            Step::EndDrain { .. } if index == self.primary && self.phase == Phase::Draining => {
                let most_seconds = if self.rng.permille(100) { 30 } else { 1 };
                let end = self.after(most_seconds);
                self.enter(Phase::Stopping(end));
            }
            Step::Serve { repoint, resume } => {
                self.pooler.target = if *repoint { Some(index) } else { self.pooler.target };
                self.resume(index, resume)?;
            }
            Step::Expire(groups) => self.resume(index, groups)?,
            Step::CloseOldConnections => self.agents[index].controller.closed_old_connections(),
            _ => {}
        }
        Ok(())
    }

    fn resume(&mut self, index: usize, groups: &[usize]) -> Result<(), String> {
        let is_ready = self.phase == Phase::Serving
            && self.pooler.target == Some(self.primary)
            && self.now.since(self.phase_since) >= self.options.resume_delay;
        let lasted = self.now.since(self.pooler.series.0);
        for group in groups {
            if std::mem::take(&mut self.pooler.groups[*group]) == Pause::Operator {
                return Err(format!("agent {index} ended an operator's pause"));
            }
            if !is_ready && lasted < self.options.pause_timeout {
                return Err(format!(
                    "agent {index} ended a pause after {lasted}, before a primary was ready"
                ));
            }
            self.pooler.series.1 = self.now;
        }
        Ok(())
    }

    fn check_progress(&mut self) -> Result<(), String> {
        let starts = self.pooler.groups.iter().filter_map(|pause| match pause {
            Pause::Agent(since) => Some(*since),
            Pause::None | Pause::Operator => None,
        });
        let paused_since = starts.min();
        if let Some(since) = paused_since {
            self.pooler.series.1 = self.now;
            let works_from = self.agents.iter().map(|agent| agent.works_from).min().unwrap_or_default();
            let watched = self.now.since(since.max(works_from).max(self.epoch.1));
            // Another shutdown keeps the pause for its own drain, which has a limit of its own.
            let has_drained =
                matches!(self.phase, Phase::Stopping(_)) && self.now.since(self.phase_since) <= REACTION;
            if watched > self.options.pause_timeout + REACTION
                && self.phase != Phase::Draining
                && !has_drained
            {
                return Err(format!(
                    "the pooler is still paused, although an agent has watched it for {watched}"
                ));
            }
        }
        let since = self.phase_since.max(self.agents[self.primary].works_from);
        let calm = self.now.since(since.max(self.pooler.disturbed));
        match self.phase {
            Phase::Serving if calm > self.options.resume_delay + REACTION => {
                let serves = paused_since.is_none() && self.pooler.target == Some(self.primary);
                serves.then_some(()).ok_or_else(|| format!("no client has reached the primary for {calm}"))
            }
            Phase::Draining if calm > self.options.drain_timeout + REACTION => {
                Err(format!("a shutdown has waited for the pooler for {calm}"))
            }
            Phase::Serving | Phase::Draining | Phase::Stopping(_) | Phase::Electing(_) => Ok(()),
        }
    }
}

#[test]
fn the_pooler_follows_the_primary() {
    for_seeds(|seed| rounds(Check::new(seed), Check::advance));
}
