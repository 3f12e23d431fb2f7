//! Replaces data directories by old backups and by copies of other members' data directories.
//!
//! Invariant I34: such a directory never runs under an ID that its host has used or that another host uses, and does not become
//! writable before a leader has listed it, unless an operator has accepted the loss. I8 adds that it is not re-cloned without need.

use crate::plan::{FaultKind, HOSTS, Plan};
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::HostId;
use crate::world::host::Host;
use crate::world::postgres::{Data, Process};
use primacy_core::instance::PersistentState;
use primacy_core::{DataDirId, Epoch};
use std::collections::BTreeSet;
use std::ops::Range;

/// The seeds whose runs replace data directories. They are apart, so that all other seeds keep their runs.
pub const RESTORE_SEEDS: Range<u64> = 500_000_000_000..1_000_000_000_000;

/// The seed with restores that a sweep runs after `seed`. One in sixteen has one.
pub fn restore_seed(seed: u64) -> Option<u64> {
    (seed < RESTORE_SEEDS.start && seed % 16 == 3).then_some(RESTORE_SEEDS.start + seed / 16)
}

/// The number of backups that are kept.
const BACKUPS_MAX: usize = 4;

/// The backups of one run, and the data directories that were restored from them.
#[derive(Clone, Debug)]
pub(super) struct Restores {
    rng: Rng,
    next_at: u64,
    backups: Vec<(Data, PersistentState)>,
    /// The number of backups that have been taken.
    taken: usize,
    /// For each host, the IDs that its data directories have had, up to the last replacement.
    former_ids: [BTreeSet<DataDirId>; HOSTS as usize],
    /// For each host, whether it has a restored data directory that no leader has listed yet.
    unlisted: [bool; HOSTS as usize],
}

/// What [`Restores::advance`] has found due.
pub(super) enum Due {
    /// A backup of `host` has been taken. It replaces the one with the same `number`, which is below [`BACKUPS_MAX`].
    Backup {
        host: HostId,
        number: usize,
    },
    Restore(Replacement),
}

/// A backup or copy that replaces the data directory of a host.
pub(super) struct Replacement {
    pub host: HostId,
    pub data: Data,
    pub saved: PersistentState,
    /// The replaced directory is the leader's, or has WAL that the leader lacks.
    pub loses_data: bool,
}

impl Restores {
    /// `None` for a run without restores. A rollback of the store loses the records by which a copy is recognized.
    pub(super) fn new(seed: u64, plan: &Plan) -> Option<Restores> {
        let rolls_back = |kind| matches!(kind, FaultKind::StoreWiped | FaultKind::StoreRestored);
        let is_wanted = RESTORE_SEEDS.contains(&seed)
            && plan.settings.hosts() == HOSTS
            && !plan.faults.iter().any(|fault| rolls_back(fault.what));
        is_wanted.then(|| Restores {
            rng: Rng::new(seed.rotate_left(24)),
            next_at: 0,
            backups: Vec::new(),
            taken: 0,
            former_ids: Default::default(),
            unlisted: Default::default(),
        })
    }

    /// Takes a backup, or chooses one to restore, if that is due. The caller must apply the result.
    pub(super) fn advance(&mut self, world: &World) -> Option<Due> {
        if world.now < self.next_at || world.setup.outside {
            return None;
        }
        self.next_at = world.now + self.rng.between(1_000_000, 15_000_000);
        let host = self.rng.between(0, u64::from(HOSTS) - 1) as HostId;
        let (machine, name) = (&world.hosts[usize::from(host)], world.setup.name(host));
        let (lease, quorum_record) =
            (world.store.view.lease.as_ref()?, world.store.view.quorum_record.as_ref()?);
        let own =
            machine.postgres.data.as_ref().filter(|own| machine.awake() && !own.torn && !own.damaged)?;
        if self.rng.permille(600) {
            if machine.postgres.process == Process::Down || machine.saved.copy == DataDirId(0) {
                return None;
            }
            self.backups
                .insert(0, (Data { clean: false, signal: true, ..own.clone() }, machine.saved.clone()));
            self.backups.truncate(BACKUPS_MAX);
            self.taken += 1;
            return Some(Due::Backup { host, number: self.taken % BACKUPS_MAX });
        }
        let leads = lease.holder == *name || quorum_record.leader == *name;
        let loses_data = leads || !leader_data(world).is_some_and(|leader| contains(leader, own));
        let is_wanted = !loses_data || self.rng.permille(150);
        let (data, saved) = self.choose(world, host).filter(|_| is_wanted)?;
        // A copy that is replaced before its agent has seen it never had its ID as this member's.
        let published = world.store.view.members.get(name).map(|member| member.copy);
        let used = Some(machine.saved.copy).filter(|_| !self.unlisted[usize::from(host)]);
        self.former_ids[usize::from(host)].extend(published.into_iter().chain(used));
        Some(Due::Restore(Replacement { host, data, saved, loses_data }))
    }

