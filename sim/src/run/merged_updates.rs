//! Watches that merge updates, as those of a store with one [document](primacy_core::policy::document) do.
//!
//! For a while, a host gets no watch event. It then gets the difference between two states of the store. Invariant I47 requires
//! that this difference leads to the later state, in the order of the revisions.

use super::state::Run;
use crate::invariants::Violation;
use crate::world::event::{Event, HostId, Site};
use crate::world::host::Message;
use primacy_core::Revision;
use primacy_core::policy::document::{Records, changes};
use primacy_core::store::{Key, Record, Versioned, View, WatchEvent};

impl Run {
    /// Drops the watch event that `event` would deliver, if a later difference will include it.
    pub(super) fn withhold_update(&mut self, event: &Event) -> bool {
        let (Some(merged), Event::Deliver(id)) = (&self.watch_lag, event) else { return false };
        let Some(envelope) = self.world.flights.iter().find(|envelope| envelope.id == *id) else {
            return false;
        };
        let (Message::News(WatchEvent::Changed(revision, _)), Some(reported)) =
            (&envelope.message, &merged.reported[usize::from(envelope.host)])
        else {
            return false;
        };
        *revision > reported.as_of && self.world.lose(*id)
    }

    /// Lets the watch of `host` fall behind or catch up.
    pub(super) fn tend_watch(&mut self, host: HostId) {
        let Some(merged) = &mut self.watch_lag else { return };
        let (reported, now) = (&mut merged.reported[usize::from(host)], self.world.store.view.clone());
        if !self.schedule.calm && merged.rng.permille(500) {
            reported.get_or_insert(now);
            return;
        }
        let Some(before) = reported.take().filter(|before| before.as_of < now.as_of) else { return };
        let (mut known, current) = (records(&before), records(&now));
        let mut events = Vec::new();
        for (revision, changed) in changes(&known, &current, now.as_of.0) {
            // The deletion of records has interrupted the watch.
            let written: Vec<_> = changed.into_iter().filter_map(|(_, record)| record).collect();
            known.extend(written.iter().map(|record| (record.key(), (revision, record.clone()))));
            events.push((Revision(revision), written));
        }
        let is_complete = current.iter().all(|(key, record)| known.get(key) == Some(record));
        if !is_complete || !events.is_sorted_by_key(|(revision, _)| *revision) {
            let what =
                "document: the difference between two states does not lead to the later one".to_owned();
            self.record_violation(Violation { id: "I47", what });
        }
        if self.world.host(host).node().is_none() || !self.world.passes(Site::Store, Site::Host(host)) {
            return;
        }
        *self.counts.events.entry("watch updates merged").or_default() += u64::from(events.len() > 1);
        self.apply_external(self.world.now, |world, output| {
            for (revision, written) in events {
                world.send(host, Message::News(WatchEvent::Changed(revision, written)), output);
            }
        });
    }
}

fn records(view: &View) -> Records<Key, Record> {
    fn each<'a, T: Clone + 'a>(
        all: impl IntoIterator<Item = &'a Versioned<T>>,
        record: fn(T) -> Record,
    ) -> impl Iterator<Item = (Key, (u64, Record))> {
        let decode = move |stored: &Versioned<T>| (stored.revision.0, record(T::clone(stored)));
        all.into_iter().map(decode).map(|(revision, record)| (record.key(), (revision, record)))
    }
    each(&view.initialize, Record::Initialize)
        .chain(each(&view.lease, Record::Lease))
        .chain(each(&view.heartbeat, Record::Heartbeat))
        .chain(each(&view.quorum_record, Record::Quorum))
        .chain(each(&view.switchover, Record::Switchover))
        .chain(each(&view.leader, Record::Leader))
        .chain(each(view.epochs.values(), Record::Epoch))
        .chain(each(view.wal_seals.values(), Record::WalSeal))
        .chain(each(view.members.values(), Record::Member))
        .collect()
}
