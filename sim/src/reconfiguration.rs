//! Configuration changes for running nodes, and invariant I27.
//!
//! An operator changes one setting at a time, and each host receives it at its own moment. The changes come from a
//! separate random stream and are not part of the plan.
//!
//! I27: a delivered configuration is in effect at once (lease timings may await a heartbeat or the end of maintenance mode),
//! causes no role change in a working cluster, and never shortens a lease that is held.

use crate::plan::{CHANGE_SEEDS, PlanSettings, name};
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::HostId;
use crate::world::layout::HOSTS_MAX;
use primacy_core::Guard;
use primacy_core::instance::Instance;
use primacy_core::pause::{FOREVER, NEVER};
use primacy_core::{Config, Input, Node, Role, Span, Time};
use std::fmt;

/// The share of seeds that have configuration changes, per thousand.
const SEEDS_PERMILLE: u32 = 250;

/// The time for a change to take full effect in a healthy cluster, in microseconds. A lower TTL reaches the lease record
/// only when the old kill deadline has passed, and the longest TTL is 30 s (15 s, doubled by another fault).
pub(crate) const CONVERGENCE_US: u64 = 40_000_000;

/// The label under which delivered changes are counted.
pub(crate) const LABEL: &str = "configuration changed";

/// A new value for one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The lease TTL in milliseconds, with the timings derived from it.
    Ttl(u64),
    /// The number of synchronous standbys (0 is asynchronous), and whether they are a fixed set.
    Replication {
        standbys: usize,
        fixed: bool,
    },
    /// The failover priority; 0 is `nofailover`.
    Priority(u32),
    Failsafe(bool),
    /// The time that a crashed primary gets to restart in place.
    StartTimeout(Span),
}

impl Change {
    fn random(rng: &mut Rng) -> Change {
        let index = rng.between(0, 3) as usize;
        match rng.between(0, 9) {
            0..=3 => Change::Ttl([3_000, 5_000, 10_000, 15_000][index]),
            4..=6 => Change::Replication { standbys: [0, 0, 1, 2][index], fixed: rng.permille(300) },
            7 => Change::Priority([0, 0, 1, 2][index]),
            8 => Change::Failsafe(index < 2),
            _ => Change::StartTimeout(Span::secs([0, 0, 5, 20][index])),
        }
    }

    /// Changes a configuration. `rate_ppm` is the clock error that it must tolerate.
    pub(crate) fn apply(self, config: &mut Config, rate_ppm: u64) {
        match self {
            Change::Ttl(ttl_ms) => {
                config.ttl = Span::millis(ttl_ms);
                config.heartbeat_interval = Span(config.ttl.0 / 4);
                config.drift = Span(config.ttl.0 * 2 * rate_ppm / 1_000_000);
                config.demote_lead = Span::millis(if ttl_ms < 5_000 { 500 } else { 1_000 });
            }
            Change::Replication { standbys, fixed } => {
                (config.acks, config.chosen) = (standbys, fixed);
            }
            Change::Priority(priority) => config.priority = priority,
            Change::Failsafe(on) => {
                config.failsafe = on;
                config.forget_after = if on { Span::secs(15) } else { Span::ZERO };
            }
            Change::StartTimeout(timeout) => config.start_timeout = timeout,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Change::Ttl(ttl_ms) => write!(f, "ttl {} s", ttl_ms / 1_000),
            Change::Replication { standbys: 0, .. } => f.write_str("asynchronous replication"),
            Change::Replication { standbys, fixed: true } => {
                write!(f, "{standbys} fixed synchronous standby(s)")
            }
            Change::Replication { standbys, fixed: false } => {
                write!(f, "a commit quorum of {standbys} standby(s)")
            }
            Change::Priority(priority) => write!(f, "failover priority {priority}"),
            Change::Failsafe(on) => write!(f, "failsafe mode {}", if on { "on" } else { "off" }),
            Change::StartTimeout(timeout) => write!(f, "primary start timeout {timeout}"),
        }
    }
}

/// The configuration changes of one run.
#[derive(Clone, Debug)]
pub(crate) struct Reconfiguration {
    rng: Rng,
    hosts: HostId,
    /// The highest number of synchronous standbys to configure. Strict mode must survive the loss of a host.
    max_standbys: usize,
    /// The last change of the replication mode that was scheduled.
    replication: Option<Change>,
    /// The remaining edits of configuration files with their true times in microseconds, latest first.
    edits: Vec<(u64, HostId, Change)>,
    /// The `retry_timeout` of all agents.
    pub(crate) retry_timeout: Option<Span>,
    /// For each host, whether its file has changed since its agent last read it.
    pub(crate) unread: [bool; HOSTS_MAX as usize],
    /// For each host, the latest lease deadline that rested on failsafe grants instead of the store.
    failsafe_deadline: [Time; HOSTS_MAX as usize],
}