    /// Records that the data directory of `host` has been replaced.
    pub(super) fn note_replaced(&mut self, host: HostId) {
        self.unlisted[usize::from(host)] = true;
    }

    /// A backup or copy to put on `host`, with the state that its agent will report.
    fn choose(&mut self, world: &World, host: HostId) -> Option<(Data, PersistentState)> {
        let index = self.rng.between(0, self.backups.len().checked_sub(1)? as u64) as usize;
        let (data, saved) = self.backups[index].clone();
        let mut others =
            world.store.view.members.values().filter(|member| member.name != *world.setup.name(host));
        let is_others = others.any(|member| member.copy == saved.copy);
        let is_elected = leader_data(world).is_some_and(|leader| contains(leader, &data));
        let saved = match self.rng.between(0, 2) {
            // A copy of the files, which has no backup label.
            0 if is_others => saved,
            1 if is_elected => PersistentState::default(),
            _ => PersistentState { copy: DataDirId(0), ..saved },
        };
        Some((data, saved))
    }

    /// Checks invariant I34.
    pub(super) fn check(&mut self, world: &World) -> Result<(), String> {
        let Some(quorum_record) = &world.store.view.quorum_record else { return Ok(()) };
        for (index, machine) in world.hosts.iter().enumerate().take(usize::from(HOSTS)) {
            let (name, id) = (world.setup.name(index as HostId), machine.saved.copy);
            if !self.unlisted[index] || machine.postgres.process == Process::Down {
                continue;
            }
            // A copy of this directory on another host has its ID until that host's agent has seen it.
            let in_use =
                |(other, unlisted): &(&Host, bool)| !unlisted || other.postgres.process != Process::Down;
            let users = world.hosts.iter().zip(self.unlisted).filter(in_use);
            let is_shared = users.filter(|(other, _)| other.saved.copy == id).count() > 1;
            // The quorum record can still list an ID for a member that has replaced it.
            let leader = (&quorum_record.leader, &quorum_record.leader_copy);
            let mut listed = quorum_record.quorum.members.iter().chain([leader]);
            let is_listed_for_other = listed.any(|(member, listed)| member != name && *listed == id);
            if id != DataDirId(0)
                && (is_shared || is_listed_for_other || self.former_ids[index].contains(&id))
            {
                return Err(format!("{name} runs a copy under the ID of another data directory"));
            }
            // WAL from after the last activation proves that the copy has caught up, as for any other standby.
            let parents = machine.postgres.data.iter().flat_map(|data| &data.timelines);
            let is_promoted = machine.postgres.process == Process::Primary;
            let newest =
                parents.filter(|it| !is_promoted || usize::from(it.by) != index).map(|it| it.epoch).max();
            if quorum_record.quorum.members.get(name) == Some(&id)
                || newest.unwrap_or(Epoch(0)) > quorum_record.epoch
            {
                self.unlisted[index] = false;
            } else if is_promoted {
                self.unlisted[index] = false;
                if !world.record.consented {
                    return Err(format!(
                        "{name} is promoted on a restored data directory that no leader has listed"
                    ));
                }
            }
        }
        Ok(())
    }
}

fn leader_data(world: &World) -> Option<&Data> {
    let leader = world.setup.host(&world.store.view.quorum_record.as_ref()?.leader)?;
    world.hosts[usize::from(leader)].postgres.data.as_ref().filter(|data| !data.torn)
}

fn contains(whole: &Data, part: &Data) -> bool {
    part.timeline().is_some_and(|last| whole.holds(last.epoch, last.by, part.end))
}
