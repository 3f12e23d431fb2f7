//! Applies faults and repairs to the world.

use super::event::{Event, Fault, HostId, Site};
use super::host::{Agent, Envelope, Message, SimGuard};
use super::output::StepOutput;
use super::postgres::{BY_HAND, Process, Timeline};
use super::state::World;
use primacy_core::Epoch;
use primacy_core::Guard;
use primacy_core::store::WatchEvent;

impl World {
    /// Applies a fault. Returns false if it is not possible in this state or changes nothing.
    pub(crate) fn fault(&mut self, fault: Fault, output: &mut StepOutput) -> bool {
        match fault {
            Fault::AgentDies(host) => self.agent_dies(host),
            Fault::AgentDiesAfterOrder(host) => self.agent_dies_after_operation(host, output),
            Fault::AgentDiesRewinding(host) => !std::mem::replace(&mut self.host(host).dies_rewinding, true),
            Fault::OperatorImpatient(host) => !std::mem::replace(&mut self.host(host).impatient, true),
            Fault::AgentStarts(host) => self.agent_starts(host, output),
            Fault::TtlChanged(host) => {
                let machine = self.host(host);
                machine.patient = !machine.patient;
                true
            }
            Fault::ModeChanged(host) if self.is_remote(host) => self.request_site_change(host),
            Fault::ModeChanged(host) => {
                let machine = self.host(host);
                machine.trusting = !machine.trusting;
                true
            }
            Fault::AgentFreezes(host) => self.agent_freezes(host),
            Fault::AgentFreezesAsking(host) => !std::mem::replace(&mut self.host(host).freezes_asking, true),
            Fault::AgentThaws(host) => self.agent_thaws(host, output),
            Fault::PostgresDies(host) => self.postgres_dies(host, output),
            Fault::PostgresHangs(host) => self.postgres_hangs(host),
            Fault::PostgresGoesOn(host) => self.postgres_resumes(host, output),
            Fault::StorageHangs(host) => self.storage_hangs(host),
            Fault::StorageGoesOn(host) => self.storage_resumes(host, output),
            Fault::ReplayPaused(host) => self.replay_paused(host),
            Fault::ReplayResumed(host) => self.replay_resumed(host, output),
            Fault::WalStalls(host) => !std::mem::replace(&mut self.host(host).postgres.stalls, true),
            Fault::WalFlows(host) => {
                output.possible.push(Event::Replicate(host));
                std::mem::take(&mut self.host(host).postgres.stalls)
            }
            Fault::WaitsCancelled(host) => self.waits_cancelled(host),
            Fault::WaitsKept(host) => std::mem::take(&mut self.host(host).postgres.hasty),
            Fault::StorageSlow(host) => !std::mem::replace(&mut self.host(host).postgres.slow, true),
            Fault::StorageQuick(host) => self.storage_quick(host, output),
            Fault::StorageFull(host) => !std::mem::replace(&mut self.host(host).postgres.full, true),
            Fault::StorageFreed(host) => self.storage_freed(host, output),
            Fault::PostgresRefuses(host) => !std::mem::replace(&mut self.host(host).postgres.refuses, true),
            Fault::PostgresKeepsDying(host) => self.postgres_keeps_dying(host, output),
            Fault::PostgresDiesAgain(host) => {
                self.hosts[usize::from(host)].postgres.keeps_dying && self.postgres_dies(host, output)
            }
            Fault::PostgresMended(host) => self.postgres_repaired(host),
            Fault::PrimarySlows(host) => self.primary_slows(host),
            Fault::StandbyLosesSql(host) => self.standby_loses_sql(host),
            Fault::SqlReturns(host) => self.sql_returns(host),
            Fault::GuardDies(host) => self.guard_dies(host, output),
            Fault::HostDies(host) => self.host_dies(host),
            Fault::WritesLost(host) => self.writes_lost(host),
            Fault::WalLost(host, records) => self.wal_lost(host, records, output),
            Fault::WalDamaged(host, records) => self.wal_damaged(host, records, output),
            Fault::HostStarts(host) => self.host_starts(host, output),
            Fault::HostSuspends(host) => self.host_suspends(host),
            Fault::HostWakes(host) => self.host_wakes(host, output),
            Fault::Cut(from, to) => from != to && self.cuts.insert((from, to)),
            Fault::Heal(from, to) => self.heal(from, to, output),
            Fault::StoreDown => std::mem::take(&mut self.store.up),
            Fault::StoreUp => self.store_up(output),
            Fault::WatchBreaks(host) => self.watch_breaks(host, output) && self.delay_watch_notice(host),
            Fault::RestoreDrill => self.restore_drill(output),
            Fault::LeaderKeyGone => self.leader_key_gone(output),
            Fault::ControlLost(host) => self.control_lost(host, output),
            Fault::ControlPutBack(host) => self.control_put_back(host, output),
            Fault::StoreWiped => self.store_wiped(output),
            Fault::StoreBackedUp => self.store_backed_up(),
            Fault::StoreRestored => self.store_restored(output),
            Fault::StoreRebuilt => self.store_rebuilt(output),
            Fault::WalRecycled => self.wal_recycled(),
            Fault::PromotedByHand(host) if self.is_remote(host) => self.remote_fails_over(host),
            Fault::PromotedByHand(host) => self.manual_promotion(host, output),
            Fault::Paused => self.set_pause(true, output),
            Fault::Resumed => self.set_pause(false, output),
            Fault::StoppedByHand(host) => self.manual_stop(host, output),
            Fault::StartedByHand(host) => self.manual_start(host, output),
        }
    }

