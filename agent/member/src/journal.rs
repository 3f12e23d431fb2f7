//! The journal: every input and event of the core as JSON lines in two rotating files, so that `primacy
//! explain` and `cargo sim journal` can replay a decision.

pub mod reader;

use crate::host::clock::tick;
use crate::log::writer::NonBlockingWriter;
use primacy_core::journal::CORE_VERSION;
use primacy_core::{Event, Incarnation, Input, Node, Time};
use primacy_os::format;
use serde::Serialize;
use serde_json::json;
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// The size at which the file is rotated; one old file is kept. An idle member fills both in a day.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// The longest time for which inputs that cause no event are collected, so that they wake the writing thread only once.
pub const WRITE_DELAY: Duration = Duration::from_secs(1);

/// Collected lines are written at once when they reach this size.
const BATCH_BYTES: usize = 4 << 10;

/// Lines that have not been passed to the writing thread yet.
struct Batch {
    writer: NonBlockingWriter,
    lines: Mutex<Vec<u8>>,
}

impl Batch {
    fn lines(&self) -> MutexGuard<'_, Vec<u8>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self) {
        let mut lines = self.lines();
        if !lines.is_empty() {
            self.writer.send(lines.drain(..).collect());
        }
    }
}

async fn send_periodically(batch: Weak<Batch>) {
    while let Some(()) = batch.upgrade().map(|batch| batch.send()) {
        tick(WRITE_DELAY).await;
    }
}

#[derive(Serialize)]
struct InputLine<'a> {
    t: Time,
    input: &'a Input,
}

/// Writes the journal without blocking the caller.
pub struct Journal {
    batch: Arc<Batch>,
    dropped: Cell<u64>,
    /// Bytes written since the last snapshot of the node.
    bytes: Cell<u64>,
}

impl Journal {
    /// Opens `path` for appending, and writes the start line from which a replay creates the new `node`.
    pub fn open(path: &Path, node: &Node, boot: Incarnation) -> std::io::Result<Journal> {
        let writer = NonBlockingWriter::new("journal", JournalFile::open(path)?)?;
        let batch = Arc::new(Batch { writer, lines: Mutex::default() });
        tokio::spawn(send_periodically(Arc::downgrade(&batch)));
        let journal = Journal { batch, dropped: 0.into(), bytes: 0.into() };
        let mut line = header();
        line["start"] = json!({"boot": boot, "config": node.config(), "saved": node.persistent_state(), "last_seen": node.last_seen()});
        line["options"] = json!(node.cluster());
        journal.write(&line);
        Ok(journal)
    }

    /// Records an input. Periodically it also records a snapshot of `node` after that input, because rotation
    /// may have deleted the start line.
    pub fn input(&self, now: Time, input: &Input, node: &Node) {
        self.mark_gap(now);
        if let Input::Configure(config) = input {
            self.write(&json!({"t": now, "config": config}));
        } else {
            self.collect(&InputLine { t: now, input });
        }
        if self.bytes.get() >= FILE_BYTES_MAX / 4 {
            let mut line = header();
            line["t"] = json!(now);
            line["node"] = json!(node);
            self.write(&line);
            self.bytes.set(0);
        }
    }

    /// Records an event.
    pub fn event(&self, now: Time, event: &Event) {
        self.mark_gap(now);
        self.write(&json!({"t": now, "event": event}));
    }

    /// Waits up to 200 ms for queued lines to be written.
    pub fn flush(&self) {
        self.batch.send();
        self.batch.writer.flush(Duration::from_millis(200));
    }

    /// Records that lines have been lost since the last call.
    fn mark_gap(&self, now: Time) {
        let dropped = self.batch.writer.dropped();
        if dropped != self.dropped.replace(dropped) {
            self.write(&json!({"t": now, "dropped": dropped}));
        }
    }

    fn write(&self, line: &serde_json::Value) {
        self.collect(line);
        self.batch.send();
    }

    fn collect(&self, line: &impl Serialize) {
        let mut lines = self.batch.lines();
        let start = lines.len();
        if serde_json::to_writer(&mut *lines, line).is_err() {
            return lines.truncate(start);
        }
        lines.push(b'\n');
        self.bytes.set(self.bytes.get() + (lines.len() - start) as u64);
        if lines.len() >= BATCH_BYTES {
            drop(lines);
            self.batch.send();
        }
    }
}

impl Drop for Journal {
    /// After a panic, the last inputs explain it.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.flush();
        }
    }
}

/// The first fields of a start or snapshot line. `at` must come first: after a truncated line, the reader
/// finds the next header by searching for that field.
fn header() -> serde_json::Value {
    json!({"at": crate::host::clock::calendar_now(), "version": format::VERSION, "core": CORE_VERSION})
}

/// The current journal file, which replaces the old file when it is full.
struct JournalFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// The writes that have failed since the last one that succeeded.
    failures: u64,
}

