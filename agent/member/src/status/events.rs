//! The event feed behind `GET /events`: events of the core, role changes, progress and loss reports.
//!
//! A bounded buffer keeps the latest events. Each listener has only a position in it, and reads when its
//! connection can take more. A slow listener therefore never blocks the agent or uses memory. It is
//! disconnected if it falls behind the buffer.

use crate::host::clock::{calendar_now, unix_seconds};
use primacy_core::Event;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// The number of events in the buffer.
const CAPACITY: usize = 256;

/// The maximum number of concurrent listeners.
pub const LISTENERS_MAX: usize = 16;

/// Only the latest event of this kind is kept, because a long clone would otherwise push out all other
/// events.
const PROGRESS: &str = "progress";

/// A handle to the feed. Clones share the buffer.
#[derive(Clone)]
pub struct Events(Arc<Shared>);

struct Shared {
    buffer: Mutex<Buffer>,
    changed: watch::Sender<()>,
    slots: Arc<Semaphore>,
}

struct Buffer {
    entries: VecDeque<Entry>,
    last_id: u64,
    /// The ID of the last event that was dropped from the buffer.
    last_dropped: u64,
    closed: bool,
}

#[derive(Clone)]
struct Entry {
    id: u64,
    is_progress: bool,
    /// The JSON line after its ID. It is formatted, and copied, without the lock that the event loop needs.
    rest: Arc<str>,
}

impl Default for Events {
    /// IDs start at the current Unix time in microseconds, so they keep increasing across restarts of the
    /// agent.
    fn default() -> Events {
        let first_id = unix_seconds() * 1_000_000;
        let buffer =
            Buffer { entries: VecDeque::new(), last_id: first_id, last_dropped: first_id, closed: false };
        let slots = Arc::new(Semaphore::new(LISTENERS_MAX));
        Events(Arc::new(Shared { buffer: Mutex::new(buffer), changed: watch::Sender::new(()), slots }))
    }
}

impl Events {
    /// Emits an event of the core. Its kind and fields are those of its JSON form.
    pub fn emit_core(&self, event: &Event, message: &str) {
        let (kind, fields) = match serde_json::to_value(event) {
            Ok(Value::Object(tagged)) => tagged.into_iter().next().unwrap_or_default(),
            Ok(Value::String(kind)) => (kind, Value::Object(Map::new())),
            Ok(_) | Err(_) => return,
        };
        self.emit(&kind, &message, &fields);
    }

    /// Emits an event of the given kind, with a message for humans and fields for programs.
    pub fn emit(&self, kind: &str, sentence: &impl Display, fields: &impl Serialize) {
        let is_progress = kind == PROGRESS;
        let line =
            json!({"at": calendar_now(), "kind": kind, "sentence": sentence.to_string(), "fields": fields});
        let rest = line.to_string()[1..].into();
        let mut buffer = self.buffer();
        let id = buffer.last_id + 1;
        if is_progress {
            buffer.entries.retain(|entry| !entry.is_progress);
        }
        buffer.last_id = id;
        buffer.entries.push_back(Entry { id, is_progress, rest });
        if buffer.entries.len() > CAPACITY
            && let Some(oldest) = buffer.entries.pop_front()
        {
            buffer.last_dropped = oldest.id;
        }
        drop(buffer);
        self.0.changed.send_replace(());
    }

    /// Creates a listener for the buffered events after `since`, and for future events if `follow` is set.
    /// Returns `None` if there are too many listeners.
    pub fn listen(&self, since: Option<u64>, follow: bool) -> Option<Listener> {
        let slots = self.0.slots.clone().try_acquire_owned().ok()?;
        let buffer = self.buffer();
        // An ID in the future comes from an earlier run of the agent with a wrong clock, and is ignored.
        let after = since
            .filter(|id| *id <= buffer.last_id)
            .map_or(buffer.last_dropped, |id| id.max(buffer.last_dropped));
        drop(buffer);
        Some(Listener {
            events: self.clone(),
            after,
            follow,
            changed: self.0.changed.subscribe(),
            _slot: slots,
        })
    }

    /// Ends the feed. Each listener finishes after it has read the remaining events.
    pub fn close(&self) {
        self.buffer().closed = true;
        self.0.changed.send_replace(());
    }

    /// Locks the buffer. A poisoned lock is usable, because every update leaves the buffer consistent.
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.0.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The listener fell behind, and its next event has been dropped from the buffer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client read too slowly and missed events")]
pub struct TooSlow;

/// A position in the feed, created by [`Events::listen`].
pub struct Listener {
    events: Events,
    after: u64,
    follow: bool,
    changed: watch::Receiver<()>,
    _slot: OwnedSemaphorePermit,
}

impl Listener {
    /// Waits for further events and returns them as JSON lines. Returns `None` at the end of the feed.
    ///
    /// # Errors
    /// If some of these events have already been dropped from the buffer.
    pub async fn next(&mut self) -> Result<Option<String>, TooSlow> {
        loop {
            self.changed.mark_unchanged();
            let (lines, closed) = self.take()?;
            if !lines.is_empty() {
                return Ok(Some(lines));
            }
            if closed || !self.follow || self.changed.changed().await.is_err() {
                return Ok(None);
            }
        }
    }

