//! Membership and maintenance requests to one chosen member.

use std::sync::Arc;

use tokio::time::timeout_at;
use tonic::{Status, Streaming};

use crate::connection::Connection;
use crate::error::malformed;
use crate::login::Link;
use crate::proto::etcdserverpb as pb;
use crate::{Cause, Client, Endpoint, Error, Instant, Keys, Member, Range, kv, member};
use pb::alarm_request::AlarmAction;
use pb::cluster_client::ClusterClient;
use pb::maintenance_client::MaintenanceClient;

/// A connection to one member. Clones share it.
///
/// Each call makes one attempt, which may take until its deadline. The cluster ID is **not** verified. The connection
/// is never reopened, so a caller that has checked the ID in [`Admin::status`] can rely on it for later calls. A
/// learner answers only [`Admin::status`] and [`Admin::page`].
#[derive(Clone, Debug)]
pub struct Admin {
    client: Client,
    connection: Arc<Connection>,
}

/// An active alarm. While there is one, the whole cluster rejects writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// The member that raised it.
    pub member_id: u64,
    /// The fault.
    pub kind: AlarmKind,
}

/// The fault that an [`Alarm`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmKind {
    /// The member's database has reached its quota.
    NoSpace,
    /// The member's data differs from that of the others.
    Corrupt,
}

/// A member's database file in transit, followed by the file's SHA-256 hash.
#[derive(Debug)]
pub struct SnapshotStream {
    admin: Admin,
    chunks: Streaming<pb::SnapshotResponse>,
}

impl Client {
    /// A separate connection to `endpoint` with this client's credentials. It connects on the first call.
    pub fn admin(&self, endpoint: &Endpoint) -> Admin {
        Admin { client: self.clone(), connection: Arc::new(self.separate_connection(endpoint)) }
    }
}

impl Admin {
    /// The member's client address.
    pub fn endpoint(&self) -> &Endpoint {
        self.connection.endpoint()
    }

