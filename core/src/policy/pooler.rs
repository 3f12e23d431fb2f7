//! When an agent pauses, repoints and resumes a connection pooler.
//!
//! PgBouncer keeps a pause until it is told to resume, even if the connection that requested the pause is gone. No step
//! here therefore depends on the agent that paused it. A pause sets a *marker* in the pooler together with the pause
//! itself, and every agent watches the markers:
//!
//! - The primary pauses the pooler before a planned shutdown, and waits for the open transactions.
//! - A primary that is not about to stop points the pooler at itself, and ends every marked pause.
//! - Any agent ends a marked pause that has lasted for [`Options::pause_timeout`].
//!
//! A pause without a marker is an operator's, and is left alone. Each agent has one [`Controller`] for each pooler.
//!
//! A proxy that runs a pooler of its own has the only controller for it. It learns the state of the leader from an
//! [`Announcement`]. It also pauses the pooler after a [`LoginFailure`], because PgBouncer would reject all clients until the next
//! primary serves.

mod announcement;
#[cfg(test)]
mod model;
mod patience;
#[cfg(test)]
mod tests;

pub use self::announcement::{Announcement, DrainRequest, Route};
pub use self::patience::Patience;

use crate::types::{Epoch, Span, Time};
use alloc::vec::Vec;

/// The time between two observations of a pooler while nothing happens.
pub const POLL_INTERVAL: Span = Span::secs(1);

/// The time between two observations while a shutdown waits for the pooler.
const DRAIN_POLL_INTERVAL: Span = Span::millis(2);

/// An older observation causes no command. The agent may have been frozen, and an operator may have paused the pooler since.
pub(crate) const OBSERVATION_AGE_MAX: Span = Span::secs(1);

/// After this time without an observation, a marker may belong to a new pause.
const OBSERVATION_GAP_MAX: Span = Span::secs(5);

/// How long a pause waits for logins to the server. PgBouncer counts a login that a pause interrupts as failed, and then
/// rejects clients until the next one succeeds.
const LOGIN_WAIT: Span = Span::millis(500);

/// How long the pooler may take to deliver the last results of a server that has shut down cleanly.
const CLOSE_WAIT: Span = Span::secs(1);

/// How long the leader's agent may take to notice a crash of its server, and to close the route.
pub const CRASH_NOTICE: Span = Span::millis(500);

/// Why a pooler could not log in to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoginFailure {
    /// The reason is unknown, or concerns one role or database.
    Other,
    /// The server is starting, stopping or recovering.
    ServerDown,
}

/// The settings of the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The longest time for which a shutdown waits for open transactions.
    pub drain_timeout: Span,
    /// The time after which any agent ends a pause.
    pub pause_timeout: Span,
    /// The time that a load balancer between the pooler and the members needs to find the new primary.
    pub resume_delay: Span,
}

impl Default for Options {
    fn default() -> Options {
        Options { drain_timeout: Span::secs(5), pause_timeout: Span::secs(30), resume_delay: Span::ZERO }
    }
}

/// The state of the agent's own member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Since when the member has been the primary and has admitted clients; `None` if it does not now.
    pub primary_since: Option<Time>,
    /// A planned shutdown of its PostgreSQL has begun, with the checkpoint that precedes it.
    pub is_stopping: bool,
    /// The agent exits and no standby streams, so there may be no agent left to end a pause.
    pub is_last: bool,
    /// A [procedure](crate::policy::procedure) keeps the cluster without a primary. The timeout of a pause begins after that.
    pub is_held: bool,
    /// The last activated epoch.
    pub epoch: Epoch,
}

/// A set of pools that is paused as a whole, and has one marker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The marker is set.
    pub is_marked: bool,
    /// The pools are known to be paused.
    pub is_paused: bool,
}

/// The server to which a pooler connects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// A proxy or a virtual address, which needs no repointing.
    #[default]
    Fixed,
    /// This member.
    Here,
    /// Another member.
    Other,
    /// No member, as after a start of the pooler.
    Unset,
}

/// The state of a pooler at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// When the agent began to read the state.
    pub at: Time,
    /// The server to which the pooler connects.
    pub target: Target,
    /// The groups of pools that serve this cluster.
    pub groups: Vec<Group>,
    /// The open transactions. Needed only while [`Controller::is_draining`].
    pub transactions: u64,
    /// The logins to the server that are in progress. Needed only while [`Controller::is_draining`].
    pub logins: u64,
    /// The established connections to the server. Needed only while [`Controller::needs_pools`].
    pub servers: u64,
}

