//! The cluster's member list and the status of single members.

use crate::login::Link;
use crate::proto::etcdserverpb as pb;
use crate::{Client, Endpoint, Error, Header, Instant};
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;

/// An entry of the cluster's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member ID.
    pub id: u64,
    /// The member's name; empty if it has not started yet.
    pub name: String,
    /// The URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach this member; empty if it has not started yet.
    pub client_urls: Vec<String>,
    /// Whether the member is a non-voting learner.
    pub is_learner: bool,
}

/// One member's local view of itself and the cluster, which may be stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The response header, with this member's local revision.
    pub header: Header,
    /// The member's etcd version.
    pub version: String,
    /// The ID of the Raft leader known to this member, if any.
    pub leader_id: Option<u64>,
    /// The member's Raft term.
    pub raft_term: u64,
    /// The index of the last Raft entry that the member knows to be committed.
    pub raft_index: u64,
    /// The index of the last Raft entry that the member has applied; 0 before etcd 3.4.
    pub raft_applied_index: u64,
    /// The size of the member's database file in bytes.
    pub db_size_bytes: i64,
    /// The bytes of that file that hold data. The rest is reused, or released by defragmentation.
    pub db_size_in_use_bytes: i64,
    /// The member's active alarms and errors, such as an exceeded space quota.
    pub errors: Vec<String>,
    /// Whether the member is a non-voting learner.
    pub is_learner: bool,
}

impl Client {
    /// Queries one member's status over a separate connection, without checking its cluster ID. Makes one
    /// attempt and does not affect the rotation.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self, endpoint: &Endpoint, deadline: Instant) -> Result<Status, Error> {
        let end = self.attempt_deadline(deadline)?;
        self.send_authenticated(&self.separate_connection(endpoint), end, status).await
    }

    /// Lists the cluster's members; linearizable since etcd 3.5. Makes one attempt.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn member_list(&self, deadline: Instant) -> Result<Vec<Member>, Error> {
        self.once(deadline, member_list).await
    }
}

pub(crate) async fn status(link: Link) -> Result<Status, tonic::Status> {
    let response = MaintenanceClient::new(link).status(pb::StatusRequest {}).await?.into_inner();
    Ok(Status {
        header: Header::read(response.header)?,
        version: response.version,
        leader_id: (response.leader != 0).then_some(response.leader),
        raft_term: response.raft_term,
        raft_index: response.raft_index,
        raft_applied_index: response.raft_applied_index,
        db_size_bytes: response.db_size,
        db_size_in_use_bytes: response.db_size_in_use,
        errors: response.errors,
        is_learner: response.is_learner,
    })
}

async fn member_list(link: Link) -> Result<Vec<Member>, tonic::Status> {
    let request = pb::MemberListRequest { linearizable: true };
    let response = ClusterClient::new(link).member_list(request).await?.into_inner();
    Ok(response.members.into_iter().map(Member::read).collect())
}

impl Member {
    pub(crate) fn read(member: pb::Member) -> Member {
        Member {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        }
    }
}