impl Reconfiguration {
    /// Whether this seed has configuration changes.
    pub(crate) fn applies_to(seed: u64) -> bool {
        CHANGE_SEEDS.contains(&seed) || Rng::new(seed.rotate_left(40)).permille(SEEDS_PERMILLE)
    }

    /// Generates the changes for a fault phase of `length_ms` milliseconds.
    pub(crate) fn new(seed: u64, settings: &PlanSettings, length_ms: u64) -> Reconfiguration {
        let mut changes = Reconfiguration {
            rng: Rng::new(seed.rotate_left(48)),
            hosts: settings.hosts(),
            max_standbys: usize::from(settings.hosts().saturating_sub(1 + u8::from(settings.strict))),
            replication: None,
            edits: Vec::new(),
            retry_timeout: Rng::new(seed.rotate_left(52)).permille(500).then_some(Span::secs(1)),
            unread: Default::default(),
            failsafe_deadline: Default::default(),
        };
        let mut start = 0;
        loop {
            // One change in three follows the previous one closely enough to overlap with its lease transition.
            let is_close = changes.rng.permille(333) || CHANGE_SEEDS.contains(&seed);
            let max_gap_ms = if is_close { settings.ttl_ms } else { 40_000 };
            start += changes.rng.between(0, max_gap_ms * 1_000);
            if start >= length_ms * 1_000 {
                return changes;
            }
            start = changes.roll_out(start);
        }
    }

    /// Schedules a random change for every host, each at its own time from `start` on. Returns the last of these times.
    pub(crate) fn roll_out(&mut self, start: u64) -> u64 {
        let mut change = Change::random(&mut self.rng);
        let spread_us = if self.rng.permille(500) { 50_000 } else { 4_000_000 };
        if let Change::Replication { standbys, .. } = &mut change {
            *standbys = self.max_standbys.min(*standbys);
            self.replication = Some(change);
        }
        let mut end = start;
        for host in 0..self.hosts {
            if let Change::Priority(priority) = &mut change {
                *priority = (*priority + self.rng.between(0, 1) as u32) % 3;
            }
            let at = start + self.rng.between(0, spread_us);
            self.edits.push((at, host, change));
            end = end.max(at);
        }
        self.edits.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
        end
    }

    /// Makes all remaining edits due at `now`, and clears `nofailover` everywhere so that liveness can be required.
    pub(crate) fn finish(&mut self, now: u64) {
        self.edits.iter_mut().for_each(|(at, ..)| *at = now);
        self.edits.splice(0..0, (0..self.hosts).map(|host| (now, host, Change::Priority(1))));
    }

    /// Lowers the number of synchronous standbys to `limit` at `now`, as an operator must if strict mode blocks all commits. Later changes
    /// stay within that limit.
    pub(crate) fn limit_standbys(&mut self, now: u64, limit: usize) {
        self.max_standbys = self.max_standbys.min(limit);
        if let Some(Change::Replication { standbys, fixed }) = self.replication
            && standbys > limit
        {
            let change = Change::Replication { standbys: limit, fixed };
            self.edits.splice(0..0, (0..self.hosts).map(|host| (now, host, change)));
        }
    }

    /// Removes the next edit if it is due by the time `until`.
    pub(crate) fn pop_due(&mut self, until: u64) -> Option<(u64, HostId, Change)> {
        self.edits.pop_if(|(at, ..)| *at <= until)
    }

    /// Checks that the lease in the store outlasts the primary's kill deadline. A TTL that is lowered in the store too early,
    /// or raised on the leader too early, violates this even if no failover happens to follow.
    pub(crate) fn check_lease(&mut self, world: &World) -> Result<(), String> {
        for ((host, machine), failsafe) in (0..).zip(&world.hosts).zip(&mut self.failsafe_deadline) {
            if let Some(node) = machine.node().filter(|node| node.is_in_failsafe()) {
                *failsafe = node.lease_deadline().unwrap_or_default().max(*failsafe);
            }
            let Some(lease) = &world.store.view.lease else { continue };
            let Guard::Armed { epoch, until } = machine.guard.status() else { continue };
            let leads = lease.holder == *world.setup.name(host) && lease.epoch == epoch;
            let exempt = until == NEVER || until <= *failsafe || world.record.forgotten.is_some();
            if !leads || exempt || !machine.postgres.can_acknowledge() {
                continue;
            }
            let expiry = world.record.beaten.saturating_add(lease.ttl.0);
            let overlap = machine.clock.when(until).saturating_sub(expiry);
            if overlap > 0 {
                let (host, overlap) = (name(host), Span(overlap));
                return Err(format!("the lease of {host} expires {overlap} before its kill deadline"));
            }
        }
        Ok(())
    }
}

