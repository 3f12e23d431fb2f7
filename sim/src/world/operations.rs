//! Simulates the PostgreSQL adapter: executes operations and reports the state of the instance.

use super::event::{Event, HostId, Site};
use super::host::{Message, SimGuard};
use super::output::StepOutput;
use super::postgres::{Data, Process, Timeline};
use super::state::World;
use primacy_core::guard::{self, Decision};
use primacy_core::instance::{
    self, Failure, Foreign, Instance, Observation, Op, Operation, OperationResult, PersistentState,
};
use primacy_core::policy::restore::RESTORED;
use primacy_core::{Epoch, Input, Lsn, OpId, Position};
use std::collections::BTreeMap;

impl World {
    /// Executes the running operation and sends its result.
    pub(crate) fn perform(&mut self, host: HostId, op: OpId, output: &mut StepOutput) -> bool {
        if !self.hosts[usize::from(host)].awake() {
            return false;
        }
        let Some(operation) = self.take_operation(host, op) else { return false };
        let failure = self.execute(host, &operation, output).err();
        self.send_result(host, op, failure, output);
        true
    }

    /// Executes the running operation, but reports it as failed.
    pub(crate) fn perform_as_failed(&mut self, host: HostId, op: OpId, output: &mut StepOutput) -> bool {
        if !self.hosts[usize::from(host)].awake() {
            return false;
        }
        let Some(operation) = self.take_operation(host, op) else { return false };
        let failure = self.execute(host, &operation, output).err();
        // The adapter retries a kill until no process is left, so a kill that succeeded is never reported as
        // failed.
        let timeout = (operation.op != Op::Kill).then_some(Failure::TimedOut);
        self.send_result(host, op, failure.or(timeout), output);
        true
    }

    /// Fails the running operation, with none or part of its effect.
    pub(crate) fn fail(&mut self, host: HostId, op: OpId, output: &mut StepOutput) -> bool {
        if !self.hosts[usize::from(host)].awake() {
            return false;
        }
        let Some(operation) = self.take_operation(host, op) else { return false };
        self.interrupt(host, &operation);
        // A stop that times out escalates to a kill, which fails only if the storage hangs.
        let killed = matches!(operation.op, Op::Stop | Op::Kill) && self.host(host).postgres.kill();
        self.send_result(host, op, (!killed).then_some(Failure::TimedOut), output);
        true
    }

    /// Removes the running operation if it has this ID.
    fn take_operation(&mut self, host: HostId, op: OpId) -> Option<Operation> {
        let (_, operation) = self.host(host).order.take_if(|(id, _)| *id == op)?;
        self.end_operation(host, &operation);
        Some(operation)
    }

    /// The node cannot detect a hang during a promotion, so the hung-primary timer restarts when that ends or is replaced.
    pub(super) fn end_operation(&mut self, host: HostId, operation: &Operation) {
        if operation.op == Op::Promote && self.host(host).postgres.hangs() {
            self.restart_hang_timer(host);
        }
    }

    fn send_result(&mut self, host: HostId, op: OpId, failure: Option<Failure>, output: &mut StepOutput) {
        self.host(host).rewinds = false;
        let postgres = &self.hosts[usize::from(host)].postgres;
        let recovered_to = (postgres.process == Process::Primary).then_some(postgres.began);
        let result = OperationResult { failure, found: self.observe(host), recovered_to };
        self.send(host, Message::Done(op, result), output);
    }

