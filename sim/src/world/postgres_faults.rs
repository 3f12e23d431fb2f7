//! Instances that are ill: their processes are there and do nothing, or they don't start, don't stay, can't write.

use super::event::{Event, Fault, HostId};
use super::postgres::{Postgres, Process};
use super::{StepOutput, World};
use primacy_core::instance::Failure;
use primacy_core::{Lsn, Role};

/// So many records are lost at most when the storage had confirmed what it hadn't written.
const LOST_WRITES: u64 = 200;

impl World {
    /// All processes of the instance are stopped (SIGSTOP).
    pub(crate) fn postgres_hangs(&mut self, host: HostId) -> bool {
        let one = self.host(host);
        let changes = one.awake() && one.postgres.process != Process::Down && !one.postgres.hangs();
        if changes {
            one.postgres.stopped = true;
            self.count_from_now(host);
        }
        changes
    }

    /// They go on.
    pub(crate) fn postgres_goes_on(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        std::mem::take(&mut self.host(host).postgres.stopped) && self.go_on(host, trail)
    }

    /// Whoever reads or writes waits, and can't even be killed as long as that lasts.
    pub(crate) fn storage_hangs(&mut self, host: HostId) -> bool {
        let one = self.host(host);
        if !one.awake() || std::mem::replace(&mut one.postgres.stuck, true) {
            return false;
        }
        self.count_from_now(host);
        true
    }

    /// From now on somebody could notice that the instance hangs.
    pub(crate) fn count_from_now(&mut self, host: HostId) {
        self.host(host).postgres.hangs_since = if self.setup.instant { 0 } else { self.now };
    }

    /// The storage answers again. What was killed meanwhile is gone now, and has told nobody anything.
    pub(crate) fn storage_goes_on(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let postgres = &mut self.host(host).postgres;
        if !std::mem::take(&mut postgres.stuck) {
            return false;
        }
        if std::mem::take(&mut postgres.doomed) {
            postgres.die();
        }
        self.go_on(host, trail)
    }

    /// PostgreSQL begins no stream while replay is paused, and forgets about it at its next start.
    pub(crate) fn replay_paused(&mut self, host: HostId) -> bool {
        let one = self.host(host);
        let answers = one.awake() && !one.postgres.hangs() && !one.postgres.replays;
        let recovers = matches!(one.postgres.process, Process::Recovery(_));
        answers && recovers && !std::mem::replace(&mut one.postgres.paused, true)
    }

    pub(crate) fn replay_resumed(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        trail.possible.push(Event::Replicate(host));
        self.quicken(host, trail);
        std::mem::take(&mut self.host(host).postgres.paused)
    }

    pub(crate) fn storage_quick(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        self.quicken(host, trail);
        self.count_from_now(host);
        std::mem::take(&mut self.host(host).postgres.slow)
    }

    /// What was held up is soon done.
    fn quicken(&self, host: HostId, trail: &mut StepOutput) {
        let order = self.hosts[usize::from(host)].order.as_ref();
        trail.possible.extend(order.map(|(op, _)| Event::Perform(host, *op)));
    }

    /// It had said that they were durable: a cache without a battery, a disk that lies, or an older copy of all of it. That
    /// a timeline has begun isn't forgotten: its history file is synced by itself, and more than once.
    pub(crate) fn writes_lost(&mut self, host: HostId) -> bool {
        let one = self.host(host);
        let Some(data) = one.postgres.data.as_mut().filter(|_| !one.up) else { return false };
        let first = data.timeline().map_or(Lsn(0), |timeline| Lsn(timeline.start.0 + 1));
        let left = Lsn(data.end.0.saturating_sub(LOST_WRITES)).max(first).min(data.end);
        let lost = std::mem::replace(&mut data.end, left) != left;
        data.clean &= !lost;
        self.record.forgetful |= lost;
        lost
    }

    /// Standbys go on receiving. A primary that hangs may have had nobody to hand over to until now.
    pub(crate) fn storage_freed(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        trail.possible.push(Event::Replicate(host));
        let freed = std::mem::take(&mut self.host(host).postgres.full);
        let others = (0..self.hosts.len() as HostId).filter(|other| freed && *other != host);
        for other in others.collect::<Vec<_>>() {
            if self.hosts[usize::from(other)].postgres.hangs() {
                self.count_from_now(other);
            }
        }
        freed
    }

    /// Counts the looks after which a primary without room still leads, though another member could.
    pub(crate) fn count_clinging(&mut self, host: HostId) {
        let one = &self.hosts[usize::from(host)];
        // Without the store it can't be handed to anybody.
        let leads = one
            .running()
            .is_some_and(|node| matches!(node.role(), Role::Primary(_)) && !node.is_in_failsafe());
        let leads = leads && !one.paused && self.has_sql(host);
        let clings = one.postgres.full
            && leads
            && (0..self.hosts.len() as HostId).any(|other| self.could_lead(other, host));
        let clung = &mut self.host(host).postgres.clung;
        *clung = if clings { clung.saturating_add(1) } else { 0 };
    }

    fn could_lead(&self, other: HostId, primary: HostId) -> bool {
        let (config, copy) =
            (&self.setup.configs[usize::from(other)], self.hosts[usize::from(other)].saved.copy);
        let end =
            |host: HostId| self.hosts[usize::from(host)].postgres.data.as_ref().map_or(0, |data| data.end.0);
        let view = &self.store.view;
        let listed =
            view.rule.as_ref().is_some_and(|rule| rule.quorum.members.get(&config.me) == Some(&copy));
        let able = view.members.get(&config.me).is_some_and(|member| member.priority > 0);
        let near = end(primary).saturating_sub(end(other)) <= config.lag_bytes_max;
        listed && able && near && self.streams(other) == Some(primary)
    }

    pub(crate) fn postgres_keeps_dying(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        let changes = !std::mem::replace(&mut self.host(host).postgres.keeps_dying, true);
        self.may_die_again(host, trail);
        changes
    }

    /// It has started, been promoted, or become ill.
    pub(crate) fn may_die_again(&mut self, host: HostId, trail: &mut StepOutput) {
        if self.hosts[usize::from(host)].postgres.keeps_dying {
            trail.possible.push(Event::Fault(Fault::PostgresDiesAgain(host)));
        }
    }

    pub(crate) fn postgres_mended(&mut self, host: HostId) -> bool {
        let postgres = &mut self.host(host).postgres;
        let refuses = std::mem::take(&mut postgres.refuses);
        std::mem::take(&mut postgres.keeps_dying) || refuses
    }

    fn go_on(&mut self, host: HostId, trail: &mut StepOutput) -> bool {
        trail.possible.extend([Event::Look(host), Event::Replicate(host), Event::Replayed(host)]);
        self.offer(host, trail);
        true
    }
}

impl Postgres {
    /// Whether its processes do nothing: no statement is answered, no WAL sent or received.
    pub fn hangs(&self) -> bool {
        self.stopped || self.stuck
    }

    /// Why it doesn't start now, if so.
    pub fn start_failure(&self) -> Option<Failure> {
        let why = [(self.full, "there is no room"), (self.refuses, "PostgreSQL refuses its settings")];
        why.into_iter().find_map(|(holds, why)| holds.then(|| Failure::Other(why.into())))
    }

    /// Every process is killed. Says whether all are gone: those that wait for the storage only go when it answers.
    pub fn kill(&mut self) -> bool {
        if self.stuck && self.process != Process::Down {
            self.doomed = true;
            self.orphans = false;
            return false;
        }
        self.die();
        true
    }
}
