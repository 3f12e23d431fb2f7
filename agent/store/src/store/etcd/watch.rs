//! Watches the keys of one cluster in etcd.

use crate::host::clock::sleep;
use crate::store::backend::{Entry, News, StoreError};
use crate::store::paths::Paths;
use primacy_core::Span;
use primacy_core::store::Key;
use primacy_etcd::{Client, Event, Instant, KeyValue, Keys, Notice, Watch};
use std::convert::Infallible;
use std::time::Duration;

/// Implements [`Backend::watch`](crate::store::backend::Backend::watch).
pub(super) async fn run(
    etcd: &Client,
    paths: &Paths,
    position: &mut Option<i64>,
    quiet: impl Fn() -> Span,
    timeout: Duration,
    mut report: impl FnMut(News),
) -> Result<Infallible, StoreError> {
    let from = match *position {
        Some(revision) => revision,
        None => etcd.read(Keys::one(paths.of(&Key::Reign)), Instant::now() + timeout).await?.header.revision,
    };
    // Start at `from`, although its events are repeated, and not at `from + 1`: etcd ignores progress requests for a
    // watch that starts at a future revision.
    let mut watch =
        etcd.watch_values(Keys::prefix(paths.prefix.clone()), from, Instant::now() + timeout).await?;
    *position = Some(from);
    report(News::Opened);
    let reason = loop {
        match next_notice(etcd, &mut watch, quiet(), timeout).await {
            Some(Notice::Events(batch)) => {
                report(News::Alive);
                let applied = position.replace(batch.revision);
                let repeated = batch.events.partition_point(|event| Some(event.mod_revision()) <= applied);
                for events in batch.events[repeated..].chunk_by(|a, b| a.mod_revision() == b.mod_revision()) {
                    report(News::Changed(events[0].mod_revision(), events.iter().map(change).collect()));
                }
            }
            Some(Notice::Alive) => report(News::Alive),
            Some(Notice::Compacted { .. }) => {
                *position = None;
                break "compacted".to_owned();
            }
            Some(Notice::Lost(loss)) => break loss.to_string(),
            None => {
                etcd.rotate("the watch does not respond");
                break "no response".to_owned();
            }
        }
    };
    Err(StoreError::new(reason, false))
}

/// Waits for the next notice; `None` if the watch is dead.
async fn next_notice(etcd: &Client, watch: &mut Watch, quiet: Span, timeout: Duration) -> Option<Notice> {
    tokio::select! {
        biased;
        notice = watch.next() => return Some(notice),
        () = sleep(quiet) => watch.ping(),
    }
    tokio::time::timeout(timeout.max(etcd.request_timeout()), watch.next()).await.ok()
}

fn change(event: &Event) -> (Vec<u8>, Option<Entry>) {
    let put = if let Event::Put { entry: put, .. } = event { Some(entry(put.clone())) } else { None };
    (event.key().to_vec(), put)
}

/// Converts etcd's representation of a key to the store-neutral one.
pub(in crate::store) fn entry(from: KeyValue) -> Entry {
    let lease = from.lease.map(|lease| lease.get());
    Entry { key: from.key, value: from.value, revision: from.mod_revision, lease }
}
