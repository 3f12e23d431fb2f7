//! The log messages that differ in a standby cluster, where no leader is promoted or fenced.

use super::event::Event;
use super::operation::REMOTE;
use alloc::format;
use alloc::string::String;

impl Event {
    /// The message for this event in a standby cluster, if the one from `Display` does not apply there.
    pub fn standby_cluster_message(&self) -> Option<String> {
        Some(match self {
            Event::ClaimedBootstrap => "the standby cluster is new; this node will copy its upstream".into(),
            Event::ClaimsLease { position, .. } => {
                format!("requesting the lease as standby leader; local WAL ends at {position}")
            }
            Event::Elected { .. } => "acquired the leader lease; this node is now the standby leader".into(),
            Event::Resumed { .. } => "resumed the lease as standby leader".into(),
            Event::Follows { source, .. } if source.as_str() == REMOTE => {
                "following the upstream of the standby cluster".into()
            }
            Event::Follows { source, .. } => format!("following the standby leader {source}"),
            Event::EnteredFailsafe => "etcd unreachable; staying standby leader in failsafe mode".into(),
            Event::LostLease { .. } => {
                "lost the lease as standby leader; PostgreSQL keeps running as a standby".into()
            }
            Event::PrimaryGivenUp => {
                "PostgreSQL cannot run on the standby leader; releasing the lease for a failover".into()
            }
            Event::HandsOver { to: Some(to) } => format!("handing the role of standby leader to {to}"),
            Event::Rewound { .. } => "pg_rewind finished; this node can follow the upstream".into(),
            Event::Released { .. } => "released the leader lease".into(),
            _ => return None,
        })
    }
}
