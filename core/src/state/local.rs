//! The local PostgreSQL instance and the persistent state of its data directory.

use crate::protocol::instance::{Data, Instance, MANUAL_PROMOTION, Observation, PersistentState};
use crate::protocol::view::View;
use crate::protocol::visitor::{StateVisitor, visit_persistent_state};
use crate::rules::{adopt, lineage, rebuild, standby_cluster};
use crate::types::{DataDirId, Epoch, Lsn, Name, Nonce};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct LocalInstance {
    instance: Instance,
    /// The state that is durable, or that the next operation makes durable.
    #[cfg_attr(feature = "serde", serde(rename = "saved"))]
    persistent: PersistentState,
    /// The leader released its lease, so the WAL position must be probed again before the election.
    #[cfg_attr(feature = "serde", serde(rename = "look"))]
    needs_probe: bool,
    #[cfg_attr(feature = "serde", serde(rename = "full"))]
    disk_full: bool,
    /// The data directory on which `pg_rewind` failed permanently.
    #[cfg_attr(feature = "serde", serde(rename = "beyond_rewinding"))]
    unrewindable: DataDirId,
    /// A data directory to be re-cloned from the leader of this epoch, because it lacks WAL or an operator asked for it.
    #[cfg_attr(feature = "serde", serde(rename = "given_up"))]
    reclone: Option<(DataDirId, Epoch)>,
    /// A timeline of the local WAL that the store had not granted: it comes from a manual promotion, or from an epoch that a rollback has
    /// removed. A later leader may begin another timeline with the same number and switch point.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    unelected: Option<Epoch>,
}

/// A nonce that marks a local timeline as different from the elected one with this nonce.
fn other_nonce(nonce: Nonce) -> Nonce {
    Nonce(nonce.0 ^ (1 << 63))
}

impl LocalInstance {
    pub(crate) fn new(persistent: PersistentState) -> LocalInstance {
        LocalInstance {
            instance: Instance::Unknown,
            persistent,
            needs_probe: false,
            disk_full: false,
            unrewindable: DataDirId(0),
            reclone: None,
            unelected: None,
        }
    }

    pub(crate) fn instance(&self) -> &Instance {
        &self.instance
    }