    pub(crate) fn agent_dies(&mut self, host: HostId) -> bool {
        if matches!(self.hosts[usize::from(host)].agent, Agent::Down) {
            return false;
        }
        self.host(host).agent = Agent::Down;
        self.drop_agent_state(host);
        true
    }

    fn waits_cancelled(&mut self, host: HostId) -> bool {
        let began = !std::mem::replace(&mut self.host(host).postgres.hasty, true);
        self.acknowledge(host);
        began
    }

    fn control_lost(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        let stopped = machine.postgres.process == Process::Down && machine.order.is_none();
        let Some(data) = machine.postgres.data.as_mut().filter(|data| stopped && !data.torn) else {
            return false;
        };
        data.damaged = true;
        output.possible.push(Event::Probe(host));
        true
    }

    fn control_put_back(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let data = self.host(host).postgres.data.as_mut();
        if !data.is_some_and(|data| std::mem::take(&mut data.damaged)) {
            return false;
        }
        self.agent_dies(host);
        self.agent_starts(host, output);
        true
    }

    fn wal_recycled(&mut self) -> bool {
        let mut any = false;
        for machine in self.hosts.iter_mut().filter(|machine| machine.postgres.process == Process::Primary) {
            if let Some(data) = &mut machine.postgres.data {
                any |= std::mem::replace(&mut data.kept_from, data.end) < data.end;
            }
        }
        any
    }

    fn agent_dies_after_operation(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        let Some((_, operation)) = machine.order.take() else { return false };
        if !machine.awake() {
            return false;
        }
        // The agent dies before it could read the result.
        drop(self.execute(host, &operation, output));
        self.agent_dies(host)
    }

    fn agent_starts(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        if !matches!(machine.agent, Agent::Down) || !machine.awake() || self.is_remote(host) {
            return false;
        }
        self.start_agent(host, output);
        true
    }

    pub(crate) fn agent_freezes(&mut self, host: HostId) -> bool {
        let machine = self.host(host);
        machine.freezes_asking = false;
        match std::mem::replace(&mut machine.agent, Agent::Down) {
            Agent::Up(node) => {
                machine.agent = Agent::Frozen(node);
                true
            }
            other => {
                machine.agent = other;
                false
            }
        }
    }

    fn agent_thaws(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        machine.freezes_asking = false;
        match std::mem::replace(&mut machine.agent, Agent::Down) {
            Agent::Frozen(node) => {
                machine.agent = Agent::Up(node);
                self.resume_host(host, output);
                true
            }
            other => {
                machine.agent = other;
                false
            }
        }
    }

    /// Re-enables a host's pending events after a freeze or suspend, including the messages that arrived
    /// meanwhile.
    fn resume_host(&mut self, host: HostId, output: &mut StepOutput) {
        self.restart_hang_timer(host);
        let flights = self.flights.iter().filter(|envelope| envelope.host == host);
        output.possible.extend(flights.map(|envelope| Event::Deliver(envelope.id)));
        let machine = &self.hosts[usize::from(host)];
        output.possible.extend(machine.waiting.iter().map(|(op, _)| Event::Expire(host, *op)));
        // An externally driven agent has its own timers.
        output.possible.extend((!self.setup.outside).then_some(Event::Wake(host)));
        output.possible.extend([Event::Probe(host), Event::Replicate(host)]);
        output.possible.extend(machine.order.as_ref().map(|(op, _)| Event::Perform(host, *op)));
        self.enable_replication(host, output);
        if matches!(machine.guard.status(), Guard::Armed { .. }) {
            output.possible.push(Event::GuardFires(host));
        }
    }

    /// Crashes PostgreSQL. The guard notices the postmaster's exit at once, kills the remaining processes and
    /// notifies the agent.
    pub(crate) fn postgres_dies(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        if machine.postgres.process == Process::Down || machine.postgres.stuck || !machine.awake() {
            return false;
        }
        if machine.postgres.is_suspended() {
            output.possible.push(Event::GuardFires(host));
        }
        machine.postgres.die();
        self.abort_operation(host, output);
        output.possible.push(Event::Probe(host));
        true
    }

    /// Kills the guard. The kernel kills the postmaster with its parent, but a busy session continues for a
    /// moment. A running agent notices the guard's exit at once.
    fn guard_dies(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        if machine.guard == SimGuard::Dead || !machine.awake() {
            return false;
        }
        machine.guard = SimGuard::Dead;
        if machine.postgres.process != Process::Down {
            // Sessions that were already killed or suspended cannot commit.
            let sessions = machine.postgres.process == Process::Primary && machine.postgres.can_acknowledge();
            machine.postgres.die();
            machine.postgres.orphans = sessions;
            output.possible.push(Event::OrphansEnd(host));
        }
        self.abort_operation(host, output);
        self.send_guard_status(host, output);
        true
    }

