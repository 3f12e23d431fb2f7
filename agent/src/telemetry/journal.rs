//! The journal: every input and event of the core as JSON lines in two rotating files, so that `primacy
//! explain` and `cargo sim journal` can replay a decision.

pub mod reader;

use super::writer::NonBlockingWriter;
use primacy_core::journal::CORE_VERSION;
use primacy_core::{Config, Event, Incarnation, Input, Node, Options, Time};
use primacy_postgres::format;
use serde_json::json;
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

/// The size at which the file is rotated; one old file is kept. An idle member fills both in a day.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Writes the journal without blocking the caller.
pub struct Journal {
    writer: NonBlockingWriter,
    dropped: Cell<u64>,
    /// Bytes written since the last snapshot of the node.
    bytes: Cell<u64>,
}

impl Journal {
    /// Opens `path` for appending, and writes the start line from which a replay creates the node.
    pub fn open(
        path: &Path,
        config: &Config,
        options: &Options,
        boot: Incarnation,
        saved: &impl serde::Serialize,
    ) -> std::io::Result<Journal> {
        let journal = Journal {
            writer: NonBlockingWriter::new("journal", JournalFile::open(path)?)?,
            dropped: 0.into(),
            bytes: 0.into(),
        };
        let mut line = header();
        line["start"] = json!({"boot": boot, "config": config, "saved": saved});
        line["options"] = json!(options);
        journal.write(&line);
        Ok(journal)
    }

    /// Records an input. Periodically it also records a snapshot of `node` after that input, because rotation
    /// may have deleted the start line.
    pub fn input(&self, now: Time, input: &Input, node: &Node) {
        let dropped = self.writer.dropped();
        if dropped != self.dropped.replace(dropped) {
            self.write(&json!({"t": now, "dropped": dropped}));
        }
        self.write(&json!({"t": now, "input": input}));
        if self.bytes.get() >= FILE_BYTES_MAX / 4 {
            let mut line = header();
            line["t"] = json!(now);
            line["node"] = json!(node);
            self.write(&line);
            self.bytes.set(0);
        }
    }

    /// Records a call of `Node::reconfigure`. It must precede the events that the call produces.
    pub fn config(&self, now: Time, config: &Config, options: &Options) {
        self.write(&json!({"t": now, "config": config, "options": options}));
    }

    /// Records an event.
    pub fn event(&self, now: Time, event: &Event) {
        self.write(&json!({"t": now, "event": event}));
    }

    /// Waits up to 200 ms for queued lines to be written.
    pub fn flush(&self) {
        self.writer.flush(std::time::Duration::from_millis(200));
    }

    fn write(&self, line: &serde_json::Value) {
        let mut text = line.to_string().into_bytes();
        text.push(b'\n');
        self.bytes.set(self.bytes.get() + text.len() as u64);
        self.writer.send(text);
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
}

impl JournalFile {
    fn open(path: &Path) -> std::io::Result<JournalFile> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(JournalFile { path: path.to_owned(), file, bytes })
    }

    fn rotate(&mut self) -> std::io::Result<()> {
        std::fs::rename(&self.path, self.path.with_extension("old"))?;
        *self = JournalFile::open(&self.path)?;
        Ok(())
    }
}

impl Write for JournalFile {
    /// Writes the whole line or, on a full disk, nothing. A partial line would also corrupt the next one.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        if self.bytes >= FILE_BYTES_MAX {
            self.rotate()?;
        }
        if let Err(error) = self.file.write_all(line) {
            self.file.set_len(self.bytes)?;
            return Err(error);
        }
        self.bytes += line.len() as u64;
        Ok(line.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::{SignedDuration, Timestamp};
    use primacy_core::Span;
    use primacy_core::instance::PersistentState;

    #[test]
    fn replay_applies_configuration_changes() {
        let path = std::env::temp_dir().join(format!("primacy-journal-{}.jsonl", std::process::id()));
        let config = |ttl| Config::new("a".into(), Span::secs(ttl));
        let journal = Journal::open(
            &path,
            &config(5),
            &Options::default(),
            Incarnation(1),
            &PersistentState::default(),
        )
        .expect("a file");
        journal.write(&json!({"t": 1_000_000, "input": "wake"}));
        journal.config(Time(11_000_000), &config(30), &Options::default());
        journal.writer.flush(std::time::Duration::from_secs(20));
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
