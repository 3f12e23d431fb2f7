//! Client commits and WAL streaming.

use super::event::{Event, HostId, Site};
use super::output::StepOutput;
use super::postgres::{Process, Timeline};
use super::state::World;
use primacy_core::Lsn;
use primacy_core::policy::standby_cluster::Verdict;

impl World {
    /// A client's commit appends one WAL record.
    pub(super) fn commit(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = &mut self.hosts[usize::from(host)];
        if !machine.awake() || !machine.postgres.can_acknowledge() || machine.postgres.hangs() {
            return false;
        }
        if machine.postgres.full {
            return false;
        }
        let Some(data) = &mut machine.postgres.data else { return false };
        data.end = Lsn(data.end.0 + 1);
        self.acknowledge(host);
        self.enable_replication(host, output);
        true
    }

    pub(super) fn replayed(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        let replays =
            machine.awake() && !machine.postgres.hangs() && std::mem::take(&mut machine.postgres.replays);
        if replays {
            output.possible.push(Event::Probe(host));
        }
        replays
    }

    /// Enables replication on all standbys that follow `source`.
    pub(crate) fn enable_replication(&self, source: HostId, output: &mut StepOutput) {
        for (host, machine) in (0..).zip(&self.hosts) {
            if matches!(machine.postgres.process, Process::Recovery(Some((from, _))) if from == source) {
                output.possible.push(Event::Replicate(host));
            }
        }
    }

    /// The host from which this host's walreceiver is streaming, if any.
    pub fn streams(&self, host: HostId) -> Option<HostId> {
        let machine = &self.hosts[usize::from(host)];
        let Process::Recovery(Some((source, _))) = machine.postgres.process else { return None };
        self.can_stream(host, source).then_some(source)
    }

    /// Whether this host's walreceiver would stream if it were configured for `source`.
    pub(super) fn can_stream(&self, host: HostId, source: HostId) -> bool {
        let machine = &self.hosts[usize::from(host)];
        let Some(from) = self.hosts.get(usize::from(source)) else { return false };
        if machine.postgres.full || machine.postgres.paused {
            return false;
        }
        let linked = self.passes(Site::Host(source), Site::Host(host))
            && self.passes(Site::Host(host), Site::Host(source))
            && self.accepts_connections(source);
        let sends =
            from.postgres.process != Process::Down && !from.postgres.hangs() && !machine.postgres.hangs();
        let data = machine.postgres.data.as_ref().zip(from.postgres.data.as_ref());
        linked
            && sends
            && data.is_some_and(|(own, theirs)| own.system == theirs.system && own.can_stream_from(theirs))
            && self.verdict(host, source).is_none_or(|verdict| verdict == Verdict::Continues)
    }

    pub(super) fn replicate(&mut self, host: HostId, output: &mut StepOutput) -> bool {
        let Some(source) = self.streams(host).filter(|_| !self.hosts[usize::from(host)].postgres.stalls)
        else {
            return false;
        };
        let Ok([standby, upstream]) = self.hosts.get_disjoint_mut([host, source].map(usize::from)) else {
            return false;
        };
        let (Some(own), Some(theirs)) = (&mut standby.postgres.data, &upstream.postgres.data) else {
            return false;
        };
        if own.end == theirs.end && own.timelines.len() == theirs.timelines.len() {
            return false;
        }
        if own.timelines != theirs.timelines {
            let is_shared = |ours: &Timeline| theirs.timelines.contains(ours);
            if !own.timelines.iter().all(|t| is_shared(t) || t.start >= own.end) {
                self.record.misjoined = Some(host);
            }
            own.timelines.clone_from(&theirs.timelines);
        }
        own.end = theirs.end;
        own.apparent_end = Lsn(0);
        self.acknowledge(source);
        self.enable_replication(host, output);
        true
    }
}