    /// Executes an operation. Like the real adapter, it first rechecks the start deadline and, for operations
    /// that enable writes, the guard.
    pub(crate) fn execute(
        &mut self,
        host: HostId,
        operation: &Operation,
        output: &mut StepOutput,
    ) -> Result<(), Failure> {
        let now = self.local(host);
        if now >= operation.start_by {
            return Err(Failure::TooLate);
        }
        if operation.op.enables_writes()
            && self.step_guard(host, guard::Input::StartPrimary(operation.epoch)) != Some(Decision::Continue)
        {
            return Err(Failure::TooLate);
        }
        let machine = &self.hosts[usize::from(host)].postgres;
        if !matches!(operation.op, Op::Probe | Op::Kill) && machine.hangs() {
            return Err(Failure::TimedOut);
        }
        if !operation.op.replaces_data() && !machine.stuck {
            let saved = self.save(host, &operation.saved);
            let identifies = saved.is_err() && operation.op == Op::Probe && self.awaits_identity(host);
            if identifies || !matches!(operation.op, Op::Probe | Op::Stop | Op::Kill) {
                saved?;
            }
        }
        match &operation.op {
            Op::Probe => Ok(()),
            Op::Initdb => self.initdb(host, operation),
            Op::Clone(from) if from.as_str() == RESTORED => self.install_copy(host, operation),
            Op::Clone(from) => {
                let from = self.setup.host(from).ok_or(Failure::TimedOut)?;
                self.clone_data(host, from, operation)
            }
            Op::Rewind(from) => {
                let from = self.setup.host(from).ok_or(Failure::TimedOut)?;
                self.rewind(host, from, operation)
            }
            Op::Quarantine => self.quarantine(host, operation),
            Op::StartStandby => self.start_standby(host, output),
            Op::StartInPlace => self.start_in_place(host, output),
            Op::Follow(from) => {
                let from = self.setup.host(from).ok_or(Failure::TimedOut)?;
                self.follow(host, from, operation.saved.highest, output)
            }
            Op::CloseSources if self.hosts[usize::from(host)].postgres.replays => Err(Failure::TimedOut),
            Op::CloseSources => self.set_source(host, None),
            Op::Promote => self.promote(host, operation.epoch, output),
            Op::FinishPromotion | Op::Require(_) | Op::Checkpoint if !self.has_sql(host) => {
                Err(Failure::TimedOut)
            }
            Op::FinishPromotion => self.finish_promotion(host, output),
            Op::Require(acks) if self.set_sync_standbys(host, acks, output) => Ok(()),
            Op::Require(_) => Err(Failure::TimedOut),
            Op::Checkpoint => {
                self.checkpoint(host);
                Ok(())
            }
            Op::Stop => self.stop(host, output),
            Op::Kill if self.host(host).postgres.kill() => Ok(()),
            Op::Kill => Err(Failure::TimedOut),
        }
    }

    /// Writes the persistent state, unless it describes a different data directory.
    fn save(&mut self, host: HostId, saved: &PersistentState) -> Result<(), Failure> {
        let awaits_identity =
            self.hosts[usize::from(host)].saved.copy != saved.copy && self.awaits_identity(host);
        let machine = self.host(host);
        if machine.postgres.full {
            return Err(Failure::Other("the disk is full".into()));
        }
        machine.saved.highest = machine.saved.highest.max(saved.highest);
        if machine.saved.copy != saved.copy && !awaits_identity {
            return Err(Failure::TimedOut);
        }
        machine.saved = saved.clone();
        Ok(())
    }

    fn initdb(&mut self, host: HostId, operation: &Operation) -> Result<(), Failure> {
        self.audit_data_dir_id(host, operation);
        let machine = self.host(host);
        if machine.postgres.data.is_some() || machine.postgres.full {
            return Err(Failure::TimedOut);
        }
        machine.postgres.data = Some(Data::new(host));
        machine.saved = operation.saved.clone();
        Ok(())
    }

    fn clone_data(&mut self, host: HostId, from: HostId, operation: &Operation) -> Result<(), Failure> {
        let source = &self.hosts[usize::from(from)].postgres;
        let own = &self.hosts[usize::from(host)].postgres;
        let taken = own.data.is_some() || own.full;
        if !self.linked(host, from) || source.process == Process::Down || source.hangs() || taken {
            return Err(Failure::TimedOut);
        }
        self.audit_data_dir_id(host, operation);
        let source = &self.hosts[usize::from(from)].postgres;
        let data = source.data.clone().map(|data| Data { clean: false, signal: true, ..data });
        let machine = self.host(host);
        machine.postgres.data = data;
        machine.saved = operation.saved.clone();
        Ok(())
    }

    fn linked(&self, host: HostId, other: HostId) -> bool {
        self.passes(Site::Host(host), Site::Host(other)) && self.passes(Site::Host(other), Site::Host(host))
    }

    /// Runs `pg_rewind`. The rewind marker is written first and removed on success.
    fn rewind(&mut self, host: HostId, from: HostId, operation: &Operation) -> Result<(), Failure> {
        let source = &self.hosts[usize::from(from)].postgres;
        let own = &self.hosts[usize::from(host)].postgres;
        let down = own.process == Process::Down && !own.orphans;
        let (Some(data), Some(theirs)) = (own.data.clone(), source.data.clone()) else {
            return Err(Failure::TimedOut);
        };
        if own.full && down {
            self.interrupt(host, operation);
            return Err(Failure::TimedOut);
        }
        if !down || !self.is_rewind_source(host, from, operation.epoch) {
            return Err(Failure::TimedOut);
        }
        if self.is_unrewindable(host, from) {
            return Err(Failure::Hopeless);
        }
        self.audit_discard(host, operation);
        self.audit_data_dir_id(host, operation);
        let machine = self.host(host);
        machine.postgres.data = Some(data.rewound(&theirs));
        machine.saved = PersistentState { rewinding: false, ..operation.saved.clone() };
        Ok(())
    }