    fn take(&mut self) -> Result<(String, bool), TooSlow> {
        let buffer = self.events.buffer();
        if self.after < buffer.last_dropped {
            return Err(TooSlow);
        }
        let following: Vec<_> =
            buffer.entries.iter().filter(|entry| entry.id > self.after).cloned().collect();
        let closed = buffer.closed;
        self.after = buffer.last_id;
        drop(buffer);
        Ok((
            following.iter().map(|Entry { id, rest, .. }| format!("{{\"id\":{id},{rest}\n")).collect(),
            closed,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Lsn, Position};

    /// The kind and the sentence of each line.
    fn kinds(lines: Option<String>) -> Vec<(String, String)> {
        let lines = lines.unwrap_or_default();
        let text = |value: &Value| value.as_str().map(str::to_owned).unwrap_or_default();
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line of JSON"));
        lines.map(|line| (text(&line["kind"]), text(&line["sentence"]))).collect()
    }

    fn listen(events: &Events, since: Option<u64>) -> Listener {
        events.listen(since, true).expect("a free listener slot")
    }

    #[tokio::test(flavor = "current_thread")]
    async fn core_events_have_kind_sentence_and_fields() {
        let events = Events::default();
        let leads =
            Event::BecamePrimary { epoch: Epoch(2), fork: Position { epoch: Epoch(1), lsn: Lsn(96) } };
        events.emit_core(&leads, &leads.to_string());
        events.emit_core(&Event::Stopped, &Event::Stopped.to_string());
        let lines = listen(&events, None).next().await.expect("not too slow").expect("two lines");
        let lines: Vec<Value> = lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let first = lines[0]["id"].as_u64().expect("a number");
        let event =
            |at: usize| (&lines[at]["id"], &lines[at]["kind"], &lines[at]["sentence"], &lines[at]["fields"]);
        let fields = json!({"epoch": 2, "fork": {"epoch": 1, "lsn": 96}});
        let sentence = json!(leads.to_string());
        assert_eq!(event(0), (&json!(first), &json!("leads"), &sentence, &fields));
        assert_eq!(
            event(1),
            (&json!(first + 1), &json!("stopped"), &json!(Event::Stopped.to_string()), &json!({}))
        );
        assert!(lines[0]["at"].as_str().is_some_and(|at| at.ends_with("+00:00")));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn listener_gets_past_and_future_events() {
        let events = Events::default();
        events.emit("a", &"1", &json!({}));
        let mut listener = listen(&events, None);
        assert_eq!(kinds(listener.next().await.expect("not too slow")), [("a".into(), "1".into())]);
        let emitter = events.clone();
        let received = tokio::spawn(async move { (listener.next().await, listener) });
        tokio::task::yield_now().await;
        emitter.emit("b", &"2", &json!({}));
        let (next, mut listener) = received.await.expect("it ends");
        assert_eq!(kinds(next.expect("not too slow")), [("b".into(), "2".into())]);
        events.emit("c", &"3", &json!({}));
        events.close();
        assert_eq!(kinds(listener.next().await.expect("not too slow")), [("c".into(), "3".into())]);
        assert_eq!(listener.next().await, Ok(None));
        let mut short = events.listen(None, false).expect("a free listener slot");
        assert_eq!(kinds(short.next().await.expect("not too slow")).len(), 3);
        assert_eq!(short.next().await, Ok(None));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn slow_listener_is_disconnected_and_can_resume() {
        let events = Events::default();
        events.emit("a", &"first", &json!({}));
        let mut slow = listen(&events, None);
        let received = slow.next().await;
        let first = events.buffer().last_id;
        assert_eq!(kinds(received.expect("not too slow")).len(), 1);
        (0..CAPACITY).for_each(|_| events.emit("b", &"more", &json!({})));
        // Only the event that the listener has already read has been dropped.
        assert_eq!(kinds(slow.next().await.expect("just in time")).len(), CAPACITY);
        (0..=CAPACITY).for_each(|_| events.emit("b", &"more", &json!({})));
        assert_eq!(slow.next().await, Err(TooSlow));
        let last_id = events.buffer().last_id;
        for (since, expected) in [(first, CAPACITY), (last_id - 3, 3), (last_id + 3, CAPACITY), (0, CAPACITY)]
        {
            let lines = listen(&events, Some(since)).next().await.expect("not too slow");
            assert_eq!(kinds(lines).len(), expected, "since {since}");
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn progress_does_not_evict_other_events() {
        let events = Events::default();
        events.emit("a", &"first", &json!({}));
        let mut listener = listen(&events, None);
        assert_eq!(kinds(listener.next().await.expect("not too slow")).len(), 1);
        (0..=CAPACITY).for_each(|percent| events.emit(PROGRESS, &percent, &json!({})));
        let newest = ("progress".to_owned(), CAPACITY.to_string());
        let missed_nothing_else = kinds(listener.next().await.expect("only old progress is gone"));
        let all = kinds(listen(&events, None).next().await.expect("not too slow"));
        assert_eq!(all, [("a".to_owned(), "first".to_owned()), newest]);
        assert_eq!(missed_nothing_else, all[1..]);
    }

    #[test]
    fn number_of_listeners_is_limited() {
        let events = Events::default();
        let mut listeners: Vec<Listener> = (0..LISTENERS_MAX).map(|_| listen(&events, None)).collect();
        assert!(events.listen(None, true).is_none());
        listeners.pop();
        assert!(events.listen(None, true).is_some());
    }
}