impl JournalFile {
    fn open(path: &Path) -> std::io::Result<JournalFile> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(JournalFile { path: path.to_owned(), file, bytes, failures: 0 })
    }

    fn rotate(&mut self) -> std::io::Result<()> {
        std::fs::rename(&self.path, self.path.with_extension("old"))?;
        *self = JournalFile::open(&self.path)?;
        Ok(())
    }

    /// Writes whole lines or, on a full disk, nothing. A partial line would also corrupt the next one.
    fn append(&mut self, lines: &[u8]) -> std::io::Result<()> {
        if self.bytes >= FILE_BYTES_MAX {
            self.rotate()?;
        }
        if let Err(error) = self.file.write_all(lines) {
            self.file.set_len(self.bytes)?;
            return Err(error);
        }
        self.bytes += lines.len() as u64;
        Ok(())
    }
}

/// `lines` behind a line that reports `failures` lost writes, and has the time of the line after it.
fn after_gap(lines: &[u8], failures: u64) -> Vec<u8> {
    let first = lines.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let first: serde_json::Value = serde_json::from_slice(first).unwrap_or_default();
    let time = first["t"].as_u64().unwrap_or_default();
    let mut marked = format!("{}\n", json!({"t": time, "dropped": failures})).into_bytes();
    marked.extend_from_slice(lines);
    marked
}

impl Write for JournalFile {
    /// Marks a gap itself, because [`Journal`] learns of a failure only after it has queued further lines.
    fn write(&mut self, lines: &[u8]) -> std::io::Result<usize> {
        let failures = self.failures;
        let result =
            if failures == 0 { self.append(lines) } else { self.append(&after_gap(lines, failures)) };
        self.failures = if result.is_ok() { 0 } else { failures + 1 };
        result.map(|()| lines.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::{SignedDuration, Timestamp};
    use primacy_core::Config;
    use primacy_core::Span;
    use primacy_core::instance::PersistentState;

    #[tokio::test(flavor = "current_thread")]
    async fn inputs_are_written_with_the_next_event_or_after_a_delay() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("journal.jsonl");
        let config = Config::new("a".into(), Span::secs(5));
        let saved = PersistentState::default();
        let node = Node::new(Arc::new(config), Incarnation(1), saved, None);
        let journal = Journal::open(&path, &node, Incarnation(1)).expect("a file");
        let written = || {
            journal.batch.writer.flush(Duration::from_secs(20));
            std::fs::read_to_string(&path)
                .expect("the journal")
                .lines()
                .skip(1)
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        journal.input(Time(1), &Input::Wake, &node);
        assert!(written().is_empty());
        journal.event(Time(1), &Event::EnteredFailsafe);
        assert_eq!((written().len(), &*written()[0]), (2, r#"{"t":1,"input":"wake"}"#));
        tokio::task::yield_now().await;
        journal.input(Time(2), &Input::Wake, &node);
        tokio::time::sleep(WRITE_DELAY * 2).await;
        assert_eq!(written().len(), 3);
    }

    #[test]
    fn a_gap_is_marked_before_the_first_line_that_fits_on_the_disk_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("journal.jsonl");
        let mut journal = JournalFile::open(&path).expect("a file");
        let line = |time: u64| format!("{}\n", json!({"t": time, "input": "wake"}));
        let full = File::options().write(true).open("/dev/full").expect("Linux");
        let file = std::mem::replace(&mut journal.file, full);
        journal.write_all(line(1).as_bytes()).expect_err("the disk is full");
        journal.file = file;
        journal.write_all(line(2).as_bytes()).expect("written");
        journal.write_all(line(3).as_bytes()).expect("written");
        let expected = format!("{}\n{}{}", json!({"t": 2, "dropped": 1}), line(2), line(3));
        assert_eq!(std::fs::read_to_string(&path).expect("the journal"), expected);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn replay_applies_configuration_changes() {
        let path = std::env::temp_dir().join(format!("primacy-journal-{}.jsonl", std::process::id()));
        let config = |ttl| Config::new("a".into(), Span::secs(ttl));
        let first = Node::new(config(5).into(), Incarnation(1), PersistentState::default(), None);
        let journal = Journal::open(&path, &first, Incarnation(1)).expect("a file");
        journal.write(&json!({"t": 1_000_000, "input": "wake"}));
        let node = Node::new(config(30).into(), Incarnation(1), PersistentState::default(), None);
        journal.input(Time(11_000_000), &Input::Configure(config(30).into()), &node);
        journal.batch.writer.flush(Duration::from_secs(20));
        let text = std::fs::read_to_string(&path).expect("the journal");
        std::fs::remove_file(path).expect("removed");

        let header: serde_json::Value =
            serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
        let start: Timestamp = header["at"].as_str().expect("a time").parse().expect("RFC 3339");
        let ttl_after = |text: &str, seconds| {
            let at = start + SignedDuration::from_secs(seconds);
            reader::moment(&[("j", text)], at, SignedDuration::ZERO).state.map(|(node, _)| node.config().ttl)
        };
        assert_eq!(
            [9, 11].map(|seconds| ttl_after(&text, seconds)),
            [Some(Span::secs(5)), Some(Span::secs(30))]
        );
        let unreadable = text.replace("\"ttl\":30000000", "\"ttl\":\"long\"");
        assert_eq!(ttl_after(&unreadable, 11), None, "the state after an unreadable change is unknown");
    }
}
