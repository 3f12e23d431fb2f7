//! Derives the steps of PostgreSQL, and quorum changes.

use super::execution::Execution;
use super::projection::{self, hosts};
use crate::spec::sets::{Count, MEMBERS, Member, Members, Wal};
use crate::world::World;
use primacy_core::store::QuorumRecord;

/// The setting under which no commit is acknowledged.
const BLOCKED: (Members, Count) = (Members(0), 1);

impl Execution {
    pub(crate) fn write_quorum(&mut self, world: &World, record: &QuorumRecord, m: Member) {
        let (listed, same) = (projection::listed(world, record), projection::same_directory(world, record));
        let model = &self.model;
        let has = |wal: &Wal| wal.includes(&model.confirmed[m]);
        let replicas = Members::matching(|r| {
            (!same.has(r) || has(&model.wal[r])) && (!model.is_sealed(r) || has(&model.sealed_wal[r]))
        });
        // The simulated PostgreSQL keeps no position of a standby that has disconnected.
        (0..MEMBERS).for_each(|r| self.step("disconnect", r, |model| model.disconnect(r, m)));
        let acks = record.quorum.acks as Count;
        self.step("set_quorum", m, |model| model.set_quorum(m, listed, acks, same, replicas));
    }

    pub(crate) fn promote_servers(&mut self, world: &World) {
        for (m, host) in hosts(world).filter(|(_, host)| !host.suspended) {
            let epoch = projection::writes(host);
            let was_suspended =
                std::mem::replace(&mut self.seen[m].has_suspended_primary, host.postgres.is_suspended());
            if epoch > 0 && epoch != self.model.writes[m] && was_suspended {
                self.step("resume", m, |model| model.resume(m, epoch));
            } else if epoch > 0 && epoch != self.model.writes[m] {
                let (standbys, needed) = projection::setting(world, &host.postgres.acks);
                self.step("promote", m, |model| model.promote(m, epoch, standbys, needed));
            }
        }
    }

    pub(crate) fn stop_servers(&mut self, world: &World) {
        for (m, host) in hosts(world) {
            if self.model.writes[m] > 0 && projection::writes(host) == 0 {
                self.step("stop", m, |model| model.stop(m));
            }
        }
    }

    pub(crate) fn configure_servers(&mut self, world: &World) {
        for (m, host) in hosts(world) {
            let (upstream, epoch) = projection::follows(host);
            self.seen[m].upstream = upstream;
            if epoch != self.model.follows[m] {
                self.step("follow", m, |model| model.follow(m, epoch));
            }
            if self.model.writes[m] > 0 {
                self.change_standbys(m, projection::setting(world, &host.postgres.acks));
            }
        }
    }

    fn change_standbys(&mut self, m: Member, new: (Members, Count)) {
        let old = (self.model.standbys[m], self.model.needed[m]);
        if old == new {
            return;
        }
        let mixed = (Members::matching(|it| old.0.has(it) || new.0.has(it)), old.1.min(new.1));
        for (standbys, needed) in (old != BLOCKED && new != BLOCKED).then_some(mixed).into_iter().chain([new])
        {
            self.step("set_standbys", m, |model| model.set_standbys(m, standbys, needed));
            self.acknowledge(m);
        }
    }

    /// Applies all growth of WAL since the last call, first on the primaries.
    pub(crate) fn extend_wal(&mut self, world: &World) {
        let primaries = Members::matching(|m| self.model.writes[m] > 0);
        for is_primary in [true, false] {
            for (m, _) in hosts(world).filter(|(m, _)| primaries.has(*m) == is_primary) {
                self.update_directory(world, m);
            }
        }
        (0..MEMBERS).filter(|m| primaries.has(*m)).for_each(|m| self.acknowledge(m));
    }

    pub(super) fn discard(&mut self, m: Member) {
        self.step("discard", m, |model| model.discard(m));
        (self.seen[m].directory, self.seen[m].end) = (None, None);
    }

    /// Replaces the data directory of `m` by a copy of that of `source`.
    pub(super) fn copy_directory(&mut self, source: Member, m: Member) {
        self.discard(m);
        let wal = self.model.wal[source].clone();
        self.step("receive", source, |model| model.receive(m, source, wal));
    }

    fn update_directory(&mut self, world: &World, m: Member) {
        let (host, seen) = (&world.hosts[m], self.seen[m]);
        let data = projection::data(host);
        let (directory, end) =
            (data.map(|_| host.saved.copy), data.and_then(|it| Some((*it.timeline()?, it.end))));
        if (directory, end) == (seen.directory, seen.end) {
            return;
        }
        let wal = projection::wal(host);
        if directory != seen.directory && !wal.includes(&self.model.wal[m]) {
            self.discard(m);
        }
        (self.seen[m].directory, self.seen[m].end) = (directory, end);
        if self.model.writes[m] > 0 {
            self.step("write", m, |model| model.write(m, wal));
        } else {
            let source = (0..MEMBERS).find(|source| self.model.can_supply(*source, &wal)).unwrap_or(m);
            self.step("receive", m, |model| model.receive(m, source, wal));
        }
    }

    /// Acknowledges all that a primary could if no link were cut, so that later quorum records and leaders must have it.
    fn acknowledge(&mut self, m: Member) {
        for last in 0..MEMBERS {
            let (model, wal) = (&self.model, &self.model.wal[last]);
            let is_new = || !model.confirmed[m].includes(wal) && wal.includes(&model.confirmed[m]);
            if !model.commits_synchronously(m) || !is_new() || !model.wal[m].includes(wal) {
                continue;
            }
            let streams = |r: Member| self.seen[r].upstream.map(Member::from) == Some(m);
            let replicas = Members::matching(|r| streams(r) && model.wal[r].includes(wal));
            if model.standbys[m].common(replicas) >= model.needed[m] {
                let wal = wal.clone();
                for r in (0..MEMBERS).filter(|r| replicas.has(*r)) {
                    self.step("report", r, |model| model.report(r, m, wal.clone()));
                }
                self.step("acknowledge", m, |model| model.acknowledge(m, wal, replicas));
            }
        }
    }
}