    /// Whether `from` is reachable and is the primary of exactly this epoch, not of a later one. A rewind
    /// changes nothing before it has verified this.
    pub(crate) fn is_rewind_source(&self, host: HostId, from: HostId, epoch: Epoch) -> bool {
        let source = &self.hosts[usize::from(from)].postgres;
        let timeline = source.data.as_ref().and_then(|data| data.timeline());
        let intended = timeline.is_some_and(|timeline| timeline.epoch == epoch);
        intended && source.process == Process::Primary && !source.hangs() && self.linked(host, from)
    }

    /// Applies the effects of an interrupted operation. Only a rewind leaves any: the others work in a
    /// temporary directory or are idempotent.
    pub(crate) fn interrupt(&mut self, host: HostId, operation: &Operation) {
        if !matches!(operation.op, Op::Rewind(_)) || !std::mem::take(&mut self.host(host).rewinds) {
            return;
        }
        let own = &self.hosts[usize::from(host)].postgres;
        if own.process != Process::Down || own.orphans || own.stuck || own.data.is_none() {
            return;
        }
        self.audit_discard(host, operation);
        let machine = self.host(host);
        machine.saved = operation.saved.clone();
        if let Some(data) = &mut machine.postgres.data {
            data.torn = true;
        }
    }

    fn quarantine(&mut self, host: HostId, operation: &Operation) -> Result<(), Failure> {
        let now = self.local(host);
        if !self.hosts[usize::from(host)].node().is_none_or(|node| node.may_quarantine(operation, now)) {
            return Err(Failure::TooLate);
        }
        self.audit_quarantine(host);
        if self.hosts[usize::from(host)].postgres.process == Process::Down {
            self.audit_discard(host, operation);
        }
        let machine = self.host(host);
        if machine.postgres.process != Process::Down {
            return Err(Failure::TimedOut);
        }
        if machine.postgres.data.take().is_some() {
            machine.postgres.aside = (machine.postgres.aside + 1).min(1);
        }
        machine.saved = operation.saved.clone();
        Ok(())
    }

    /// Starts PostgreSQL in recovery. No process of an earlier primary is left, so the guard is disarmed.
    pub(crate) fn start_standby(&mut self, host: HostId, output: &mut StepOutput) -> Result<(), Failure> {
        let (replays, acks) = (!self.setup.instant, self.initial_sync_standbys(host));
        let machine = self.host(host);
        let fit = machine.postgres.data.as_ref().is_some_and(|data| !data.damaged);
        if let Some(why) = machine.postgres.start_failure() {
            return Err(why);
        }
        if !fit || machine.postgres.process != Process::Down || machine.postgres.orphans {
            return Err(Failure::TimedOut);
        }
        machine.guard = SimGuard::IDLE;
        (machine.postgres.process, machine.postgres.acks) = (Process::Recovery(None), acks);
        if let Some(data) = &mut machine.postgres.data {
            (data.clean, data.signal) = (false, true);
        }
        machine.postgres.replays = replays;
        output.possible.push(Event::Replayed(host));
        self.may_die_again(host, output);
        Ok(())
    }

    pub(crate) fn start_in_place(&mut self, host: HostId, output: &mut StepOutput) -> Result<(), Failure> {
        self.note_restart(host);
        let acks = self.initial_sync_standbys(host);
        let machine = self.host(host);
        if let Some(why) = machine.postgres.start_failure() {
            return Err(why);
        }
        let Some(data) = &mut machine.postgres.data else { return Err(Failure::TimedOut) };
        if machine.postgres.process != Process::Down {
            return Err(Failure::TimedOut);
        }
        (data.clean, data.signal) = (false, false);
        // The next record differs from the one that the standbys have at its position, so this directory cannot follow them.
        if std::mem::take(&mut data.apparent_end) > data.end {
            machine.given_up = Some(machine.saved.copy);
        }
        machine.postgres.began = data.end;
        data.end = Lsn(data.end.0 + 1);
        data.checkpoint = data.timelines.last().map_or(Epoch(0), |timeline| timeline.epoch);
        (machine.postgres.process, machine.postgres.acks) = (Process::Primary, acks);
        machine.postgres.orphans = false;
        if let Some(first) =
            self.hosts[usize::from(host)].postgres.data.as_ref().and_then(|d| d.timeline().copied())
        {
            self.record.promotions.entry(first.epoch).or_insert(first);
        }
        self.open_for_writes(host, output);
        Ok(())
    }