    /// The member's status. It needs no quorum.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self, deadline: Instant) -> Result<crate::Status, Error> {
        self.send(deadline, member::status).await
    }

    /// The member list as this member has applied it. It needs no quorum, and is current after [`Admin::range`].
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn members(&self, deadline: Instant) -> Result<Vec<Member>, Error> {
        let request = pb::MemberListRequest { linearizable: false };
        let response = self.send(deadline, async |link| ClusterClient::new(link).member_list(request).await);
        Ok(response.await?.into_inner().members.into_iter().map(Member::read).collect())
    }

    /// Reads keys linearizably. Success proves that the member is part of a quorum and has applied all earlier changes.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn range(&self, keys: Keys, deadline: Instant) -> Result<Range, Error> {
        let request = kv::range_request(keys);
        self.send(deadline, |link| kv::range(link, request.clone())).await
    }

    /// Reads up to `limit` keys, beginning at `from`, as they were at `revision` in this member's database. With `linearizable`, which
    /// a learner refuses, the member first applies all committed changes.
    ///
    /// # Errors
    /// [`Error::Refused`] with `OutOfRange` if the revision is compacted or lies in the future.
    pub async fn page(
        &self,
        from: &[u8],
        limit: u16,
        revision: i64,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Range, Error> {
        let all = kv::range_request(Keys::prefix(""));
        let key = from.max(&all.key).to_vec();
        let request =
            pb::RangeRequest { key, limit: limit.into(), revision, serializable: !linearizable, ..all };
        self.send(deadline, |link| kv::range(link, request.clone())).await
    }

    /// Changes the URL at which the other members reach the voting member `id`.
    ///
    /// # Errors
    /// etcd refuses a URL that is in use.
    pub async fn set_peer_url(&self, id: u64, peer_url: &str, deadline: Instant) -> Result<(), Error> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![peer_url.to_owned()] };
        self.send(deadline, async |link| ClusterClient::new(link).member_update(request.clone()).await)
            .await
            .map(drop)
    }

    /// Adds a non-voting member. Returns its ID and the new member list.
    ///
    /// # Errors
    /// etcd refuses a second learner, a peer URL that is in use, and any addition unless this member has been connected
    /// to all voting members for 5 s.
    pub async fn add_learner(&self, peer_url: &str, deadline: Instant) -> Result<(u64, Vec<Member>), Error> {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner: true };
        let add = async |link| {
            let response = ClusterClient::new(link).member_add(request.clone()).await?.into_inner();
            let added = response.member.ok_or_else(|| malformed("no member"))?;
            Ok((added.id, response.members.into_iter().map(Member::read).collect()))
        };
        self.send(deadline, add).await
    }

    /// Makes a learner a voting member.
    ///
    /// # Errors
    /// etcd refuses while the learner lags behind the leader.
    pub async fn promote(&self, id: u64, deadline: Instant) -> Result<(), Error> {
        let request = pb::MemberPromoteRequest { id };
        self.send(deadline, async |link| ClusterClient::new(link).member_promote(request).await)
            .await
            .map(drop)
    }

    /// Removes a member. Its ID can never be used again.
    ///
    /// # Errors
    /// etcd refuses if the remaining members that are connected would not be a quorum.
    pub async fn remove(&self, id: u64, deadline: Instant) -> Result<(), Error> {
        let request = pb::MemberRemoveRequest { id };
        self.send(deadline, async |link| ClusterClient::new(link).member_remove(request).await)
            .await
            .map(drop)
    }

    /// Transfers the leadership from this member to the voting member `target`.
    ///
    /// # Errors
    /// etcd refuses unless this member is the leader.
    pub async fn move_leader(&self, target: u64, deadline: Instant) -> Result<(), Error> {
        let request = pb::MoveLeaderRequest { target_id: target };
        self.send(deadline, async |link| MaintenanceClient::new(link).move_leader(request).await)
            .await
            .map(drop)
    }

    /// Discards the cluster's history before `revision`, and waits until this member has deleted it.
    ///
    /// # Errors
    /// [`Error::Refused`] with `OutOfRange` if the revision is already compacted or lies in the future.
    pub async fn compact(&self, revision: i64, deadline: Instant) -> Result<(), Error> {
        let request = pb::CompactionRequest { revision, physical: true };
        self.send(deadline, async |link| kv::kv_client(link).compact(request).await).await.map(drop)
    }

    /// Rewrites the member's database file without its free pages. The member serves no requests meanwhile.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn defragment(&self, deadline: Instant) -> Result<(), Error> {
        let request = pb::DefragmentRequest {};
        self.send(deadline, async |link| MaintenanceClient::new(link).defragment(request).await)
            .await
            .map(drop)
    }

    /// The cluster's active alarms. The request is written to the Raft log, so it needs a quorum.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn alarms(&self, deadline: Instant) -> Result<Vec<Alarm>, Error> {
        let request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        let response = self.send(deadline, async |link| MaintenanceClient::new(link).alarm(request).await);
        let read = |alarm: pb::AlarmMember| {
            let kind = match alarm.alarm() {
                pb::AlarmType::None => return None,
                pb::AlarmType::Nospace => AlarmKind::NoSpace,
                pb::AlarmType::Corrupt => AlarmKind::Corrupt,
            };
            Some(Alarm { member_id: alarm.member_id, kind })
        };
        Ok(response.await?.into_inner().alarms.into_iter().filter_map(read).collect())
    }

    /// Clears an alarm. etcd raises it again if the fault persists.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn disarm(&self, alarm: Alarm, deadline: Instant) -> Result<(), Error> {
        let kind = match alarm.kind {
            AlarmKind::NoSpace => pb::AlarmType::Nospace,
            AlarmKind::Corrupt => pb::AlarmType::Corrupt,
        };
        let action = AlarmAction::Deactivate.into();
        let request = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: kind.into() };
        self.send(deadline, async |link| MaintenanceClient::new(link).alarm(request).await).await.map(drop)
    }

    /// Starts the transfer of the member's database. It needs no quorum, so the data may be stale.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn snapshot(&self, deadline: Instant) -> Result<SnapshotStream, Error> {
        let request = pb::SnapshotRequest {};
        let response = self.send(deadline, async |link| MaintenanceClient::new(link).snapshot(request).await);
        Ok(SnapshotStream { admin: self.clone(), chunks: response.await?.into_inner() })
    }

    async fn send<T, F>(&self, deadline: Instant, call: impl Fn(Link) -> F + Send + Sync) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send,
    {
        self.client.send_authenticated(&self.connection, deadline, call).await
    }
}

impl SnapshotStream {
    /// The next bytes, or `None` at the end.
    ///
    /// # Errors
    /// If the connection breaks, or nothing arrives before the deadline.
    pub async fn next(&mut self, deadline: Instant) -> Result<Option<Vec<u8>>, Error> {
        let endpoint = || self.admin.endpoint().clone();
        match timeout_at(deadline, self.chunks.message()).await {
            Ok(Ok(chunk)) => Ok(chunk.map(|chunk| chunk.blob)),
            Ok(Err(status)) => Err(Error::from_status(endpoint(), status)),
            Err(_) => Err(Error::Unknown { endpoint: endpoint(), cause: Cause::Timeout }),
        }
    }
}
