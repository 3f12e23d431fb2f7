//! Single reads and writes.

use crate::Endpoint;
use tonic::Status;

use crate::login::Link;
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb;
use crate::{Client, Error, Header, Instant, Keys, LeaseId};
use pb::kv_client::KvClient;

/// The maximum response size. Responses are not paginated, so this limits the data under one prefix. tonic's
/// default is 4 MiB.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A key as stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of the key's last change.
    pub mod_revision: i64,
    /// The number of writes to the key since it was created.
    pub version: i64,
    /// The lease that the key is attached to, if any.
    pub lease: Option<LeaseId>,
}

/// The keys found by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The response header. To follow later changes, watch from its revision plus one.
    pub header: Header,
    /// The matching entries, sorted by key.
    pub entries: Vec<KeyValue>,
}

/// The result of a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The response header.
    pub header: Header,
    /// The number of deleted keys.
    pub deleted: i64,
}

impl Client {
    /// Reads keys linearizably. Makes one attempt.
    ///
    /// # Errors
    /// See [`Error`]. A read never changes the store.
    pub async fn range(&self, keys: impl Into<Keys>, deadline: Instant) -> Result<Range, Error> {
        let request = range_request(keys.into());
        self.once(deadline, |link| range(link, request.clone())).await
    }

    /// Reads keys linearizably, retrying on each endpoint in turn until the deadline.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] immediately; any other error is that of the last attempt.
    pub async fn read(&self, keys: impl Into<Keys>, deadline: Instant) -> Result<Range, Error> {
        let request = range_request(keys.into());
        self.with_retries(deadline, |link| range(link, request.clone())).await
    }

    /// Switches back to the first endpoint if another is in use and the first serves linearizable reads
    /// again, which shows that it has a quorum. Switching ends all watches.
    pub async fn return_to_first_endpoint(&self, deadline: Instant) {
        self.return_to(&self.endpoints()[0], deadline).await;
    }

    /// Like [`return_to_first_endpoint`](Client::return_to_first_endpoint), for any endpoint of the rotation.
    pub async fn return_to(&self, endpoint: &Endpoint, deadline: Instant) {
        let Some(connection) = self.other_connection(endpoint) else { return };
        let request = range_request(Keys::one("home"));
        match self.once_over(&connection, deadline, |link| range(link, request.clone())).await {
            // A rejection, such as a missing permission for this key, also shows that the member works.
            Ok(_) | Err(Error::Refused { .. }) => self.switch_to(connection),
            Err(_) => {}
        }
    }

    /// Sets a key, optionally attached to `lease`. Makes one attempt. The header's revision is the key's new
    /// mod revision.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` if the lease does not exist.
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        lease: Option<LeaseId>,
        deadline: Instant,
    ) -> Result<Header, Error> {
        let request = put_request(key.into(), value.into(), lease);
        let put = async |link| Header::read(kv_client(link).put(request.clone()).await?.into_inner().header);
        self.once(deadline, put).await
    }

    /// Deletes keys. Makes one attempt.
    ///
    /// # Errors
    /// See [`Error`]. Deleting a key that does not exist is not an error.
    pub async fn delete(&self, keys: impl Into<Keys>, deadline: Instant) -> Result<Deletion, Error> {
        let request = delete_request(keys.into());
        self.once(deadline, |link| delete(link, request.clone())).await
    }

    /// Discards the history before `revision`; reads and watches of earlier revisions then fail. Makes one
    /// attempt.
    ///
    /// # Errors
    /// [`Error::Refused`] with `OutOfRange` if the revision is already compacted or lies in the future.
    pub async fn compact(&self, revision: i64, deadline: Instant) -> Result<Header, Error> {
        let request = pb::CompactionRequest { revision, physical: false };
        let compact = async |link| Header::read(kv_client(link).compact(request).await?.into_inner().header);
        self.once(deadline, compact).await
    }
}

impl KeyValue {
    pub(crate) fn read(kv: mvccpb::KeyValue) -> KeyValue {
        let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
        KeyValue { key, value, create_revision, mod_revision, version, lease: LeaseId::not_zero(lease) }
    }

    pub(crate) fn read_all(kvs: Vec<mvccpb::KeyValue>) -> Vec<KeyValue> {
        kvs.into_iter().map(KeyValue::read).collect()
    }
}

pub(crate) fn kv_client(link: Link) -> KvClient<Link> {
    KvClient::new(link).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(crate) async fn range(link: Link, request: pb::RangeRequest) -> Result<Range, Status> {
    let response = kv_client(link).range(request).await?.into_inner();
    Ok(Range { header: Header::read(response.header)?, entries: KeyValue::read_all(response.kvs) })
}

async fn delete(link: Link, request: pb::DeleteRangeRequest) -> Result<Deletion, Status> {
    let response = kv_client(link).delete_range(request).await?.into_inner();
    Ok(Deletion { header: Header::read(response.header)?, deleted: response.deleted })
}

/// Builds a linearizable read. A serializable one would let a partitioned member answer with stale data
/// (hazard A10).
pub(crate) fn range_request(keys: Keys) -> pb::RangeRequest {
    let (key, range_end) = keys.into_range();
    pb::RangeRequest { key, range_end, ..Default::default() }
}

pub(crate) fn put_request(key: Vec<u8>, value: Vec<u8>, lease: Option<LeaseId>) -> pb::PutRequest {
    pb::PutRequest { key, value, lease: LeaseId::or_zero(lease), ..Default::default() }
}

pub(crate) fn delete_request(keys: Keys) -> pb::DeleteRangeRequest {
    let (key, range_end) = keys.into_range();
    pb::DeleteRangeRequest { key, range_end, prev_kv: false }
}