/// The commands for a pooler. Groups are named by their index in [`Observation::groups`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Observe again after this time, or when the [`Member`] changes.
    Wait(Span),
    /// Set the marker of each group and pause it, in one atomic action.
    Pause(Vec<usize>),
    /// Let the shutdown go ahead.
    EndDrain {
        /// The transactions that the shutdown will abort.
        transactions: u64,
    },
    /// Send clients to this member.
    Serve {
        /// Point the pooler at this member first.
        repoint: bool,
        /// Resume each of these groups and clear its marker, in one atomic action.
        resume: Vec<usize>,
    },
    /// Resume these groups as for [`Step::Serve`], because their pause has lasted too long.
    Expire(Vec<usize>),
    /// Close the connections that still lead to the previous primary. An unreachable host never closes them, so they would
    /// occupy the pools. This step is repeated until [`Controller::closed_old_connections`] is called.
    CloseOldConnections,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Drain {
    since: Time,
    /// The longest wait for open transactions.
    limit: Span,
    has_paused: bool,
}

/// One agent's memory about one pooler. Losing it only restarts the timeouts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Controller {
    options: Options,
    drain: Option<Drain>,
    /// When a marker was first seen, and the epoch at that time.
    marked: Option<(Time, Epoch)>,
    last_observation: Time,
    next_repoint: Time,
    next_resume: Time,
    close_old_at: Option<Time>,
    /// The failure that the next step must consider.
    login_failure: Option<LoginFailure>,
    /// The time of the last pause for such a failure. A route from before it may be outdated.
    failed_at: Option<Time>,
    /// A pause has expired, and no primary has served since.
    has_expired: bool,
}

impl Controller {
    /// Creates a controller that knows nothing about its pooler.
    pub fn new(options: Options) -> Controller {
        Controller { options, ..Controller::default() }
    }

    /// Records that a shutdown waits for [`Step::EndDrain`].
    pub fn begin_drain(&mut self, now: Time) {
        self.drain = Some(Drain { since: now, limit: self.options.drain_timeout, has_paused: false });
    }

    /// Like [`Controller::begin_drain`], but within the limit of the `request`. A drain that can postpone a switchover ends
    /// a little before `drain_timeout`, so that the leader still receives its result.
    pub fn begin_requested_drain(&mut self, now: Time, request: DrainRequest) {
        let timeout = self.options.drain_timeout;
        let limit = match request.limit {
            Some(limit) => limit.min(Span(timeout.0 / 10 * 9)),
            None => timeout,
        };
        self.drain = Some(Drain { since: now, limit, has_paused: false });
    }

    /// Whether a shutdown waits for this pooler.
    pub fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    /// Whether the next [`Observation`] must describe the pools.
    pub fn needs_pools(&self) -> bool {
        self.is_draining() || self.login_failure.is_some()
    }

    /// Records that the pooler could not log in to the server.
    pub fn login_failed(&mut self, failure: LoginFailure) {
        self.login_failure = self.login_failure.max(Some(failure));
    }

    /// Records that the connection to the pooler has failed, so the last commands may be lost.
    pub fn lost_connection(&mut self) {
        if let Some(drain) = &mut self.drain {
            drain.has_paused = false;
        }
    }

    /// Records that the pooler is unreachable. The shutdown does not wait for it, because the other poolers are paused.
    pub fn abandon_drain(&mut self) {
        self.drain = None;
    }

    /// Records that [`Step::CloseOldConnections`] has succeeded.
    pub fn closed_old_connections(&mut self) {
        self.close_old_at = None;
    }

