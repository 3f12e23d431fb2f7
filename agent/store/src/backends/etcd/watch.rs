//! Watches the keys of one cluster in etcd.

use crate::backend::{Entry, News, StoreError};
use crate::paths::Paths;
use primacy_core::Span;
use primacy_core::store::Key;
use primacy_etcd::{Client, Event, Instant, KeyValue, Keys, Notice, Watch};
use primacy_member::host::clock::sleep;
use std::convert::Infallible;
use std::time::Duration;

/// Implements [`Backend::watch`](crate::backend::Backend::watch).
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
        None => etcd.read(Keys::one(paths.of(&Key::Lease)), Instant::now() + timeout).await?.header.revision,
    };
    // Start at `from`, although its events are repeated, and not at `from + 1`: etcd ignores progress requests for a
    // watch that starts at a future revision.
    let mut watch =
        etcd.watch_values(Keys::prefix(paths.prefix.clone()), from, Instant::now() + timeout).await?;
    *position = Some(from);
    report(News::Opened);
    let reason = loop {
        match next_notice(etcd, &mut watch, quiet(), timeout).await {
            Notice::Events(batch) => {
                report(News::Alive);
                let applied = position.replace(batch.revision);
                let repeated = batch.events.partition_point(|event| Some(event.mod_revision()) <= applied);
                for events in batch.events[repeated..].chunk_by(|a, b| a.mod_revision() == b.mod_revision()) {
                    report(News::Changed(events[0].mod_revision(), events.iter().map(change).collect()));
                }
            }
            Notice::Alive => report(News::Alive),
            Notice::Compacted { .. } => {
                *position = None;
                break "compacted".to_owned();
            }
            Notice::Lost(loss) => break loss.to_string(),
        }
    };
    Err(StoreError::new(reason, false))
}

/// Waits for the next notice. A watch that does not answer a ping is lost as soon as another member answers.
async fn next_notice(etcd: &Client, watch: &mut Watch, quiet: Span, timeout: Duration) -> Notice {
    tokio::select! {
        biased;
        notice = watch.next() => return notice,
        () = sleep(quiet) => watch.ping(),
    }
    let timeout = timeout.max(etcd.request_timeout());
    let mut result = tokio::time::timeout(timeout, watch.next()).await;
    loop {
        match result {
            Ok(notice) => return notice,
            // This repeats, because the response to another request also ends the search for a member.
            Err(_) => result = tokio::time::timeout(timeout, etcd.rotate_unless(watch.next())).await,
        }
    }
}

fn change(event: &Event) -> (Vec<u8>, Option<Entry>) {
    let put = if let Event::Put { entry: put, .. } = event { Some(entry(put.clone())) } else { None };
    (event.key().to_vec(), put)
}

/// Converts etcd's representation of a key to the store-neutral one.
pub fn entry(from: KeyValue) -> Entry {
    let lease = from.lease.map(|lease| lease.get());
    Entry { key: from.key, value: from.value, revision: from.mod_revision, lease }
}
