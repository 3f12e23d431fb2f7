//! The model's side of a run.

use super::projection::{self, hosts};
use crate::spec::is_about_wal;
use crate::spec::model::Model;
use crate::spec::sets::{Epoch, MEMBERS, Member, Members, Time, Wal};
use crate::world::World;
use crate::world::event::HostId;
use crate::world::postgres::Timeline;
use primacy_core::Guard;
use primacy_core::{DataDirId, Lsn, Span};

/// A step that has broken a condition.
#[derive(Clone, Copy)]
pub(super) struct IllegalStep {
    pub step: &'static str,
    pub member: Member,
    pub condition: &'static str,
}

/// What was last seen of a host, beyond the model's state.
#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    pub is_suspended: bool,
    pub has_suspended_primary: bool,
    /// The guard, the epoch that the member held, and whether PostgreSQL was writable.
    pub guard: Option<(Guard, Epoch, bool)>,
    pub upstream: Option<HostId>,
    pub directory: Option<DataDirId>,
    pub end: Option<(Timeline, Lsn)>,
}

#[derive(Clone, Default)]
pub(super) struct Execution {
    pub model: Model,
    pub seen: [Seen; MEMBERS],
    /// The clock error that the members are configured for.
    pub rate_ppm: u64,
    /// Storage has broken an assumption, so only the proof of one writer applies.
    pub has_lost_wal: bool,
    pub illegal: Option<IllegalStep>,
}

impl Execution {
    /// Applies a step of `member`, and keeps the first condition that is broken.
    pub(super) fn step(&mut self, step: &'static str, member: Member, apply: impl FnOnce(&mut Model)) {
        apply(&mut self.model);
        let broken = self.model.broken.drain(..).find(|name| !(self.has_lost_wal && is_about_wal(name)));
        self.illegal = self.illegal.or(broken.map(|condition| IllegalStep { step, member, condition }));
    }

    /// The shortest true time in which a clock can count `span`.
    pub(crate) fn true_time(&self, span: Span) -> Time {
        (u128::from(span.0) * 1_000_000 / u128::from(1_000_000 + self.rate_ppm)) as Time
    }

    /// The state of a world whose activated primary has just written a heartbeat; `None` unless it satisfies the lease invariant. The
    /// proof applies from any such state.
    pub(super) fn resume(world: &World, rate_ppm: u64) -> Option<Execution> {
        let (lease, record) = (world.store.view.lease.as_ref()?, world.store.view.quorum_record.as_ref()?);
        let (leader, epoch) = (projection::member(world, &lease.holder)?, lease.epoch.0);
        let is_primary = projection::writes(&world.hosts[leader]) == epoch && lease.released.is_none();
        if !is_primary || record.epoch != lease.epoch {
            return None;
        }
        let mut this = Execution { rate_ppm, ..Execution::default() };
        let (now, ttl) = (world.now, this.true_time(lease.ttl));
        let mut model = Model { now, epoch, holder: leader, ttl, leader, ..Model::default() };
        (model.holds[leader], model.activated[leader], model.expiry[leader]) = (epoch, epoch, now + ttl);
        let deadline = projection::deadline(world, leader, epoch)?;
        model.deadline[leader] = if deadline == Time::MAX { now + ttl } else { deadline };
        model.listed[leader] = projection::listed(world, record);
        model.acks[leader] = record.quorum.acks as u64;
        model.same_directory = projection::same_directory(world, record);
        model.was_eligible[leader] = true;
        model.replicas = Members::matching(|m| model.keeps(m, &Wal::empty()));
        for (m, host) in hosts(world) {
            model.writes[m] = projection::writes(host);
            model.wal[m] = projection::wal(host);
            (model.standbys[m], model.needed[m]) = projection::setting(world, &host.postgres.acks);
            (this.seen[m].upstream, model.follows[m]) = projection::follows(host);
            this.seen[m].is_suspended = host.suspended;
            this.seen[m].directory = projection::data(host).map(|_| host.saved.copy);
        }
        let has_lost_wal = world.record.forgetful || !model.wal_invariant();
        let is_usable = model.lease_invariant() && projection::sealed(world).size() == 0;
        is_usable.then_some(Execution { model, has_lost_wal, ..this })
    }
}
