//! Invariant I40 for a proxy's own pooler: no pause outlasts its limit, whatever becomes of the leader, and none outlasts the
//! route to a leader that serves.
//!
//! The faults are the world's own, and in addition leaders that announce a shutdown and then hang, a proxy that is cut off
//! from all agents, transactions that never end, and logins that fail.

use crate::rng::Rng;
use crate::world::World;
use primacy_core::policy::pooler::{
    Announcement, CRASH_NOTICE, Controller, DrainRequest, Group, LoginFailure, Member, Observation, Options,
    Route, Step,
};
use primacy_core::{Span, Time};

/// The most steps that the controller may take without waiting.
const STEPS_MAX: usize = 4;

/// The time between two rounds, after which the controller acts at the latest.
const REACTION: Span = Span(super::INTERVAL_US);

#[derive(Clone, Debug)]
pub(super) struct Check {
    controller: Controller,
    member: Member,
    route: Route,
    announcement: Option<Announcement>,
    /// Until this time, the proxy learns nothing new.
    stale_until: Time,
    /// The time from which the present pause counts.
    paused_since: Option<Time>,
    busy_until: Time,
    /// When the server last rejected a login because it was down.
    rejected_at: Option<Time>,
    /// A pause has reached its limit, and no leader has had a route since.
    has_expired: bool,
    last_round: Time,
    rng: Rng,
}

impl Check {
    pub(super) fn new(seed: u64) -> Check {
        Check {
            controller: Controller::new(Options::default()),
            member: Member::default(),
            route: Route::default(),
            announcement: None,
            stale_until: Time(0),
            paused_since: None,
            busy_until: Time(0),
            rejected_at: None,
            has_expired: false,
            last_round: Time(0),
            rng: Rng::new(seed.rotate_left(40)),
        }
    }

    pub(super) fn advance(&mut self, world: &World) -> Result<(), String> {
        let now = Time(world.now);
        let before = self.route;
        if now >= self.stale_until {
            self.listen(world);
        }
        // The limit of a pause begins again in a new epoch, after a procedure, and after the proxy itself was stopped.
        let was_stopped = now.since(self.last_round) > REACTION.times(2);
        if self.route.epoch != before.epoch || self.route.is_held || was_stopped {
            self.paused_since = self.paused_since.map(|_| now);
        }
        self.last_round = now;
        self.member = self.member.following_route(self.route, self.announcement.as_ref(), now);
        self.has_expired &= !self.route.is_open;
        self.fail_login(now);
        self.run_controller(now)?;
        self.check_pause(now)?;
        Ok(())
    }

    /// Takes the route and the announcement from the member that admits clients, and injects faults.
    fn listen(&mut self, world: &World) {
        let now = Time(world.now);
        self.route.is_open = false;
        self.route.is_held = false;
        let mut is_stopping = false;
        for host in &world.hosts {
            let Some(node) = host.running() else { continue };
            let local = host.clock.at(world.now);
            let announcement = Announcement::of(node, local, None);
            self.route.is_held |= node.is_held();
            if node.is_primary(local) && announcement.epoch >= self.route.epoch {
                self.route.epoch = announcement.epoch;
                self.route.is_open = true;
                is_stopping = !announcement.serves;
                // After a change of the leader, the route can arrive before the announcement.
                if is_stopping
                    || self.announcement.is_none_or(|last| last.epoch == announcement.epoch)
                    || self.rng.permille(500)
                {
                    self.announcement = Some(announcement);
                }
            }
        }
        if !self.route.is_open || self.paused_since.is_some() {
            return;
        }
        let hangs = self.rng.permille(40);
        if hangs {
            let announcement = Announcement { epoch: self.route.epoch, ..Announcement::default() };
            self.announcement = Some(announcement);
            self.stale_until = now + Span::secs(self.rng.between(0, 60));
        }
        if hangs || is_stopping {
            let limit = self.rng.permille(500).then(|| Span::secs(self.rng.between(1, 8)));
            self.controller.begin_requested_drain(now, DrainRequest::new(world.now, limit));
            self.busy_until = if self.rng.permille(300) { now + Span::secs(600) } else { now };
        }
    }

    fn fail_login(&mut self, now: Time) {
        if self.paused_since.is_some() || !self.rng.permille(100) {
            return;
        }
        if self.rng.permille(200) {
            self.rejected_at = Some(now);
            self.controller.login_failed(LoginFailure::ServerDown);
        } else {
            self.controller.login_failed(LoginFailure::Other);
        }
    }

    fn run_controller(&mut self, now: Time) -> Result<(), String> {
        for _ in 0..STEPS_MAX {
            let mut group = Group::default();
            group.is_marked = self.paused_since.is_some();
            group.is_paused = group.is_marked;
            let mut seen = Observation { at: now, ..Observation::default() };
            seen.groups.push(group);
            seen.transactions = u64::from(now < self.busy_until);
            match self.controller.step(now, &self.member, &seen) {
                Step::Wait(_) => return Ok(()),
                Step::Pause(_) if self.has_expired => {
                    return Err("the proxy repeats a pause that has expired".to_owned());
                }
                Step::Pause(_) => self.paused_since = Some(now),
                Step::Serve { .. } => self.paused_since = None,
                Step::Expire(_) => {
                    self.paused_since = None;
                    self.has_expired = true;
                }
                _ => {}
            }
        }
        Err("the proxy sends commands without waiting".to_owned())
    }

    fn check_pause(&self, now: Time) -> Result<(), String> {
        let Some(since) = self.paused_since else { return Ok(()) };
        let lasted = now.since(since);
        if lasted > Options::default().pause_timeout + REACTION {
            return Err(format!("the proxy has kept its pooler paused for {lasted}"));
        }
        let may_stop = self.announcement.is_some_and(|last| !last.serves && last.epoch == self.route.epoch);
        let may_have_crashed = self.rejected_at.is_some_and(|at| now < at + CRASH_NOTICE);
        if self.route.is_open && !may_stop && !may_have_crashed {
            return Err("the proxy keeps its pooler paused, although it has a route to a leader that serves"
                .to_owned());
        }
        Ok(())
    }
}
