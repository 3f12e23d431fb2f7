//! Decisions in a [standby cluster](crate::policy::standby_cluster), and on the promotion and demotion of a whole cluster.

use super::lease;
use super::sites;
use crate::protocol::instance::{Data, Instance};
use crate::protocol::operation::Op;
use crate::protocol::records::Target;
use crate::protocol::records::{Key, QuorumRecord, Record, Refusal};
use crate::rules::standby_cluster::{self, REMOTE};
use crate::state::State;
use crate::types::{Epoch, Name, Revision};
use alloc::vec::Vec;
use core::cmp::Reverse;

/// The most epoch records in one heartbeat. By default, etcd refuses a transaction with more than 128 operations.
const RECORDS_MAX: usize = 50;

/// Whether the configuration was read from the store after the cluster's last promotion or demotion. An older one, or one from this
/// member's file, must not reverse that change.
fn is_confirmed(state: &State) -> bool {
    let revision = state.store.revision(&Key::Initialize);
    revision != Revision(0) && state.cluster().standby_cluster_as_of == revision
}

/// Whether a primary cluster is to become a standby cluster.
pub(crate) fn wants_demotion(state: &State) -> bool {
    is_configured_only(state) && is_confirmed(state)
}

/// Whether this member must stay out of elections, because it cannot tell yet whether the winner may be promoted.
pub(crate) fn awaits_confirmation(state: &State) -> bool {
    let facts = state.cluster();
    let found = state.host.findings();
    let awaits_demotion = found.is_demotion_pending || found.is_other_site_promoted && !facts.standby_cluster;
    facts.awaits_configuration || awaits_demotion || is_configured_only(state) && !is_confirmed(state)
}

fn is_configured_only(state: &State) -> bool {
    state.cluster().standby_cluster && !state.store.is_standby_cluster()
}

/// Whether this standby leader is to promote its cluster. Maintenance mode defers that.
pub(crate) fn wants_promotion(state: &State) -> bool {
    let wanted = !state.cluster().standby_cluster && is_confirmed(state);
    state.lease.is_standby() && wanted && !state.maintenance.is_requested()
}

/// Whether the cluster has been promoted after the election of `epoch`. Until that promotion is activated, the quorum record names the
/// upstream's timeline, whose number can be below that of an abandoned timeline of this cluster.
pub(crate) fn is_promoted_since(state: &State, epoch: Epoch) -> bool {
    standby_cluster::is_promoted_since(state.store.view(), epoch)
}

/// Whether this standby leader is to be rewound. The agent reports it as lacking WAL only if it has diverged from the upstream, and
/// has no commit after that point.
pub(crate) fn is_rewind_due(state: &State) -> bool {
    let Instance::Standby { starved: true, source: Some((source, _)), .. } = state.instance() else {
        return false;
    };
    let allowed =
        state.config().rewind && !state.local.is_unrewindable() && !state.maintenance.is_requested();
    source.as_str() == REMOTE && allowed && state.cluster().standby_cluster && state.operations.is_idle()
}

/// Whether this member is to start a standby cluster in a scope that has never had a leader.
pub(crate) fn may_create(state: &State) -> bool {
    let is_new = state.store.view().highest_epoch() == Epoch(0) && state.local.highest_epoch() == Epoch(0);
    state.cluster().standby_cluster && is_new
}

/// The operation that gives a new cluster its first data directory.
pub(crate) fn first_operation(state: &State) -> Op {
    if state.cluster().standby_cluster { Op::Clone(REMOTE.into()) } else { Op::Initdb }
}

/// Whether this is the only member that the standby cluster has had. No other copy can be better than a clone of the upstream then.
pub(crate) fn is_sole_member(state: &State) -> bool {
    let led = state.store.quorum_record().is_some_and(|record| record.leader == *state.me());
    state.store.is_standby_cluster()
        && led
        && state.store.view().members.keys().all(|name| name == state.me())
}

/// Whether this member has WAL of a timeline that the standby leader may never receive. A promotion of the cluster could reuse that
/// number, and PostgreSQL would then stream on top of diverged WAL. The member therefore connects only once the leader has caught up.
pub(crate) fn is_ahead_of_leader(state: &State) -> bool {
    let is_ahead = |data: &Data| {
        data.position.epoch > state.store.epoch() && data.position.lsn > lease::published_wal_end(state)
    };
    state.store.is_standby_cluster() && state.local.data().is_some_and(is_ahead)
}

/// Whether this member may have commits from before a demotion that the leader lacks: its WAL ends on a timeline of this cluster,
/// and it has not been seen to follow a leader since. That lasts beyond the next promotion of the cluster.
pub(crate) fn may_have_unique_commits(state: &State, data: &Data) -> bool {
    let view = state.store.view();
    let is_own = standby_cluster::has_written(view, data);
    let follows = matches!(state.instance(), Instance::Standby { streaming: true, .. })
        || state.store.quorum().is_some_and(|quorum| quorum.lists(state.me(), state.local.data_dir()));
    is_own && !follows && standby_cluster::must_verify(view, state.me(), state.local.data_dir(), data)
}

/// The quorum record with which this member adds itself to the electable ones, once it has caught up with the standby leader. The
/// leader cannot do that, because a server in recovery does not report its standbys to the node.
pub(crate) fn due_listing(state: &State) -> Option<QuorumRecord> {
    let Instance::Standby { data, source: Some(source), streaming: true, ready: true, .. } = state.instance()
    else {
        return None;
    };
    let lease = state.store.lease_record()?;
    let heartbeat = state.store.heartbeat()?;
    let record = state.store.quorum_record()?;
    if !state.store.is_standby_cluster() {
        return None;
    }
    let follows = (&source.0, source.1) == (&lease.holder, lease.epoch) && lease.released.is_none();
    let caught_up = heartbeat.epoch == lease.epoch && data.position.lsn >= heartbeat.end;
    let is_due = state.config().priority > 0 && !record.quorum.lists(state.me(), state.local.data_dir());
    (follows && caught_up && is_due).then(|| {
        let mut record = QuorumRecord::clone(record);
        record.quorum.members.insert(state.me().clone(), state.local.data_dir());
        record
    })
}

/// The next epoch records that the promotion of the cluster needs. A record above the lease's epoch would read as a rollback of the
/// store, so the leader first moves to an epoch that is high enough.
pub(crate) fn due_epoch_records(state: &State) -> Vec<Record> {
    let is_final = wants_promotion(state) && state.role.is_prepared() && !state.store.is_stale();
    let data = state.local.data().filter(|data| is_final && Some(data.position.epoch) <= state.lease.epoch());
    let view = state.store.view();
    let saved = state.local.persistent();
    let missing = data.into_iter().flat_map(|data| standby_cluster::missing_records(view, saved, data));
    missing.take(RECORDS_MAX).map(Record::Epoch).collect()
}

/// The named member if it may become the standby leader, or else the listed one of the `wanted` members with the highest priority.
pub(crate) fn switchover_target(state: &State, wanted: &Target) -> Result<Name, Refusal> {
    let quorum = state.store.quorum();
    let members = state.store.view().members.values();
    let valid = members.filter(|member| {
        let is_listed = quorum.is_some_and(|quorum| quorum.lists(&member.name, member.copy));
        is_listed && member.priority > 0 && sites::is_among(state, wanted, &member.name)
    });
    match valid.min_by_key(|member| (member.fitness, Reverse(member.priority))) {
        Some(member) => Ok(member.name.clone()),
        None if wanted.member().is_some() => Err(Refusal::NotEligible),
        None => Err(Refusal::NoCandidate),
    }
}
