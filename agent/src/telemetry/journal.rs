//! Every input and every fact as lines of JSON, in a ring of two files, so that a decision can be replayed
//! (`cargo sim journal`).

pub mod reader;

use crate::telemetry::writer::NonBlockingWriter;
use primacy_core::journal::CORE_VERSION;
use primacy_core::{Config, Event, Incarnation, Input, Node, Time};
use primacy_postgres::format;
use serde_json::json;
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

/// A file is put aside when it has this many bytes; one old file is kept. An idle member fills both in a day.
const FILE_BYTES_MAX: u64 = 32 << 20;

/// See the [module](self).
pub struct Journal {
    drain: NonBlockingWriter,
    dropped: Cell<u64>,
    /// Since the last line that says all of the node.
    bytes: Cell<u64>,
}

impl Journal {
    /// Goes on with the file at `path`, and says whose life begins here.
    pub fn open(
        path: &Path,
        config: &Config,
        boot: Incarnation,
        saved: &impl serde::Serialize,
    ) -> std::io::Result<Journal> {
        let journal = Journal {
            drain: NonBlockingWriter::new("journal", Ring::open(path)?)?,
            dropped: 0.into(),
            bytes: 0.into(),
        };
        let mut line = header();
        line["start"] = json!({"boot": boot, "config": config, "saved": saved});
        journal.write(&line);
        Ok(journal)
    }

    /// Notes an input, and now and then how the node is after it: its beginning may be gone.
    pub fn input(&self, now: Time, input: &Input, node: &Node) {
        let dropped = self.drain.dropped();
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

    /// Notes a fact.
    pub fn event(&self, now: Time, event: &Event) {
        self.write(&json!({"t": now, "event": event}));
    }

    /// Waits a moment for the last lines.
    pub fn flush(&self) {
        self.drain.flush(std::time::Duration::from_millis(200));
    }

    fn write(&self, line: &serde_json::Value) {
        let mut text = line.to_string().into_bytes();
        text.push(b'\n');
        self.bytes.set(self.bytes.get() + text.len() as u64);
        self.drain.send(text);
    }
}

/// The first fields of a start or snapshot line. Readers find the beginning of such a line by `at`.
fn header() -> serde_json::Value {
    json!({"at": crate::host::clock::calendar_now(), "version": format::VERSION, "core": CORE_VERSION})
}

struct Ring {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Ring {
    fn open(path: &Path) -> std::io::Result<Ring> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Ring { path: path.to_owned(), file, bytes })
    }

    fn turn(&mut self) -> std::io::Result<()> {
        std::fs::rename(&self.path, self.path.with_extension("old"))?;
        *self = Ring::open(&self.path)?;
        Ok(())
    }
}

impl Write for Ring {
    /// Writes all of it or, on a full disk, nothing: the next line must not go on behind half of one.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        if self.bytes >= FILE_BYTES_MAX {
            self.turn()?;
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
