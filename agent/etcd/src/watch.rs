//! Watches: streams of key changes that always report when they end.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use crate::connection::Connection;
use crate::error::malformed;
use crate::kv::KeyValue;
use crate::login::{self, Link};
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb;
use crate::{Client, Endpoint, Error, Instant, Keys};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;

/// The maximum message size. A revision is never split across messages, so this limits the size of one
/// transaction's writes.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// The next item of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Keys changed.
    Events(Events),
    /// The member is responsive: a reply to [`Watch::ping`], or one of etcd's periodic progress
    /// notifications. It does not prove that the watch is up to date, because some etcd versions reply ahead
    /// of pending events.
    Alive,
    /// The requested revision was compacted, and the watch has ended. Read the keys again and watch from that
    /// revision.
    Compacted {
        /// The oldest revision a watch may start from.
        resume_at: i64,
    },
    /// The watch has ended. Data cached from it may be stale from now on.
    Lost(Loss),
}

/// A batch of changes in revision order. The changes of one revision are never split across batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Events {
    /// The revision of the last change. To resume a lost watch, start from the next revision.
    pub revision: i64,
    /// The changes, at least one.
    pub events: Vec<Event>,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The key was set.
    Put {
        /// The key as it is now.
        entry: KeyValue,
        /// The previous entry, if the key existed and that revision is not compacted.
        previous: Option<KeyValue>,
    },
    /// The key was deleted, explicitly or because its lease expired.
    Delete {
        /// The key.
        key: Vec<u8>,
        /// The revision of the deletion.
        mod_revision: i64,
        /// The previous entry, unless that revision is compacted.
        previous: Option<KeyValue>,
    },
}

impl Event {
    /// The key that changed.
    pub fn key(&self) -> &[u8] {
        match self {
            Event::Put { entry, .. } => &entry.key,
            Event::Delete { key, .. } => key,
        }
    }

    /// The revision of the change.
    pub fn mod_revision(&self) -> i64 {
        match self {
            Event::Put { entry, .. } => entry.mod_revision,
            Event::Delete { mod_revision, .. } => *mod_revision,
        }
    }
}

/// The reason why a watch ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// The client switched to another member, usually because a request timed out.
    #[error("switched to another etcd endpoint: {0}")]
    Retired(String),
    /// The member cancelled the watch. The text is the member's and may be empty.
    #[error("cancelled by the member: {0}")]
    Cancelled(String),
    /// The connection broke, or the member ended the stream, for example because it lost its Raft leader.
    #[error("{message} ({code:?})")]
    Failed {
        /// The gRPC code.
        code: Code,
        /// The accompanying message.
        message: String,
    },
}

/// A watch on some keys. Dropping it cancels it.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    connection: Arc<Connection>,
    retirement: watch::Receiver<Option<String>>,
    /// `None` once the watch has ended; `end_reason` then holds the reason.
    stream: Option<Stream>,
    end_reason: Loss,
}

#[derive(Debug)]
struct Stream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    /// The response to the create request, which is processed like any later response.
    first: Option<pb::WatchResponse>,
}

impl Client {
    /// Watches keys starting at `from_revision`, inclusive; 0 means the next change. Makes one attempt, which
    /// completes when the member confirms the watch.
    ///
    /// A member that loses its Raft leader ends the watch instead of staying silent.
    ///
    /// # Errors
    /// See [`Error`]. A compacted revision is reported as a [`Notice`], not as an error.
    pub async fn watch(
        &self,
        keys: impl Into<Keys>,
        from_revision: i64,
        deadline: Instant,
    ) -> Result<Watch, Error> {
        self.create_watch(create_request(keys.into(), from_revision), deadline).await
    }

    /// Like [`Client::watch`], but events have no `previous` entry. That spares etcd one read for each event and watch.
    ///
    /// # Errors
    /// As for [`Client::watch`].
    pub async fn watch_values(
        &self,
        keys: impl Into<Keys>,
        from_revision: i64,
        deadline: Instant,
    ) -> Result<Watch, Error> {
        let create = pb::WatchCreateRequest { prev_kv: false, ..create_request(keys.into(), from_revision) };
        self.create_watch(create, deadline).await
    }

    async fn create_watch(&self, create: pb::WatchCreateRequest, deadline: Instant) -> Result<Watch, Error> {
        let connection = self.connection();
        let retirement = connection.retirement();
        let stream = self.once_over(&connection, deadline, |link| open(link, create.clone())).await?;
        let end_reason = Loss::Cancelled(String::new());
        Ok(Watch { client: self.clone(), connection, retirement, stream: Some(stream), end_reason })
    }
}

impl Watch {
    /// The member that serves this watch.
    pub fn endpoint(&self) -> &Endpoint {
        self.connection.endpoint()
    }

