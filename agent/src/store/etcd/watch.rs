//! Watches all keys of the cluster, updates the [`Directory`] and reports changed records to the core.
//!
//! After a failure the watch resumes from the last revision seen. Every possible gap is reported as
//! [`WatchEvent::Interrupted`], which makes the core read all records again.

use super::client::{EtcdClient, entry};
use crate::config::live::LiveSettings;
use crate::host::clock::{sleep, unix_seconds};
use crate::store::directory::Directory;
use crate::store::paths::Meaning;
use crate::store::records::{InvalidRecordLog, decode, revision};
use primacy_core::store::{Key, Leader, Record, WatchEvent};
use primacy_etcd::{Event, Events, Instant, Keys, Notice, Watch};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The watch task.
pub(super) struct Watcher {
    pub client: EtcdClient,
    pub settings: LiveSettings,
    pub directory: Directory,
    pub invalid_records: InvalidRecordLog,
    pub events: UnboundedSender<WatchEvent>,
}

impl Watcher {
    /// Runs until the receiver of the events is dropped.
    pub(super) async fn run(self) {
        let mut last_revision = None;
        loop {
            let starts_fresh = last_revision.is_none();
            let Some(watch) = self.open(&mut last_revision).await else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            // The core's last read may be older than the revision at which this watch starts.
            if starts_fresh && self.events.send(WatchEvent::Interrupted).is_err() {
                return;
            }
            let reason = self.follow(watch, &mut last_revision).await;
            tracing::debug!(reason, "etcd watch interrupted; reopening it");
            if self.events.send(WatchEvent::Interrupted).is_err() {
                return;
            }
        }
    }

    /// Opens a watch at the last revision seen or, without one, at the current revision.
    async fn open(&self, last_revision: &mut Option<i64>) -> Option<Watch> {
        let EtcdClient { etcd, paths } = &self.client;
        let from = match *last_revision {
            Some(revision) => revision,
            None => {
                let any_key = Keys::one(paths.of(&Key::Reign));
                etcd.read(any_key, Instant::now() + REQUEST_TIMEOUT).await.ok()?.header.revision
            }
        };
        // Start at `from`, although its events are repeated, and not at `from + 1`: etcd ignores progress
        // requests for a watch that starts at a future revision.
        let keys = Keys::prefix(paths.prefix.clone());
        let watch = etcd.watch_values(keys, from, Instant::now() + REQUEST_TIMEOUT).await.ok()?;
        *last_revision = Some(from);
        Some(watch)
    }

    /// Processes the watch until it ends, and returns the reason.
    async fn follow(&self, mut watch: Watch, last_revision: &mut Option<i64>) -> String {
        loop {
            let Some(notice) = self.next_notice(&mut watch).await else {
                self.client.etcd.rotate("the watch does not respond");
                return "no response".to_owned();
            };
            if !matches!(notice, Notice::Lost(_)) {
                self.directory.lock().last_contact = unix_seconds();
            }
            match notice {
                Notice::Events(events) => self.apply(events, last_revision),
                Notice::Alive => {}
                Notice::Compacted { .. } => {
                    *last_revision = None;
                    return "compacted".to_owned();
                }
                Notice::Lost(loss) => return loss.to_string(),
            }
        }
    }

    /// Waits for the next notice; `None` if the watch is dead. A leader changes a key with every heartbeat, so after
    /// two heartbeat intervals without a change, etcd is asked to confirm that the watch is alive.
    async fn next_notice(&self, watch: &mut Watch) -> Option<Notice> {
        tokio::select! {
            biased;
            notice = watch.next() => return Some(notice),
            () = sleep(self.settings.get().core.beat_every.times(2)) => watch.ping(),
        }
        timeout(REQUEST_TIMEOUT.max(self.client.etcd.request_timeout()), watch.next()).await.ok()
    }

    /// Applies a batch one revision at a time, skipping the events that a reopened watch repeats.
    fn apply(&self, batch: Events, last_revision: &mut Option<i64>) {
        let applied = last_revision.replace(batch.revision);
        let repeated = batch.events.partition_point(|event| Some(event.mod_revision()) <= applied);
        for events in batch.events[repeated..].chunk_by(|a, b| a.mod_revision() == b.mod_revision()) {
            for event in self.apply_revision(events[0].mod_revision(), events) {
                // Sending fails only while the agent shuts down.
                let _ = self.events.send(event);
            }
        }
    }

    /// Applies the changes of revision `at` to the directory, and returns the events for the core.
    fn apply_revision(&self, at: i64, events: &[Event]) -> Vec<WatchEvent> {
        let mut records = Vec::new();
        let mut interrupted = false;
        for event in events {
            let meaning = self.client.paths.meaning(event.key());
            match event {
                Event::Put { entry: put, .. } => self.directory.lock().update(&meaning, &entry(put.clone())),
                Event::Delete { .. } => self.directory.lock().remove(&meaning),
            }
            match (&meaning, event) {
                (Meaning::Record(key), Event::Put { entry, .. }) => {
                    match decode(key, &entry.key, &entry.value) {
                        Ok(record) => records.push(record),
                        // An interruption makes the core read all records again, and that read logs the
                        // invalid key.
                        Err(invalid) if invalid.essential => interrupted = true,
                        Err(invalid) => drop(self.invalid_records.report(invalid)),
                    }
                }
                (Meaning::Record(Key::Leader), Event::Delete { .. }) => {
                    records.push(Record::Leader(Leader { name: None }));
                }
                // Agents never delete records, so the core has no event for a deletion and must read again.
                (Meaning::Record(_), Event::Delete { .. }) | (Meaning::Initialized, _) => interrupted = true,
                (
                    Meaning::Member(_)
                    | Meaning::History
                    | Meaning::Dynamic
                    | Meaning::ScheduledSwitchover
                    | Meaning::Note(_)
                    | Meaning::Other,
                    _,
                ) => {}
            }
        }
        let changed = (!records.is_empty()).then(|| WatchEvent::Changed(revision(at), records));
        changed.into_iter().chain(interrupted.then_some(WatchEvent::Interrupted)).collect()
    }
}
