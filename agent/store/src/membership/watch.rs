//! Watches all keys of the cluster, updates the [`Directory`] and reports changed records to the core.
//!
//! After a failure the watch resumes from the last revision seen. Every possible gap is reported as
//! [`WatchEvent::Interrupted`], which makes the core read all records again.

use super::overtaken::{Arrival, Newest};
use crate::backend::{Backend as _, Entry, News};
use crate::client::StoreClient;
use crate::paths::Meaning;
use crate::records::directory::Directory;
use crate::records::node::{InvalidRecordLog, decode, revision};
use primacy_core::store::{Key, Leader, Record, WatchEvent};
use primacy_member::host::clock::now;
use primacy_member::settings::live::LiveSettings;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The watch task.
pub(super) struct Watcher {
    pub client: StoreClient,
    pub settings: LiveSettings,
    pub directory: Directory,
    pub newest: Newest,
    pub invalid_records: InvalidRecordLog,
    pub events: UnboundedSender<WatchEvent>,
}

impl Watcher {
    /// Runs until the receiver of the events is dropped.
    pub(super) async fn run(self) {
        // A leader changes a key with every heartbeat.
        let mut position = None;
        let quiet = || self.settings.get().core.heartbeat_interval.times(2);
        // Sending fails only while the agent shuts down.
        let send = |event| drop(self.events.send(event));
        while !self.events.is_closed() {
            let starts_fresh = position.is_none();
            let mut is_open = false;
            let began = tokio::time::Instant::now();
            let report = |news| match news {
                News::Opened => {
                    is_open = true;
                    // The core's last read may be older than the revision at which this watch starts.
                    if starts_fresh {
                        send(WatchEvent::Interrupted);
                    }
                }
                News::Alive => self.directory.note_contact(),
                News::Changed(at, changes) => self.apply_revision(at, &changes).into_iter().for_each(send),
            };
            let reason = self.client.watch(&mut position, quiet, REQUEST_TIMEOUT, report).await.to_string();
            if is_open {
                tracing::debug!(reason, "{} watch interrupted; reopening it", self.client.name());
                send(WatchEvent::Interrupted);
                // A server with a stale cache ends each watch at once.
                tokio::time::sleep_until(began + RETRY_DELAY).await;
            } else {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Applies the changes of revision `at` to the directory, and returns the events for the core.
    fn apply_revision(&self, at: i64, changes: &[(Vec<u8>, Option<Entry>)]) -> Vec<WatchEvent> {
        let mut records = Vec::new();
        let mut interrupted = false;
        for (key, entry) in changes {
            let meaning = self.client.paths().meaning(key);
            // The directory has no other records, and heartbeats need not copy it.
            if !matches!(&meaning, Meaning::Record(key) if *key != Key::Leader) {
                self.newest.note_change(key, entry.as_ref(), Arrival { revision: at, at: now() });
                self.directory.update(|it| match entry {
                    Some(entry) => it.update(&meaning, entry),
                    None => it.remove(&meaning),
                });
            }
            match (&meaning, entry) {
                (Meaning::Record(key), Some(entry)) => {
                    match decode(key, &entry.key, &entry.value) {
                        Ok(record) => records.push(record),
                        // An interruption makes the core read all records again, and that read logs the
                        // invalid key.
                        Err(invalid) if invalid.essential => interrupted = true,
                        Err(invalid) => drop(self.invalid_records.report(invalid)),
                    }
                }
                (Meaning::Record(Key::Leader), None) => {
                    records.push(Record::Leader(Leader { name: None }));
                }
                // Agents never delete records, so the core has no event for a deletion and must read again.
                (Meaning::Record(_), None) | (Meaning::Initialized, _) => interrupted = true,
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
