//! Faults of PostgreSQL and its storage: hangs, failed starts, crash loops, full disks and lost writes.

use super::event::{Event, Fault, HostId};
use super::output::StepOutput;
use super::postgres::{Postgres, Process};
use super::state::World;
use primacy_core::Role;
use primacy_core::instance::Failure;

/// The maximum number of WAL records lost when storage confirmed writes that were not durable.
const LOST_WRITES: u64 = 200;

impl World {
    /// All processes of the instance are stopped (SIGSTOP).
    pub(crate) fn postgres_hangs(&mut self, host: HostId) -> bool {
        let machine = self.host(host);
        let changes =
            machine.awake() && machine.postgres.process != Process::Down && !machine.postgres.hangs();
        if changes {
            machine.postgres.stopped = true;
            self.restart_hang_timer(host);
        }
        changes
    }

    /// Resumes the instance's processes (SIGCONT).
    pub(crate) fn postgres_resumes(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        std::mem::take(&mut self.host(host).postgres.stopped) && self.resume_instance(host, output)
    }

    /// Blocks disk I/O. A process that waits for I/O cannot even be killed until it completes.
    pub(crate) fn storage_hangs(&mut self, host: HostId) -> bool {
        let machine = self.host(host);
        if !machine.awake() || std::mem::replace(&mut machine.postgres.stuck, true) {
            return false;
        }
        self.restart_hang_timer(host);
        true
    }

    /// Restarts the timer of the hung-primary invariant, because a hang can be acted on only from now on.
    pub(crate) fn restart_hang_timer(&mut self, host: HostId) {
        self.host(host).postgres.hangs_since = if self.setup.instant { 0 } else { self.now };
    }

    /// Unblocks disk I/O. Processes that were killed meanwhile exit without acknowledging anything.
    pub(crate) fn storage_resumes(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let postgres = &mut self.host(host).postgres;
        if !std::mem::take(&mut postgres.stuck) {
            return false;
        }
        if std::mem::take(&mut postgres.doomed) {
            postgres.die();
        }
        self.resume_instance(host, output)
    }

    /// Pauses replay. PostgreSQL starts no WAL stream while paused, and a restart clears the pause.
    pub(crate) fn replay_paused(&mut self, host: HostId) -> bool {
        let machine = self.host(host);
        let answers = machine.awake() && !machine.postgres.hangs() && !machine.postgres.replays;
        let recovers = matches!(machine.postgres.process, Process::Recovery(_));
        answers && recovers && !std::mem::replace(&mut machine.postgres.paused, true)
    }

    pub(crate) fn replay_resumed(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        output.possible.push(Event::Replicate(host));
        self.reschedule_operation(host, output);
        let postgres = &mut self.host(host).postgres;
        postgres.process != Process::Primary && std::mem::take(&mut postgres.paused)
    }

    pub(crate) fn storage_quick(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        self.reschedule_operation(host, output);
        self.restart_hang_timer(host);
        std::mem::take(&mut self.host(host).postgres.slow)
    }

    /// Reschedules the running operation, which a fault had slowed down.
    fn reschedule_operation(&self, host: HostId, output: &mut StepOutput) {
        let operation = self.hosts[usize::from(host)].order.as_ref();
        output.possible.extend(operation.map(|(op, _)| Event::Perform(host, *op)));
    }

    /// Loses WAL that the storage had confirmed as durable, as a volatile cache or a restored snapshot would.
    pub(crate) fn writes_lost(&mut self, host: HostId) -> bool {
        !self.host(host).up && self.shorten_wal(host)
    }

    /// The same loss on a stopped server, whose host may be running.
    pub(crate) fn shorten_wal(&mut self, host: HostId) -> bool {
        let Some(data) = &mut self.hosts[usize::from(host)].postgres.data else { return false };
        let before = data.clone();
        if !data.shorten(LOST_WRITES) {
            return false;
        }
        self.record.excuse_lost_writes(&before, data);
        self.record.forgetful = true;
        true
    }

    pub(crate) fn wal_lost(&mut self, host: HostId, records: u8, output: &mut StepOutput) -> bool {
        let has_crashed = self.postgres_dies(host, output);
        let postgres = &mut self.host(host).postgres;
        let is_shorter = postgres.process == Process::Down
            && postgres.data.as_mut().is_some_and(|data| data.shorten(records.into()));
        self.record.forgetful |= is_shorter;
        has_crashed || is_shorter
    }