    /// Schedules the end of an operation whose instance has died, so that it fails.
    fn abort_operation(&mut self, host: HostId, output: &mut StepOutput) {
        let operation = self.hosts[usize::from(host)].order.as_ref();
        output.possible.extend(operation.map(|(op, _)| Event::Perform(host, *op)));
    }

    fn host_dies(&mut self, host: HostId) -> bool {
        let machine = self.host(host);
        if !std::mem::take(&mut machine.up) {
            return false;
        }
        machine.suspended = false;
        machine.agent = Agent::Down;
        machine.guard = SimGuard::IDLE;
        machine.postgres.die();
        machine.postgres.stuck = false;
        self.drop_agent_state(host);
        true
    }

    fn host_starts(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        if std::mem::replace(&mut self.host(host).up, true) {
            return false;
        }
        self.host(host).starts += 1;
        self.agent_starts(host, output);
        true
    }

    fn host_suspends(&mut self, host: HostId) -> bool {
        let machine = self.host(host);
        machine.up && !std::mem::replace(&mut machine.suspended, true)
    }

    /// Resumes a suspended host. The guard acts first if its deadline has passed. On a real host, sessions
    /// may run for a few milliseconds before the guard does; this is a documented limit.
    fn host_wakes(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        if !std::mem::take(&mut self.host(host).suspended) {
            return false;
        }
        self.guard_fires(host, output);
        self.watch_breaks(host, output);
        self.resume_host(host, output);
        output.possible.push(Event::Replayed(host));
        true
    }

    fn heal(&mut self, from: Site, to: Site, output: &mut StepOutput) -> bool {
        if from == to || !self.cuts.remove(&(from, to)) {
            return false;
        }
        if let (Site::Host(from), Site::Host(to)) = (from, to) {
            output.possible.extend([Event::Replicate(to), Event::Replicate(from)]);
        }
        // A watch misses the writes made while the link was cut. The client notices and reads the store
        // again.
        if let (Site::Store, Site::Host(host)) | (Site::Host(host), Site::Store) = (from, to) {
            self.watch_breaks(host, output);
        }
        true
    }

    fn store_up(&mut self, output: &mut StepOutput) -> bool {
        if std::mem::replace(&mut self.store.up, true) {
            return false;
        }
        let requests = self.flights.iter().filter(|envelope| matches!(envelope.message, Message::Ask(..)));
        output.possible.extend(requests.map(|envelope| Event::Deliver(envelope.id)));
        for host in 0..self.hosts.len() as HostId {
            self.watch_breaks(host, output);
        }
        true
    }

    pub(crate) fn watch_breaks(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        if matches!(self.hosts[usize::from(host)].agent, Agent::Down) {
            return false;
        }
        self.flights
            .retain(|envelope| envelope.host != host || !matches!(envelope.message, Message::News(_)));
        self.send(host, Message::News(WatchEvent::Interrupted), output);
        self.send_maintenance_setting(host, output);
        true
    }

    /// In a model, lets the agent notice a spontaneously broken watch arbitrarily late.
    fn delay_watch_notice(&mut self, host: HostId) -> bool {
        let silent = |envelope: &&mut Envelope| {
            envelope.host == host && matches!(envelope.message, Message::News(WatchEvent::Interrupted))
        };
        let broken = self.flights.iter_mut().filter(silent);
        broken.for_each(|envelope| envelope.stalled = self.setup.bounds.prompt);
        true
    }

    fn restore_drill(&mut self, output: &mut StepOutput) -> bool {
        if !self.store.up || self.store.view.quorum_record.is_none() || self.record.forgotten.is_some() {
            return false;
        }
        let reservation = primacy_core::archive::reservation(self.store.view.epoch().next());
        let records = [primacy_core::store::Record::WalSeal(reservation)];
        let revision = self.store.write(&records);
        self.notify_watches(revision, &records, output);
        true
    }

    fn leader_key_gone(&mut self, output: &mut StepOutput) -> bool {
        let Some((revision, records)) = self.store.drop_leader() else { return false };
        self.notify_watches(revision, &records, output);
        true
    }

    /// An operator runs `pg_ctl promote`. An unarmed guard detects the promotion and kills PostgreSQL at
    /// once.
    fn manual_promotion(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let recovering = matches!(machine.postgres.process, Process::Recovery(_)) && machine.awake();
        let recovering = recovering && !machine.postgres.hangs();
        if !recovering || machine.guard != SimGuard::IDLE {
            return false;
        }
        let machine = self.host(host);
        if let Some(data) = &mut machine.postgres.data {
            let next = data.position().epoch.next();
            let start = data.end;
            data.timelines.push(Timeline { epoch: Epoch(next.0), by: BY_HAND + host, start });
            data.end.0 += 1;
            data.signal = false;
        }
        self.step_guard(host, primacy_core::guard::Input::Promoted);
        self.abort_operation(host, output);
        output.possible.push(Event::Probe(host));
        true
    }
}
