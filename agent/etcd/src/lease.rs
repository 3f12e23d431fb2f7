//! etcd leases, whose attached keys are deleted when the lease expires.

use std::fmt;
use std::time::Duration;

use tonic::Status;

use crate::error::malformed;
use crate::login::Link;
use crate::proto::etcdserverpb as pb;
use crate::{Client, Error, Header, Instant};
use pb::lease_client::LeaseClient;

/// The ID of an etcd lease, never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(i64);

impl LeaseId {
    /// Wraps a lease ID. Returns `None` for 0, which etcd uses for "no lease".
    pub fn new(id: i64) -> Option<LeaseId> {
        LeaseId::not_zero(id)
    }

    /// The numeric ID.
    pub fn get(self) -> i64 {
        self.0
    }

    pub(crate) fn not_zero(id: i64) -> Option<LeaseId> {
        (id != 0).then_some(LeaseId(id))
    }

    pub(crate) fn or_zero(lease: Option<LeaseId>) -> i64 {
        lease.map_or(0, |lease| lease.0)
    }
}

/// Formats the ID in hexadecimal, as etcdctl does.
impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A newly granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The response header.
    pub header: Header,
    /// The lease's ID.
    pub id: LeaseId,
    /// The time to live. It starts at some point between request and response, so count it from the request.
    /// It may exceed the requested time, because etcd has a minimum.
    pub ttl: Duration,
}

/// The response to a keepalive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed.
    Alive {
        /// The new time to live. It starts at some point between request and response, so count it from the
        /// request.
        ttl: Duration,
    },
    /// The lease has expired or was revoked. Its keys are deleted or about to be.
    Gone,
}

impl Client {
    /// Requests a lease of `ttl`, rounded up to whole seconds. Makes one attempt.
    ///
    /// If the caller chooses the `id`, it can resolve an unknown outcome by sending a keepalive for that ID,
    /// and no untracked lease is left behind.
    ///
    /// # Errors
    /// [`Error::Refused`] with `FailedPrecondition` if the lease already exists, or with `OutOfRange` if
    /// `ttl` exceeds 9,000,000,000 s.
    pub async fn lease_grant(
        &self,
        ttl: Duration,
        id: Option<LeaseId>,
        deadline: Instant,
    ) -> Result<Lease, Error> {
        let request = pb::LeaseGrantRequest { ttl: seconds_up(ttl), id: LeaseId::or_zero(id) };
        self.once(deadline, |link| grant(link, request)).await
    }

    /// Renews a lease for its full time to live. Makes one attempt; a late response is never mistaken for
    /// that of a later keepalive.
    ///
    /// # Errors
    /// See [`Error`]. A missing lease is reported as [`Renewal::Gone`], not as an error. After
    /// [`Error::Unknown`] the renewal may still be applied, even later. The lease's owner should count from
    /// its last confirmed keepalive, and other clients should watch the key.
    pub async fn lease_keepalive(&self, id: LeaseId, deadline: Instant) -> Result<Renewal, Error> {
        self.once(deadline, |link| keepalive(link, id)).await
    }

    /// Revokes a lease, which deletes its keys. Makes one attempt.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` if the lease does not exist.
    pub async fn lease_revoke(&self, id: LeaseId, deadline: Instant) -> Result<Header, Error> {
        let request = pb::LeaseRevokeRequest { id: id.0 };
        let revoke = async |link| {
            Header::read(LeaseClient::new(link).lease_revoke(request).await?.into_inner().header)
        };
        self.once(deadline, revoke).await
    }
}

async fn grant(link: Link, request: pb::LeaseGrantRequest) -> Result<Lease, Status> {
    let response = LeaseClient::new(link).lease_grant(request).await?.into_inner();
    if !response.error.is_empty() {
        return Err(Status::unknown(response.error));
    }
    let id = LeaseId::not_zero(response.id).ok_or_else(|| malformed("lease 0"))?;
    let ttl = seconds(response.ttl).ok_or_else(|| malformed("a lease without a TTL"))?;
    Ok(Lease { header: Header::read(response.header)?, id, ttl })
}

/// Uses a separate stream for each keepalive, so that a late response cannot be attributed to a later
/// request.
async fn keepalive(link: Link, id: LeaseId) -> Result<Renewal, Status> {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: id.0 });
    let mut responses = LeaseClient::new(link).lease_keep_alive(request).await?.into_inner();
    let response = responses.message().await?.ok_or_else(|| malformed("an empty keepalive stream"))?;
    if response.id != id.0 {
        return Err(malformed("a keepalive for another lease"));
    }
    Ok(seconds(response.ttl).map_or(Renewal::Gone, |ttl| Renewal::Alive { ttl }))
}

/// Converts a positive TTL. etcd reports an expired lease with 0 or -1.
fn seconds(ttl: i64) -> Option<Duration> {
    u64::try_from(ttl).ok().filter(|ttl| *ttl > 0).map(Duration::from_secs)
}

fn seconds_up(ttl: Duration) -> i64 {
    let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    i64::try_from(seconds).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_never_shorter_than_asked_for() {
        assert_eq!(seconds_up(Duration::from_millis(2001)), 3);
        assert_eq!(seconds_up(Duration::from_secs(2)), 2);
    }

    #[test]
    fn nonpositive_ttl_means_expired() {
        assert_eq!([seconds(-1), seconds(0), seconds(1)], [None, None, Some(Duration::from_secs(1))]);
    }
}
