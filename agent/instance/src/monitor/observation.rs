//! Translates what the adapter finds into the core's [`Instance`] and the published [`Details`].

use crate::convert::data;
use primacy_core::Lsn;
use primacy_core::instance::{Foreign, Instance};
use primacy_member::status::Details;
use primacy_postgres::{DataDirState, ForeignData, ServerStatus};
use std::path::Path;

/// The state of a data directory on which no server is running. `is_managed` means that it has a state file. Permanent
/// problems are logged only if `log_problem`, so that they do not repeat at every probe.
pub(super) fn stopped(found: DataDirState, data_dir: &Path, is_managed: bool, log_problem: bool) -> Instance {
    let path = data_dir.display();
    match found {
        DataDirState::Absent => Instance::Absent,
        DataDirState::Foreign(reason) => {
            if log_problem {
                tracing::error!("cannot use the data directory {path}: {reason}");
            }
            Instance::Foreign(match reason {
                ForeignData::NotPostgres => Foreign::NotPostgres,
                ForeignData::OtherVersion => Foreign::OtherVersion,
            })
        }
        // A clone is built elsewhere and renamed into place, so a directory with a state file was once complete.
        DataDirState::Incomplete(reason) if is_managed => {
            if log_problem {
                tracing::error!(%path, reason, "the data directory is damaged");
            }
            Instance::Foreign(Foreign::Damaged)
        }
        DataDirState::Incomplete(reason) => {
            tracing::warn!(%path, reason, "the data directory is incomplete");
            Instance::Incomplete
        }
        DataDirState::Present(present) => Instance::Stopped {
            data: data(present.system_id, present.position, &present.forks),
            clean: present.clean,
            signal: present.signal,
        },
    }
}

/// The part of a probe that only the REST API and the member key need.
pub(super) fn details(probe: &ServerStatus) -> Details {
    Details {
        server_version: Some(probe.server_version),
        postmaster_start_time: Some(probe.started.clone()),
        received: probe.in_recovery.then_some(Lsn(probe.position.lsn)),
        replayed: probe.in_recovery.then_some(Lsn(probe.replayed)),
        replayed_timestamp: probe.replayed_until.clone(),
        paused: probe.paused,
        replication: probe.senders.clone(),
        waiting_commits: probe.waiting_commits,
        ..Details::default()
    }
}

/// Corrects `instance` when the rewind marker exists. The directory then mixes two histories, however intact it looks.
/// If it is absent, the agent was killed after setting it aside and before removing the marker.
pub(crate) fn during_rewind(instance: Instance) -> Instance {
    match instance {
        Instance::Absent | Instance::Standby { .. } | Instance::Primary { .. } => instance,
        Instance::Unknown | Instance::Incomplete | Instance::Foreign(_) | Instance::Stopped { .. } => {
            Instance::Incomplete
        }
    }
}

/// Whether two observations show the same role and replication connections. WAL positions are ignored.
pub(crate) fn same_state(one: &Instance, other: &Instance) -> bool {
    match (one, other) {
        (
            Instance::Standby { source, streaming, .. },
            Instance::Standby { source: other_source, streaming: other_streaming, .. },
        ) => source == other_source && streaming == other_streaming,
        (Instance::Primary { followers, .. }, Instance::Primary { followers: others, .. }) => {
            followers.keys().eq(others.keys())
        }
        (one, other) => std::mem::discriminant(one) == std::mem::discriminant(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Name;
    use primacy_core::quorum::SyncStandbys;

    #[test]
    fn wal_position_is_not_a_state_change() {
        let primary = |names: &[&str], lsn: u64| Instance::Primary {
            data: data(
                1,
                primacy_postgres::Position { timeline: 1, lsn },
                &primacy_postgres::TimelineHistory::new(),
            ),
            followers: names.iter().map(|name| (Name::from(*name), Lsn(lsn))).collect(),
            left_out: Vec::new(),
            checkpointed: true,
            acks: SyncStandbys::default(),
        };
        assert!(same_state(&primary(&["a"], 1), &primary(&["a"], 2)));
        assert!(!same_state(&primary(&["a"], 1), &primary(&["a", "b"], 1)));
        assert!(!same_state(&primary(&[], 1), &Instance::Unknown));
    }

    #[test]
    fn rewind_marker_without_data_does_not_block_a_clone() {
        assert_eq!(during_rewind(Instance::Absent), Instance::Absent);
        for instance in [Instance::Unknown, Instance::Foreign(Foreign::Damaged)] {
            assert_eq!(during_rewind(instance), Instance::Incomplete);
        }
    }
}