    fn follow(
        &mut self,
        host: HostId,
        from: HostId,
        epoch: Epoch,
        output: &mut StepOutput,
    ) -> Result<(), Failure> {
        self.set_source(host, Some((self.route(host, from, epoch), epoch)))?;
        output.possible.push(Event::Replicate(host));
        output.possible.push(Event::Probe(from));
        Ok(())
    }

    fn set_source(&mut self, host: HostId, source: Option<(HostId, Epoch)>) -> Result<(), Failure> {
        let Process::Recovery(known) = &mut self.host(host).postgres.process else {
            return Err(Failure::TimedOut);
        };
        *known = source;
        Ok(())
    }

    /// Promotes PostgreSQL to the timeline `epoch`. The end-of-recovery record is that timeline's first
    /// record.
    pub(crate) fn promote(
        &mut self,
        host: HostId,
        epoch: Epoch,
        output: &mut StepOutput,
    ) -> Result<(), Failure> {
        // PostgreSQL checkpoints by itself after a promotion, at once or much later. Seeded runs alternate
        // between both.
        let instant = self.setup.instant;
        let at_once = if instant { !self.setup.bounds.late_checkpoints } else { epoch.0.is_multiple_of(2) };
        let machine = self.host(host);
        let Process::Recovery(_) = machine.postgres.process else { return Err(Failure::TimedOut) };
        if machine.postgres.replays {
            return Err(Failure::TimedOut);
        }
        if machine.postgres.full {
            self.postgres_dies(host, output);
            return Err(Failure::TimedOut);
        }
        let Some(data) = &mut machine.postgres.data else { return Err(Failure::TimedOut) };
        let timeline = Timeline { epoch, by: host, start: data.end };
        machine.postgres.began = data.end;
        data.timelines.push(timeline);
        data.apparent_end = Lsn(0);
        data.signal = false;
        data.end = Lsn(data.end.0 + 1);
        if at_once {
            data.checkpoint = epoch;
        }
        machine.postgres.process = Process::Primary;
        machine.postgres.paused = false;
        self.audit_switchover(host, epoch);
        if !instant {
            self.record.opened.insert(epoch, self.now);
        }
        // A store that was rolled back can grant a number again.
        if self.record.promotions.insert(epoch, timeline).is_some() && self.record.forgotten.is_none() {
            self.record.reused = Some(epoch);
        }
        self.open_for_writes(host, output);
        Ok(())
    }

    /// Finishes a promotion by writing its deferred checkpoint.
    fn finish_promotion(&mut self, host: HostId, output: &mut StepOutput) -> Result<(), Failure> {
        let machine = self.host(host);
        if machine.postgres.process != Process::Primary {
            return Err(Failure::TimedOut);
        }
        self.checkpoint(host);
        output.possible.push(Event::Probe(host));
        Ok(())
    }

    fn checkpoint(&mut self, host: HostId) {
        let machine = self.host(host);
        if let Some(data) =
            machine.postgres.data.as_mut().filter(|_| machine.postgres.process == Process::Primary)
        {
            data.checkpoint = data.timelines.last().map_or(Epoch(0), |timeline| timeline.epoch);
        }
    }

    /// Enables client commits and replication on a server that has just become writable.
    fn open_for_writes(&mut self, host: HostId, output: &mut StepOutput) {
        self.sql_returns(host);
        output.possible.push(Event::Commit(host));
        self.may_die_again(host, output);
        self.enable_replication(host, output);
    }

