//! A WAL archive for seeded runs, and invariant I19: a base backup can be restored from the archive.
//!
//! Archiving never delays the protocol, so this module only observes the world and adds no states to the
//! model checker.

mod member;
mod repository;

use crate::rng::Rng;
use crate::world::World;
use crate::world::event::{HostId, Site};
use member::Member;
use primacy_core::archive::{History, Ledger, RESERVATION};
use primacy_core::event::NeedsOperator;
use primacy_core::policy::standby_cluster::is_promotion;
use primacy_core::store::View;
use primacy_core::{Epoch, Node};
use repository::{File, Repository, SEGMENT, history_file};

/// The interval between two runs of `archive_command` on a host, in microseconds.
const INTERVAL_US: u64 = 1_000_000;

/// The archive, and the archiving state of each host.
#[derive(Clone, Debug)]
pub(crate) struct Archive {
    repository: Repository,
    members: Vec<Member>,
    rng: Rng,
    /// The probability, per thousand, that an interval passes without a completed `archive_command`.
    slowness: u32,
    /// `archive_command` fails on all hosts until this time, in microseconds.
    fails_until: u64,
    next_round: u64,
    /// Set while a restore lets the members finish. Its world is frozen, so a member with a stale view would never catch up.
    is_draining: bool,
    /// The last timeline number that elections have been told to skip.
    reserved: Option<Epoch>,
    /// A store that was rolled back has elected a leader, whose timeline number may be in use. The invariant does not apply then.
    is_ambiguous: bool,
}

impl Archive {
    /// An empty archive whose faults are drawn from `seed`.
    pub(crate) fn new(seed: u64, hosts: usize) -> Archive {
        let mut rng = Rng::new(!seed);
        let slowness = if rng.permille(500) { 700 } else { 0 };
        let members = vec![Member::default(); hosts];
        let mut repository = Repository::default();
        repository.is_readable = rng.permille(500);
        Archive {
            repository,
            members,
            rng,
            slowness,
            fails_until: 0,
            next_round: 0,
            is_draining: false,
            reserved: None,
            is_ambiguous: false,
        }
    }

    /// Archives the files that are due by now.
    ///
    /// # Errors
    /// If a restore would now choose a timeline that misses archived commits.
    #[inline]
    pub(crate) fn advance(&mut self, world: &World) -> Result<(), String> {
        self.is_ambiguous |=
            world.record.forgotten.is_some() && world.record.opened.values().any(|at| *at == world.now);
        if world.now < self.next_round { Ok(()) } else { self.run_due_round(world) }
    }

    #[inline(never)]
    fn run_due_round(&mut self, world: &World) -> Result<(), String> {
        self.next_round = world.now + INTERVAL_US;
        if self.rng.permille(10) {
            self.fails_until = world.now + self.rng.between(1, 40) * INTERVAL_US;
        }
        // A drill needs a base backup, and so an archived segment.
        if self.rng.permille(15) && self.members.iter().any(|member| !member.ledger.segments.is_empty()) {
            self.repository.drill(self.rng.permille(300));
        }
        let view = &world.store.view;
        // An election after the next heartbeat sees the reserved timeline number, unless etcd is restored
        // from a backup.
        let reservation = view.wal_seals.values().find(|seal| seal.member.as_str() == RESERVATION);
        if let (Some(used), Some(heartbeat)) = (reservation, &view.heartbeat)
            && heartbeat.revision > used.revision
            && heartbeat.epoch < used.epoch
            && world.backup.is_none()
            && world.record.forgotten.is_none()
        {
            self.repository.put_foreign(used.epoch);
            self.reserved = Some(used.epoch).filter(|it| !view.epochs.contains_key(it));
        }
        let is_intact = world.backup.is_none() && world.record.forgotten.is_none();
        if let Some(used) = self.reserved.filter(|it| is_intact && world.record.promotions.contains_key(it)) {
            return Err(format!("an election has taken timeline {used}, which another server has archived"));
        }
        self.round(world).map(drop)
    }

    /// Lets the running members finish archiving, and restores the first backup. Returns the number of segments read.
    ///
    /// # Errors
    /// If the restore misses WAL of the primary that a running member has received.
    pub(crate) fn restore(&self, world: &World, primary: HostId) -> Result<u64, String> {
        let data = world.hosts[usize::from(primary)].postgres.data.as_ref();
        let Some(data) = data.filter(|_| !self.is_ambiguous) else { return Ok(0) };
        let mut drained = Archive { slowness: 0, fails_until: 0, is_draining: true, ..self.clone() };
        // A round that archives nothing may still exchange ledgers, which can unblock the next round.
        while drained.round(world)? || drained.round(world)? {}
        let (repository, timeline) = (&drained.repository, data.position().epoch);
        let latest = repository.latest();
        // A timeline archived by a server outside the cluster stays the default recovery target until the
        // next promotion. In that case, restore to the primary's timeline explicitly.
        let target = if latest > timeline && repository.is_foreign(latest) { timeline } else { latest };
        if target != timeline || repository.history(target).unwrap_or_default() != history_file(data) {
            return Err(format!("history file {latest} does not lead to the primary's timeline {timeline}"));
        }
        let informed =
            |node: &Node| History::elected(node.view()).is_some_and(|history| history.timeline() == timeline);
        let end = data.end.0 / SEGMENT;
        let missing =
            (0..end).filter_map(|segment| File::of(data, segment)).filter(|file| !repository.has(*file));
        for file in missing {
            let mut members = world.hosts.iter().zip(&drained.members);
            if members.any(|(host, member)| host.running().is_some_and(informed) && member.received(file)) {
                return Err(format!(
                    "segment {} of timeline {} is never archived",
                    file.segment, file.timeline.epoch
                ));
            }
        }
        Ok(end)
    }