    /// Decides the next step. After every step but [`Step::Wait`], observe the pooler again at once.
    pub fn step(&mut self, now: Time, member: &Member, pooler: &Observation) -> Step {
        if now.since(pooler.at) > OBSERVATION_AGE_MAX {
            return Step::Wait(Span::ZERO);
        }
        let marked = groups(pooler, |group| group.is_marked);
        let expiry = self.expiry(now, member, !marked.is_empty());
        let failure = self.login_failure.take();
        if let Some(drain) = self.drain {
            return self.continue_drain(now, drain, member, pooler);
        }
        let serves_at = self.serves_at(member);
        self.has_expired &= serves_at.is_none();
        if failure.is_some_and(|failure| self.must_hold_clients(failure, member, pooler)) {
            self.failed_at = Some(now);
            return Step::Pause(groups(pooler, |_| true));
        }
        // A command that fails is repeated only at the usual interval.
        let may_resume = !marked.is_empty() && now >= self.next_resume;
        let resumes = may_resume && serves_at.is_some_and(|at| now >= at);
        let is_elsewhere = matches!(pooler.target, Target::Other | Target::Unset);
        let repoint = member.primary_since.is_some() && is_elsewhere && (resumes || now >= self.next_repoint);
        if repoint {
            self.next_repoint = now + POLL_INTERVAL;
            if pooler.target == Target::Other {
                self.close_old_at = Some(if marked.is_empty() { now } else { now + CLOSE_WAIT });
            }
        }
        if resumes {
            self.next_resume = now + POLL_INTERVAL;
            return Step::Serve { repoint, resume: marked };
        }
        if repoint {
            return Step::Serve { repoint, resume: Vec::new() };
        }
        if may_resume && expiry.is_some_and(|at| now >= at) {
            self.next_resume = now + POLL_INTERVAL;
            self.has_expired = true;
            return Step::Expire(marked);
        }
        let is_in_use = member.primary_since.is_some() && pooler.target == Target::Here && marked.is_empty();
        if is_in_use && self.close_old_at.is_some_and(|at| now >= at) {
            self.close_old_at = Some(now + POLL_INTERVAL);
            return Step::CloseOldConnections;
        }
        let due = [expiry, serves_at, self.close_old_at].into_iter().flatten().filter(|at| *at > now);
        Step::Wait(due.map(|at| at.since(now)).fold(POLL_INTERVAL, Span::min))
    }

    /// The time from which the primary can have the pooler's clients.
    fn serves_at(&self, member: &Member) -> Option<Time> {
        let since = member.primary_since?;
        if member.is_stopping {
            return None;
        }
        let noticed = self.failed_at.filter(|at| *at >= since).map(|at| at + CRASH_NOTICE);
        Some((since + self.options.resume_delay).max(noticed.unwrap_or(since)))
    }

    /// A pooler that still has a server connection serves some clients, and a pause would stall them.
    fn must_hold_clients(&self, failure: LoginFailure, member: &Member, pooler: &Observation) -> bool {
        let is_down = failure == LoginFailure::ServerDown || member.primary_since.is_none();
        let is_running = pooler.groups.iter().all(|group| !group.is_paused && !group.is_marked);
        is_down && is_running && pooler.servers == 0 && !self.has_expired
    }

    /// Records an observation of the markers, and returns when the present pause must end. A new epoch restarts the
    /// timeout, because its primary may have resumed and paused again between two observations.
    fn expiry(&mut self, now: Time, member: &Member, is_marked: bool) -> Option<Time> {
        let epoch = member.epoch;
        let is_continuous = now.since(self.last_observation) <= OBSERVATION_GAP_MAX && !member.is_held;
        let known = self.marked.filter(|(_, first)| *first == epoch && is_continuous);
        self.marked = is_marked.then(|| known.unwrap_or((now, epoch)));
        self.last_observation = now;
        if !is_marked {
            self.next_resume = now;
        }
        self.marked.map(|(since, _)| since + self.options.pause_timeout)
    }

    fn continue_drain(&mut self, now: Time, drain: Drain, member: &Member, pooler: &Observation) -> Step {
        let waited = now.since(drain.since);
        let is_wanted = member.primary_since.is_some() && member.is_stopping && !member.is_last;
        if is_wanted && !drain.has_paused {
            if pooler.logins > 0 && waited < LOGIN_WAIT.min(drain.limit) {
                return Step::Wait(DRAIN_POLL_INTERVAL);
            }
            self.drain = Some(Drain { has_paused: true, ..drain });
            let running = groups(pooler, |group| !group.is_paused);
            if !running.is_empty() {
                return Step::Pause(running);
            }
        }
        let is_held = pooler.groups.iter().any(|group| group.is_paused || group.is_marked);
        if is_wanted && is_held && pooler.transactions > 0 && waited < drain.limit {
            return Step::Wait(DRAIN_POLL_INTERVAL);
        }
        self.drain = None;
        Step::EndDrain { transactions: if is_wanted { pooler.transactions } else { 0 } }
    }
}

fn groups(pooler: &Observation, is_chosen: impl Fn(&Group) -> bool) -> Vec<usize> {
    pooler.groups.iter().enumerate().filter(|(_, group)| is_chosen(group)).map(|(index, _)| index).collect()
}