    /// Stops PostgreSQL cleanly. A primary first sends all WAL up to the shutdown checkpoint to its streaming
    /// standbys.
    pub(crate) fn stop(&mut self, host: HostId, output: &mut StepOutput) -> Result<(), Failure> {
        let machine = self.host(host);
        let wrote = machine.postgres.process == Process::Primary;
        if let Some(data) = &mut machine.postgres.data {
            data.clean |= machine.postgres.process != Process::Down;
            data.end = Lsn(data.end.0 + u64::from(wrote));
            if let Some(timeline) = data.timelines.last().filter(|_| wrote) {
                data.checkpoint = timeline.epoch;
            }
        }
        if wrote {
            let all = 0..self.hosts.len() as HostId;
            let receivers: Vec<_> = all.filter(|other| self.streams(*other) == Some(host)).collect();
            for receiver in receivers {
                self.replicate(receiver, output);
            }
        }
        let machine = self.host(host);
        machine.postgres.process = Process::Down;
        machine.postgres.orphans = false;
        machine.postgres.replays = false;
        machine.postgres.paused = false;
        Ok(())
    }

    /// The result of probing this host's instance now.
    pub fn observe(&self, host: HostId) -> Observation {
        let machine = &self.hosts[usize::from(host)];
        if machine.postgres.hangs() {
            return Observation::NOTHING;
        }
        Observation { instance: self.probed(host), saved: Some(machine.saved.clone()) }
    }

    pub(crate) fn instance(&self, host: HostId) -> Instance {
        let postgres = &self.hosts[usize::from(host)].postgres;
        let Some(data) = &postgres.data else { return Instance::Absent };
        let known = self.hosts[usize::from(host)].node().and_then(|node| node.instance().data());
        let forks = data.forks_like(known.map(|known| &known.forks));
        let position = Position { lsn: data.end.max(data.apparent_end), ..data.position() };
        let observed = instance::Data { system: data.system, position, forks };
        match postgres.process {
            Process::Down if data.damaged => Instance::Foreign(Foreign::Damaged),
            Process::Down => Instance::Stopped { data: observed, clean: data.clean, signal: data.signal },
            Process::Recovery(source) => {
                let upstream = source.map(|(from, _)| from);
                let source = source.map(|(from, epoch)| (self.followed_leader(host, from, epoch), epoch));
                let named = source.map(|(from, epoch)| (self.setup.name(from).clone(), epoch));
                let (streaming, ready) = (self.streams(host).is_some(), !postgres.replays);
                let starved = source.is_some_and(|(from, _)| {
                    upstream == Some(from)
                        && !self.is_remote(from)
                        && self.lacks_required_wal(host, from, data)
                });
                Instance::Standby { data: observed, source: named, streaming, ready, starved }
            }
            Process::Primary => self.primary(host, data, observed),
        }
    }

    /// Whether the upstream is reachable and has already recycled the WAL that this standby needs next.
    fn lacks_required_wal(&self, host: HostId, from: HostId, data: &Data) -> bool {
        let source = &self.hosts[usize::from(from)].postgres;
        let asked = self.linked(host, from) && source.process != Process::Down && !source.hangs();
        asked
            && source
                .data
                .as_ref()
                .is_some_and(|theirs| data.end < theirs.kept_from || self.has_diverged(host, from))
    }

    fn primary(&self, host: HostId, data: &Data, observed: instance::Data) -> Instance {
        let epoch = data.timeline().map_or(Epoch(0), |timeline| timeline.epoch);
        let mut connected = BTreeMap::new();
        for other in 0..self.hosts.len() as HostId {
            if self.streams(other) == Some(host)
                && let Some(data) = &self.hosts[usize::from(other)].postgres.data
            {
                connected.insert(self.setup.name(other).clone(), data.end);
            }
        }
        let followers = self.reported_followers(host, connected.clone());
        let left_out = connected.into_keys().filter(|name| !followers.contains_key(name)).collect();
        let position = Position { epoch, lsn: observed.position.lsn };
        let checkpointed = data.checkpoint == epoch;
        let acks = self.hosts[usize::from(host)].postgres.acks.clone();
        Instance::Primary {
            data: instance::Data { position, ..observed },
            followers,
            left_out,
            checkpointed,
            acks,
        }
    }

    /// Probes the instance, unless an operation is running. The probe also kills sessions that outlived their
    /// postmaster.
    pub(crate) fn probe(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        if !machine.listens() || machine.order.is_some() {
            return false;
        }
        if machine.postgres.process == Process::Down {
            machine.postgres.orphans = false;
        }
        self.count_full_disk_probes(host);
        self.count_unreported_rollback(host);
        let observation = self.observe(host);
        self.reroute(host, output);
        self.feed_input(host, Input::Instance(observation), output)
    }

    pub(crate) fn probe_fails(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        if !machine.listens() || machine.order.is_some() {
            return false;
        }
        self.feed_input(host, Input::Instance(Observation::NOTHING), output)
    }
}