    pub(crate) fn data(&self) -> Option<&Data> {
        self.instance.data()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.instance, Instance::Stopped { .. })
    }

    pub(crate) fn is_writable(&self) -> bool {
        matches!(self.instance, Instance::Primary { .. })
    }

    pub(crate) fn persistent(&self) -> &PersistentState {
        &self.persistent
    }

    pub(crate) fn data_dir(&self) -> DataDirId {
        self.persistent.copy
    }

    /// The highest epoch that this member has ever seen.
    pub(crate) fn highest_epoch(&self) -> Epoch {
        self.persistent.highest
    }

    /// Whether this is the newest epoch in the data directory's lineage.
    pub(crate) fn lineage_ends_with(&self, epoch: Epoch, nonce: Nonce) -> bool {
        self.persistent.lineage.last() == Some(&(epoch, nonce))
    }

    pub(crate) fn is_manually_promoted(&self) -> bool {
        self.persistent.is_manually_promoted()
    }

    pub(crate) fn needs_probe(&self) -> bool {
        self.needs_probe
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full
    }

    pub(crate) fn is_unrewindable(&self) -> bool {
        self.unrewindable == self.data_dir()
    }

    /// The epoch from whose leader the current data directory is to be re-cloned.
    pub(crate) fn reclone_epoch(&self) -> Option<Epoch> {
        self.reclone.filter(|(data_dir, _)| *data_dir == self.data_dir()).map(|(_, epoch)| epoch)
    }

    pub(crate) fn observe(&mut self, Observation { instance, saved }: Observation, is_disk_full: bool) {
        // An operation may have replaced the data directory even if its result was lost. For the same directory, the
        // state in memory is at least as new as the one on disk.
        if let Some(found) = saved.filter(|found| found.copy != self.data_dir()) {
            self.persistent =
                PersistentState { highest: found.highest.max(self.persistent.highest), ..found };
        }
        if instance != Instance::Unknown {
            self.disk_full = is_disk_full;
        }
        let half_rewound = self.persistent.rewinding && matches!(instance, Instance::Stopped { .. });
        self.instance = if half_rewound { Instance::Incomplete } else { instance };
        self.detect_manual_promotion();
    }

    pub(crate) fn detect_manual_promotion(&mut self) {
        self.persistent.detect_manual_promotion(&self.instance);
    }

    /// Treats the current timeline like that of a manual promotion: it has WAL that the elected one with this number lacks.
    pub(crate) fn mark_timeline_rewritten(&mut self) {
        let current = self.instance.data().map(|data| data.position.epoch);
        for (_, nonce) in self.persistent.lineage.iter_mut().filter(|(epoch, _)| Some(*epoch) == current) {
            *nonce = MANUAL_PROMOTION;
        }
    }

    /// The newest timeline of the local WAL, if the lineage does not identify it.
    pub(crate) fn unknown_timeline(&self) -> Option<Epoch> {
        self.data().filter(|data| !lineage::is_known(&self.persistent, data)).map(|data| data.position.epoch)
    }

    pub(crate) fn note_unelected_timeline(&mut self, timeline: Epoch) {
        self.unelected = Some(timeline);
    }

    /// Forgets that timeline once a rewind or a re-clone has removed it.
    pub(crate) fn forget_removed_timeline(&mut self) {
        if self.instance != Instance::Unknown {
            self.unelected = self
                .unelected
                .filter(|timeline| self.data().is_some_and(|data| data.forks.contains_key(timeline)));
        }
    }

    /// Adds the timelines that PostgreSQL followed on its own to the lineage. Otherwise no standby could verify this
    /// member's history after a promotion.
    pub(crate) fn learn_lineage(&mut self, view: &View) {
        // A clone that began in a standby cluster has no lineage, even if the cluster has been promoted since.
        let is_new_clone = self.persistent.lineage.is_empty() && !self.persistent.rewinding;
        if standby_cluster::is_standby_cluster(view)
            || is_new_clone && standby_cluster::is_promoted_since(view, Epoch(0))
        {
            return self.identify_timelines(view);
        }
        self.identify_published_timelines(view);
        // The local timeline's own nonce is unknown. Any other than the leader's marks it as diverged, also after a restart.
        // A record without a leader's name only reports the rollback.
        let record = self.unelected.and_then(|timeline| view.epochs.get(&timeline));
        if let Some(twin) = record.filter(|record| !record.holder.as_str().is_empty()) {
            lineage::extend(&mut self.persistent.lineage, &[(twin.epoch, other_nonce(twin.nonce))]);
            self.unelected = None;
        }
        let Some(data) = self.data().filter(|data| !lineage::is_known(&self.persistent, data)) else {
            return;
        };
        let mut followed = lineage::followed(view, &self.persistent, data);
        // A rebuilt store describes one data directory. The lost store may have granted the same number and switch point twice.
        let rebuilt = rebuild::last_rebuild(view).map_or(Epoch(0), |mark| mark.position.epoch);
        for (_, nonce) in followed.iter_mut().filter(|(epoch, _)| *epoch <= rebuilt) {
            *nonce = other_nonce(*nonce);
        }
        lineage::extend(&mut self.persistent.lineage, &followed);
        // The timeline of a manual promotion is not counted, since no election assigned its number.
        self.note_epoch(followed.last().map_or(Epoch(0), |(epoch, _)| *epoch));
    }

    /// In a standby cluster, any timeline that recovery has reached comes from the upstream.
    fn identify_timelines(&mut self, view: &View) {
        let (Instance::Standby { data, .. } | Instance::Stopped { data, signal: true, .. }) = &self.instance
        else {
            return;
        };
        let system = view.initialize.as_ref().and_then(|initialize| initialize.system);
        if system == Some(data.system) && !self.is_manually_promoted() && self.data_dir() != DataDirId(0) {
            self.persistent.lineage = standby_cluster::lineage(view, &self.persistent, data);
        }
    }

    /// A standby leader publishes the switch point of its own earlier timeline only just before it promotes the cluster. A member that
    /// has missed that moment still has the derived nonce.
    fn identify_published_timelines(&mut self, view: &View) {
        let Some(data) = self.instance.data() else { return };
        if !standby_cluster::is_promoted_since(view, Epoch(0)) {
            return;
        }
        for (epoch, nonce) in &mut self.persistent.lineage {
            if let Some(record) = view.epochs.get(epoch).filter(|record| record.nonce != *nonce)
                && record.fork.as_ref() == data.forks.get(epoch)
                && standby_cluster::is_promoted_since(view, *epoch)
                && adopt::derived_lineage(data).contains(&(*epoch, *nonce))
            {
                *nonce = record.nonce;
            }
        }
    }

    /// Replaces the state that a copied data directory has inherited from its source.
    pub(crate) fn identify(&mut self, persistent: PersistentState) {
        self.persistent = persistent;
    }

    /// Treats a standby as having no WAL until the next probe.
    pub(crate) fn forget_follower_position(&mut self, name: &Name) {
        if let Instance::Primary { followers, .. } = &mut self.instance
            && let Some(flushed) = followers.get_mut(name)
        {
            *flushed = Lsn(0);
        }
    }

    pub(crate) fn note_epoch(&mut self, epoch: Epoch) {
        self.persistent.highest = self.persistent.highest.max(epoch);
    }

    /// Extends the lineage before any WAL of the current leader can arrive.
    pub(crate) fn prepare_to_follow(&mut self, view: &View) {
        let path = lineage::path(view, view.epoch()).unwrap_or_default();
        lineage::extend(&mut self.persistent.lineage, &path);
        self.note_epoch(view.epoch());
        self.persistent.led = Epoch(0);
        self.persistent.sealed = Epoch(0);
    }

    /// Extends the lineage before PostgreSQL can write WAL in this epoch.
    pub(crate) fn prepare_to_lead(&mut self, epoch: Epoch, nonce: Nonce) {
        self.note_epoch(epoch);
        self.persistent.led = epoch;
        self.persistent.sealed = Epoch(0);
        if let Some(data) = self.instance.data()
            && self.persistent.lineage.is_empty()
        {
            // The first data directory of a cluster has earlier timelines if it was restored from a backup.
            self.persistent.lineage = adopt::derived_lineage(data);
            self.persistent.lineage.retain(|(ancestor, _)| *ancestor < epoch);
        }
        if !self.lineage_ends_with(epoch, nonce) {
            self.persistent.lineage.push((epoch, nonce));
        }
    }

    /// Persists the intent before the seal is published, so that a restarted agent does not resume streaming while the
    /// seal may still reach the store.
    pub(crate) fn prepare_to_seal(&mut self, epoch: Epoch) {
        self.persistent.sealed = epoch;
    }

    pub(crate) fn note_seal_withdrawn(&mut self) {
        self.persistent.sealed = Epoch(0);
    }

    pub(crate) fn note_started_as_standby(&mut self) {
        self.persistent.led = Epoch(0);
    }

    pub(crate) fn set_needs_probe(&mut self, needed: bool) {
        self.needs_probe = needed;
    }

    pub(crate) fn mark_unrewindable(&mut self) {
        self.unrewindable = self.data_dir();
    }

    pub(crate) fn request_reclone(&mut self, epoch: Epoch) {
        self.reclone = Some((self.data_dir(), epoch));
    }

    pub(crate) fn cancel_reclone(&mut self) {
        self.reclone = None;
    }

    /// # Panics
    /// If the lineage is out of order.
    pub(crate) fn check(&self) {
        let ascending = self.persistent.lineage.windows(2).all(|pair| pair[0].0 < pair[1].0);
        assert!(ascending, "the lineage {:?} is not in ascending order", self.persistent.lineage);
    }

    pub(crate) fn visit(&mut self, visitor: &mut dyn StateVisitor) {
        visit_persistent_state(&mut self.persistent, visitor);
        visitor.copy(&mut self.unrewindable);
        if let Some((data_dir, _)) = &mut self.reclone {
            visitor.copy(data_dir);
        }
    }
}