    pub(crate) fn wal_damaged(&mut self, host: HostId, records: u8, output: &mut StepOutput) -> bool {
        if let Some(data) = &mut self.host(host).postgres.data {
            data.apparent_end = data.end;
        }
        self.wal_lost(host, records, output)
    }

    /// Frees disk space, so that the standby receives WAL again. A hung primary may have had no successor
    /// until now, so its timer restarts.
    pub(crate) fn storage_freed(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        output.possible.push(Event::Replicate(host));
        let freed = std::mem::take(&mut self.host(host).postgres.full);
        let others = (0..self.hosts.len() as HostId).filter(|other| freed && *other != host);
        for other in others.collect::<Vec<_>>() {
            if self.hosts[usize::from(other)].postgres.hangs() {
                self.restart_hang_timer(other);
            }
        }
        freed
    }

    /// Counts the consecutive probes at which a primary with a full disk still leads although a standby could
    /// take over.
    pub(crate) fn count_full_disk_probes(&mut self, host: HostId) {
        let machine = &self.hosts[usize::from(host)];
        // In failsafe mode the store is unreachable, so a switchover is impossible.
        let leads = machine
            .running()
            .is_some_and(|node| matches!(node.role(), Role::Primary(_)) && !node.is_in_failsafe());
        let leads = leads && !machine.paused && self.has_sql(host);
        let keeps_lease = machine.postgres.full
            && leads
            && (0..self.hosts.len() as HostId).any(|other| self.could_lead(other, host));
        // A long lease can outlast an outage of the store without failsafe mode.
        let is_cut_off = machine.running().is_some_and(|node| {
            self.local(host)
                > node.unchanged_since() + node.config().heartbeat_interval + node.config().store_timeout
        });
        let probes = &mut self.host(host).postgres.clung;
        *probes = if keeps_lease { probes.saturating_add(u8::from(!is_cut_off)) } else { 0 };
    }

    fn could_lead(&self, other: HostId, primary: HostId) -> bool {
        let (config, data_dir) =
            (&self.setup.configs[usize::from(other)], self.hosts[usize::from(other)].saved.copy);
        let end =
            |host: HostId| self.hosts[usize::from(host)].postgres.data.as_ref().map_or(0, |data| data.end.0);
        let view = &self.store.view;
        let listed = view
            .quorum_record
            .as_ref()
            .is_some_and(|quorum_record| quorum_record.quorum.members.get(&config.me) == Some(&data_dir));
        let able = view.members.get(&config.me).is_some_and(|member| member.priority > 0);
        let near = end(primary).saturating_sub(end(other)) <= config.lag_bytes_max;
        // The shutdown cannot send a stalled standby the commits that it lacks.
        let would_lose = self.hosts[usize::from(other)].postgres.stalls && end(other) < end(primary);
        listed && able && near && !would_lose && self.streams(other) == Some(primary)
    }

    pub(crate) fn postgres_keeps_dying(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let changes = !std::mem::replace(&mut self.host(host).postgres.keeps_dying, true);
        self.may_die_again(host, output);
        changes
    }

    /// Schedules the next crash of a crash loop. Called after each start and promotion, and when the fault
    /// begins.
    pub(crate) fn may_die_again(&mut self, host: HostId, output: &mut StepOutput) {
        if self.hosts[usize::from(host)].postgres.keeps_dying {
            output.possible.push(Event::Fault(Fault::PostgresDiesAgain(host)));
        }
    }

    pub(crate) fn postgres_repaired(&mut self, host: HostId) -> bool {
        let postgres = &mut self.host(host).postgres;
        let refuses = std::mem::take(&mut postgres.refuses);
        std::mem::take(&mut postgres.keeps_dying) || refuses
    }

    pub(super) fn resume_instance(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        output.possible.extend([Event::Probe(host), Event::Replicate(host), Event::Replayed(host)]);
        self.enable_replication(host, output);
        true
    }
}

impl Postgres {
    /// Whether the processes are blocked: no statement is answered and no WAL is sent or received.
    pub fn hangs(&self) -> bool {
        self.stopped || self.stuck || self.is_suspended()
    }

    /// The reason why a start would fail now, if any.
    pub(crate) fn start_failure(&self) -> Option<Failure> {
        let why = [(self.full, "the disk is full"), (self.refuses, "PostgreSQL refuses its settings")];
        why.into_iter().find_map(|(holds, why)| holds.then(|| Failure::Other(why.into())))
    }

    /// Kills all processes and returns whether they are gone. Processes blocked in disk I/O exit only when it
    /// completes.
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