/// Checks one [`Input::Configure`] that turned the node `before` into `after`.
pub(crate) fn check_delivery(before: &Node, after: &Node, wanted: &Config, now: Time) -> Result<(), String> {
    let me = &wanted.me;
    let never_expires =
        |node: &Node| node.view().lease.as_ref().is_some_and(|it| it.ttl == FOREVER && it.released.is_none());
    let is_frozen = never_expires(after) && wanted.ttl < before.config().ttl;
    if is_frozen && after.config().ttl != before.config().ttl {
        return Err(format!("{me} lowered its ttl in maintenance mode"));
    }
    let may_defer_timings = is_frozen || after.lease().is_some() || matches!(after.role(), Role::Claiming(_));
    if !is_in_effect(after.config(), wanted, may_defer_timings) {
        return Err(format!("{me} did not apply its new configuration"));
    }
    // A timer that happens to be due would act in any call, so compare with a clone that only handles its timer.
    let mut control = before.clone();
    drop(control.step(now, Input::Wake));
    let is_working = match control.role() {
        Role::Primary(_) => {
            matches!(control.instance(), Instance::Primary { .. }) && !control.is_in_failsafe()
        }
        Role::Standby => {
            matches!(control.instance(), Instance::Standby { streaming: true, .. })
                && control.is_leader_current(now)
                && control
                    .view()
                    .lease
                    .as_ref()
                    .is_some_and(|lease| lease.holder != *me && lease.released.is_none())
        }
        _ => false,
    };
    let (expected, role) = (control.role().label(), after.role().label());
    if is_working && role != expected {
        return Err(format!("{me} changed from {expected} to {role} because of a new configuration"));
    }
    // That timer can extend the lease in failsafe mode, which must not happen once the mode is off.
    let unchanged = if control.is_in_failsafe() && !wanted.failsafe { before } else { &control };
    if unchanged.lease_deadline().zip(after.lease_deadline()).is_some_and(|(old, new)| new < old) {
        return Err(format!("{me} shortened its lease for a new configuration"));
    }
    Ok(())
}

/// Checks that in a settled cluster every node runs with all of its configuration file, and the lease has the leader's TTL.
///
/// A restarted agent that resumes its lease keeps a longer TTL in the record until the epoch ends, so that is accepted if
/// `any_resumed` is set.
pub(crate) fn check_settled(world: &World, any_resumed: bool) -> Result<(), String> {
    for (host, machine) in (0..).zip(&world.hosts) {
        let (Some(node), wanted) = (machine.running(), world.config_file(host)) else { continue };
        let lease = world.store.view.lease.as_ref().filter(|lease| lease.holder == wanted.me);
        let is_stale = |ttl: Span| ttl < wanted.ttl || (ttl > wanted.ttl && !any_resumed);
        if !is_in_effect(node.config(), &wanted, false) || lease.is_some_and(|lease| is_stale(lease.ttl)) {
            return Err(format!("{} still uses its old lease timings in a healthy cluster", wanted.me));
        }
    }
    Ok(())
}

fn is_in_effect(actual: &Config, wanted: &Config, ignore_timings: bool) -> bool {
    let Config { ttl, drift, heartbeat_interval, demote_lead, suspect_after, .. } =
        *if ignore_timings { actual } else { wanted };
    // Maintenance mode changes by a command; the field only holds its value at the agent's start.
    *actual
        == Config {
            ttl,
            drift,
            heartbeat_interval,
            demote_lead,
            suspect_after,
            paused: actual.paused,
            ..wanted.clone()
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::fixtures::with_primary;
    use crate::world::host::SimGuard;
    use primacy_core::instance::PersistentState;
    use primacy_core::{Epoch, Incarnation};
    use std::sync::Arc;

    #[test]
    fn detects_ignored_configuration() {
        let old = Config::new("a".into(), Span::secs(5));
        let before = Node::new(Arc::new(old.clone()), Incarnation(1), PersistentState::default(), None);
        for change in [Change::Ttl(10_000), Change::Priority(0), Change::Failsafe(true)] {
            let (mut wanted, mut after) = (old.clone(), before.clone());
            change.apply(&mut wanted, 1_000);
            assert!(check_delivery(&before, &after, &wanted, Time(1)).is_err(), "{change}");
            drop(after.step(Time(1), primacy_core::Input::Configure(Arc::new(wanted.clone()))));
            assert_eq!(check_delivery(&before, &after, &wanted, Time(1)), Ok(()));
        }
    }

    #[test]
    fn detects_kill_deadline_beyond_the_lease() {
        let mut changes = Reconfiguration::new(0, &PlanSettings::quiet(5_000), 0);
        let mut world = with_primary();
        for (until, violates) in [(5_000_000, false), (5_000_001, true)] {
            world.host(0).guard = SimGuard::armed(Epoch(1), Time(until));
            assert_eq!(changes.check_lease(&world).is_err(), violates);
        }
    }
}
