//! The header that every etcd response carries.

use tonic::Status;

use crate::error::malformed;
use crate::proto::etcdserverpb::ResponseHeader;

/// The cluster and member that responded, and the store's revision at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The cluster ID. A client verifies it before any request and never uses two clusters; see
    /// [`Client::cluster`](crate::Client::cluster).
    pub cluster_id: u64,
    /// The ID of the member that responded.
    pub member_id: u64,
    /// The store's revision when the request was applied. A decrease means that the store was restored from a
    /// backup.
    pub revision: i64,
    /// The raft term when the request was applied.
    pub raft_term: u64,
}

impl Header {
    pub(crate) fn read(header: Option<ResponseHeader>) -> Result<Header, Status> {
        let header = header.ok_or_else(|| malformed("no header"))?;
        let ResponseHeader { cluster_id, member_id, revision, raft_term } = header;
        Ok(Header { cluster_id, member_id, revision, raft_term })
    }
}
