//! I41: a crashed primary gives up its recovery only for a failover that is lossless and shorter, and that leaves the new primary
//! enough synchronous standbys.
//!
//! This checks the decision against every election that may follow. I4 checks the one that does. Neither an agent's exit nor a switchover
//! bypasses the decision.

use crate::rng::Rng;
use crate::world::World;
use crate::world::event::HostId;
use crate::world::layout::HOSTS_MAX;
use primacy_core::inquiry::{Answer, Question};
use primacy_core::instance::Op;
use primacy_core::quorum::Quorum;
use primacy_core::{Event, Name, Role};
use std::collections::{BTreeMap, BTreeSet};

const MIB: u64 = 1 << 20;

/// The facts about one crash that the world does not model, and what was true when the agent looked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Crash {
    replay_bytes: u64,
    slots: BTreeSet<String>,
    /// The members that lack a copy of a slot.
    without_copy: BTreeSet<Name>,
    /// The members that had all WAL of the primary.
    complete: BTreeSet<Name>,
    /// The replay backlog of each member that could take part in an election.
    backlogs: BTreeMap<Name, u64>,
    /// The last question of the examination has been asked. Later candidacies belong to a search for a successor.
    is_examined: bool,
}

impl Crash {
    /// Adds the drawn facts to the world's answer. The faults are standbys that are behind in replay, slots without a copy, and WAL
    /// or slots that cannot be read.
    pub(crate) fn complete(
        &mut self,
        world: &World,
        host: HostId,
        rng: &mut Rng,
        question: &Question,
        answer: &mut Answer,
    ) {
        if let Question::ReplayBytes(_) = question {
            *self = Crash::default();
        }
        self.is_examined |= matches!(question, Question::Inventory(..));
        match (question, answer) {
            (_, Answer::ReplayBytes(bytes)) => {
                self.replay_bytes = rng.between(0, 200) * MIB;
                *bytes = self.replay_bytes;
            }
            (Question::Candidacy(name), Answer::Candidacy(Some(standby))) => {
                standby.backlog += if rng.permille(200) { rng.between(0, 300) * MIB } else { 0 };
                if !self.is_examined {
                    self.backlogs.insert(name.clone(), standby.backlog);
                }
            }
            (Question::Inventory(quorum, _), Answer::Inventory(found)) => {
                self.slots = (0..rng.between(0, 2)).map(|number| format!("s{number}")).collect();
                for name in quorum.members.keys() {
                    let copies = self.slots.iter().filter(|_| rng.permille(850)).cloned().collect();
                    self.without_copy.extend((copies != self.slots).then(|| name.clone()));
                    self.complete.extend(has_all_wal(world, name, host).then(|| name.clone()));
                    found.copies.extend(found.flushed.contains_key(name).then(|| (name.clone(), copies)));
                }
                found.commits_end.take_if(|_| rng.permille(250));
                found.slots = rng.permille(900).then(|| self.slots.clone());
            }
            _ => {}
        }
    }

    /// Checks the decision for a failover.
    pub(crate) fn check_failover(&self, quorum: &Quorum) -> Result<(), String> {
        let members = || quorum.members.keys();
        let backlogs = || members().filter_map(|name| self.backlogs.get(name));
        let problem = if members().filter(|name| self.complete.contains(*name)).count() < quorum.acks.max(1) {
            "although the winner may lack a commit"
        } else if members().any(|name| self.without_copy.contains(name)) {
            "although the winner may lack a slot"
        } else if backlogs().count() <= quorum.acks.max(members().count() - quorum.acks) {
            "with too few standbys"
        } else if backlogs().any(|backlog| *backlog >= self.replay_bytes) {
            "to a standby that has more WAL to replay"
        } else {
            return Ok(());
        };
        Err(format!("fails over {problem}: {quorum:?}, {self:?}"))
    }
}

/// For each host, whether its leader has served clients, and has had no reason since to release the lease without a clean shutdown.
#[derive(Clone, Default)]
pub(crate) struct Releases([bool; HOSTS_MAX as usize]);

impl Releases {
    /// Describes the violation if `event` releases the lease of a crashed server that could have recovered.
    pub(crate) fn check(&mut self, world: &World, host: HostId, event: &Event) -> Option<String> {
        let (machine, can_recover) = (&world.hosts[usize::from(host)], &mut self.0[usize::from(host)]);
        match event {
            Event::BecamePrimary { .. } => *can_recover = !world.is_standby_cluster(),
            // A recovery would be of no use, because no standby could connect to receive the WAL.
            Event::Released { .. } if !world.accepts_connections(host) => {}
            // The server has not crashed. Its storage has hung since the shutdown, so the agent cannot read the final position.
            Event::Released { .. } if machine.postgres.data.as_ref().is_some_and(|data| data.clean) => {}
            Event::Released { clean: false } if *can_recover && !machine.postgres.full => {
                // The agent may have exited in the same step.
                let view = machine.node().map_or(&*world.store.view, |node| node.view());
                let is_promotable = |name| view.members.get(name).is_some_and(|member| member.priority > 0);
                let successor =
                    view.quorum_record.as_ref()?.quorum.members.keys().find(|name| is_promotable(*name))?;
                return Some(format!(
                    "releases its lease without a recovery, although {successor} may lack commits"
                ));
            }
            // The recovery or the last checkpoint has failed for lack of space. The release that follows cannot be taken back if space
            // is freed after the last probe.
            Event::Failed { op: Op::StartInPlace | Op::Checkpoint, .. }
                if machine.postgres.full
                    && machine.node().is_some_and(|node| matches!(node.role(), Role::Leaving(_))) =>
            {
                *can_recover = false
            }
            Event::Elected { .. }
            | Event::Resumed { .. }
            | Event::PrimaryGivenUp
            | Event::PrimaryHangs { .. }
            | Event::DiskFull { .. }
            | Event::LeaseEnds { .. }
            | Event::LostLease { .. }
            | Event::GuardLost
            | Event::Failed { op: Op::Stop, .. } => *can_recover = false,
            _ => {}
        }
        None
    }
}

fn has_all_wal(world: &World, standby: &Name, primary: HostId) -> bool {
    let data = |host: HostId| world.hosts[usize::from(host)].postgres.data.as_ref();
    world.setup.host(standby).and_then(data).zip(data(primary)).is_some_and(|(theirs, ours)| {
        ours.timeline().is_some_and(|timeline| theirs.holds(timeline.epoch, timeline.by, ours.end))
    })
}
