//! Decides whether automatic strict mode applies, and whether a synchronous primary commits alone.

use crate::protocol::conditions::Level;
use crate::protocol::instance::Instance;
use crate::protocol::records::{Member, Record};
use crate::rules::strict;
use crate::state::State;
use crate::types::Strict;
use alloc::vec::Vec;

/// The value of [`Heartbeat::strict`](crate::store::Heartbeat::strict) for a heartbeat that also writes `records`.
///
/// The mode begins only when commits have enough standbys. A new or restored cluster, and one that an operator has forced to fail
/// over, therefore serves before its standbys are ready.
pub(crate) fn is_due(state: &State, records: &[Record]) -> bool {
    let config = state.config();
    if config.strict != Strict::Automatic || config.acks == 0 || state.lease.is_standby() {
        return false;
    }
    let written = records.iter().find_map(|record| match record {
        Record::Quorum(record) => Some(&record.quorum),
        _ => None,
    });
    let has_standbys = written.or(state.store.quorum()).is_some_and(|quorum| quorum.acks >= config.acks);
    if !has_standbys && !state.is_strict() {
        return false;
    }
    let facts = state.cluster();
    let acknowledging = members(state).filter(|member| member.may_acknowledge());
    let mut names: Vec<_> = acknowledging.map(|member| &member.name).collect();
    names.retain(|name| !facts.delayed_members.contains(*name));
    if !state.is_strict() {
        names.retain(|name| !facts.absent_members.contains(*name));
    }
    strict::tolerates_one_failure(&names, config.acks, facts.sites.as_deref())
}

fn members(state: &State) -> impl Iterator<Item = &Member> {
    let all = state.store.view().members.values().map(|member| &**member);
    all.filter(|member| !state.cluster().detached_members.contains(&member.name))
}

/// Whether this primary acknowledges commits without any standby, although it is configured to wait for one and the cluster has one.
pub(crate) fn commits_alone(state: &State) -> bool {
    let Instance::Primary { acks, .. } = state.instance() else { return false };
    if acks.needed > 0 || state.config().acks == 0 || !state.role.is_primary() {
        return false;
    }
    // A member that lacks space publishes the priority 0.
    let lacks_space = |member: &Member| {
        state.host.conditions().others.get(&member.name).is_some_and(|level| *level > Level::Ample)
    };
    members(state).any(|member| {
        member.name != *state.me() && member.sync_priority > 0 && (member.priority > 0 || lacks_space(member))
    })
}