    /// Lets each host archive one file. Returns whether any did.
    fn round(&mut self, world: &World) -> Result<bool, String> {
        let mut progress = false;
        for host in 0..world.hosts.len() as HostId {
            if self.turn(world, host) {
                progress = true;
                self.check_target(world)?;
            }
        }
        Ok(progress)
    }

    fn turn(&mut self, world: &World, id: HostId) -> bool {
        let (at, host) = (usize::from(id), &world.hosts[usize::from(id)]);
        self.members[at].observe(id, host);
        // Beside a primary, a manually promoted member is re-cloned, and then archives the segments that it has saved.
        let is_repaired = |why| self.is_draining && why == NeedsOperator::PromotedByHand;
        let Some(node) = host.running().filter(|node| node.needs_operator().is_none_or(is_repaired)) else {
            return false;
        };
        let Some(history) = History::elected(node.view()) else { return false };
        let online = |id: HostId| {
            let epoch = |view: &View| view.quorum_record.as_ref().map(|quorum_record| quorum_record.epoch);
            let is_stale = |node: &Node| epoch(node.view()) != epoch(&world.store.view);
            world.store.up
                && !(self.is_draining && world.hosts[usize::from(id)].node().is_some_and(is_stale))
                && world.hosts[usize::from(id)].listens()
                && world.passes(Site::Host(id), Site::Store)
        };
        let peers =
            || (0..).zip(&self.members).filter(|(peer, _)| *peer != id && online(id) && online(*peer));
        let ledgers = peers().map(|(_, peer)| &peer.ledger).chain([&self.members[at].ledger]);
        let ledger = Ledger::merged(node.view(), &history, SEGMENT, ledgers);
        let others: Vec<_> = peers()
            .filter(|(_, peer)| peer.pending.last().is_some())
            .map(|(id, peer)| (world.setup.name(id).clone(), peer.pending.clone()))
            .collect();
        let member = &mut self.members[at];
        member.ledger = ledger;
        member.retain(host, &history, &self.repository);
        if world.now < self.fails_until || self.rng.permille(self.slowness) {
            return false;
        }
        let is_interrupted = !self.is_draining && self.rng.permille(200);
        let progress = member.archive_current(host, &history, &mut self.repository, is_interrupted);
        if let Some(timeline) = member.conflict.take()
            && (self.is_draining || self.rng.permille(50))
        {
            self.repository.resolve_conflict(timeline);
        }
        progress | member.archive_pending(node, &history, &others, &mut self.repository)
    }

    /// Whether the newest WAL follows the promotion of a standby cluster that `latest` does not reach yet. [`Archive::restore`] checks
    /// that it does in the end.
    fn awaits_placeholders(&self, world: &World) -> bool {
        let (latest, newest) = (self.repository.latest(), self.repository.newest_wal());
        let parents = self.repository.history(newest).unwrap_or_default().iter().map(|fork| fork.epoch);
        let mut steps = parents.clone().zip(parents.skip(1).chain([newest]));
        world.setup.remote_site().is_some()
            && steps.any(|(parent, child)| latest < child && is_promotion(parent, child))
    }

    /// Checks that a restore's default target is a real timeline, no older than any archived WAL, and that no WAL has joined a
    /// restore drill's.
    fn check_target(&self, world: &World) -> Result<(), String> {
        let (latest, newest) = (self.repository.latest(), self.repository.newest_wal());
        if self.is_ambiguous {
            Ok(())
        } else if let Some((file, drill)) = self.repository.mixed {
            Err(format!(
                "segment {} of timeline {} is archived, although the archive has a restore drill's timeline {drill}",
                file.segment, file.timeline.epoch
            ))
        } else if latest < newest
            && self.repository.vacated != Some(latest.next())
            && !self.awaits_placeholders(world)
        {
            Err(format!("a restore ends on timeline {latest}, but commits of timeline {newest} are archived"))
        } else if !world.record.promotions.contains_key(&latest) && !self.repository.is_foreign(latest) {
            Err(format!("a restore targets timeline {latest}, which is a placeholder"))
        } else {
            Ok(())
        }
    }
}