    /// Waits for the next notice. Cancel-safe. After [`Notice::Compacted`] or [`Notice::Lost`], it always
    /// returns `Lost` immediately.
    ///
    /// HTTP/2 pings detect an unresponsive member within about 9 s. It is detected sooner if a request to it
    /// times out, or if the caller uses [`Watch::ping`] with its own deadline.
    pub async fn next(&mut self) -> Notice {
        loop {
            let Some(stream) = &mut self.stream else {
                return Notice::Lost(self.end_reason.clone());
            };
            let outcome = tokio::select! {
                biased;
                reason = retired(&mut self.retirement) => Err(Loss::Retired(reason)),
                response = stream.next() => response.map_err(|status| self.failed(status)),
            };
            let notice = match outcome {
                Ok(response) => read(response),
                Err(loss) => Some(Notice::Lost(loss)),
            };
            if let Some(notice) = notice {
                self.close_after(&notice);
                return notice;
            }
        }
    }

    /// Requests a progress notification, which arrives as [`Notice::Alive`], possibly after pending changes.
    /// Does not block. Requires etcd 3.4.
    pub fn ping(&self) {
        let union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        if let Some(stream) = &self.stream {
            // If the queue is full, earlier pings are still unsent and another would not help.
            let _ = stream.requests.try_send(pb::WatchRequest { request_union: union });
        }
    }

    /// Rotates away from a member whose watch failed, as after a failed request.
    fn failed(&self, status: Status) -> Loss {
        self.client.retire(&self.connection, &format!("a watch failed: {}", status.message()));
        status.into()
    }

    fn close_after(&mut self, notice: &Notice) {
        let end_reason = match notice {
            Notice::Events(_) | Notice::Alive => return,
            Notice::Compacted { resume_at } => Loss::Cancelled(format!("compacted up to {resume_at}")),
            Notice::Lost(loss) => loss.clone(),
        };
        self.end_reason = end_reason;
        self.stream = None;
    }
}

impl Stream {
    async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        self.responses.message().await?.ok_or_else(|| Status::unavailable("the member ended the stream"))
    }
}

fn create_request(keys: Keys, start_revision: i64) -> pb::WatchCreateRequest {
    let (key, range_end) = keys.into_range();
    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        progress_notify: true,
        prev_kv: true,
        ..Default::default()
    }
}

/// Opens a stream for one watch and waits until the member confirms it.
async fn open(link: Link, create: pb::WatchCreateRequest) -> Result<Stream, Status> {
    let (requests, receiver) = mpsc::channel(4);
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    requests.try_send(create).map_err(|_| Status::internal("could not queue the watch request"))?;
    let mut request = Request::new(ReceiverStream::new(receiver));
    // Without this header, a member that has lost its Raft leader keeps the watch open and silent (hazard
    // A10).
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let mut client = WatchClient::new(link).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut responses = client.watch(request).await?.into_inner();
    match responses.message().await? {
        Some(first) if first.canceled && login::is_auth_failure(&first.cancel_reason) => {
            Err(Status::unauthenticated(format!("etcdserver: {}", first.cancel_reason)))
        }
        Some(first) if first.created || first.canceled => {
            Ok(Stream { requests, responses, first: Some(first) })
        }
        Some(_) => Err(malformed("the watch was not confirmed")),
        None => Err(Status::unavailable("the member ended the stream")),
    }
}

/// Converts a response into a notice; `None` for the confirmation of a new watch.
///
/// A cancelled watch may have neither a reason nor a `compact_revision`, so the `canceled` flag decides.
fn read(response: pb::WatchResponse) -> Option<Notice> {
    if response.compact_revision > 0 {
        return Some(Notice::Compacted { resume_at: response.compact_revision });
    }
    if response.canceled {
        return Some(Notice::Lost(Loss::Cancelled(response.cancel_reason)));
    }
    let Some(events) = response.events.into_iter().map(Event::read).collect::<Option<Vec<_>>>() else {
        return Some(Notice::Lost(malformed("an event without a key").into()));
    };
    // Use the last event's revision: while a watch catches up, the header's revision is ahead of its events.
    match events.last().map(Event::mod_revision) {
        Some(revision) => Some(Notice::Events(Events { revision, events })),
        None if response.created => None,
        None => Some(Notice::Alive),
    }
}

impl Event {
    /// `None` for an event without a key.
    fn read(event: mvccpb::Event) -> Option<Event> {
        let deleted = event.r#type == i32::from(mvccpb::event::EventType::Delete);
        let previous = event.prev_kv.map(KeyValue::read);
        let entry = KeyValue::read(event.kv?);
        Some(match deleted {
            true => Event::Delete { key: entry.key, mod_revision: entry.mod_revision, previous },
            false => Event::Put { entry, previous },
        })
    }
}

impl From<Status> for Loss {
    fn from(status: Status) -> Loss {
        Loss::Failed { code: status.code(), message: status.message().to_owned() }
    }
}

/// Waits until the connection is retired, and returns the reason.
async fn retired(retirement: &mut watch::Receiver<Option<String>>) -> String {
    match retirement.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone().unwrap_or_default(),
        Err(_) => "the connection was closed".to_owned(),
    }
}
