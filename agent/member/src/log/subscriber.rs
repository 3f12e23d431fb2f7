//! Sets up the process-wide log, and applies changes of the `log` section while the agent runs.

use super::format::LineFormat;
use super::rotation::RotatingFile;
use super::standing::Recorder;
use super::writer::NonBlockingWriter;
use crate::settings::{Log, LogFiles};
use primacy_core::Name;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tracing::Dispatch;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::JsonFields;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Registry, fmt, registry, reload};

static LOGGER: OnceLock<Logger> = OnceLock::new();

/// Starts logging for the member `name`. If `log.dir` is not writable, the log goes to stderr.
///
/// # Errors
/// If the writer thread cannot be started.
pub fn init(log: &Log, name: &Name) -> io::Result<()> {
    let (logger, dispatch) = Logger::new(log, name)?;
    // Both fail only on a second call, which leaves the first log in place.
    let _ = (tracing::dispatcher::set_global_default(dispatch), LOGGER.set(logger));
    Ok(())
}

/// Applies new log settings. This may block on file I/O.
pub fn reconfigure(log: &Log) {
    if let Some(logger) = LOGGER.get() {
        logger.reconfigure(log);
    }
}

/// Waits up to `timeout` for queued lines to be written.
pub fn flush(timeout: Duration) {
    if let Some(logger) = LOGGER.get() {
        logger.output.writer().flush(timeout);
    }
}

/// Whether the log is written as JSON.
pub(super) fn is_json() -> bool {
    LOGGER.get().is_some_and(|logger| logger.format.is_json())
}

/// The parts of a subscriber that can change.
struct Logger {
    level: reload::Handle<Targets, Registry>,
    format: LineFormat,
    output: Output,
}

impl Logger {
    fn new(log: &Log, name: &Name) -> io::Result<(Logger, Dispatch)> {
        let output = Output(Arc::new(Mutex::new(Destination::open(log.files.as_ref())?)));
        let format = LineFormat::new(name, log);
        output.writer().set_capacity(log.queue_lines);
        let (filter, level) = reload::Layer::new(levels(log));
        let lines = output.clone();
        // Span fields are always stored as JSON, so that a span can outlive a change of the format.
        let layer = fmt::layer().fmt_fields(JsonFields::new()).event_format(format.clone());
        let layer = layer.with_writer(move || Line { writer: lines.writer(), text: Vec::new() });
        Ok((Logger { level, format, output }, registry().with(filter).with(layer).with(Recorder).into()))
    }

    fn reconfigure(&self, log: &Log) {
        // Reloading fails only if the subscriber has been dropped.
        let _ = self.level.reload(levels(log));
        self.format.configure(log);
        self.output.writer().set_capacity(log.queue_lines);
        if self.output.lock().files == log.files {
            return;
        }
        match Destination::open(log.files.as_ref()) {
            Ok(destination) => {
                destination.writer.set_capacity(log.queue_lines);
                // The old writer's thread ends after it has written its queue.
                let old = std::mem::replace(&mut *self.output.lock(), destination);
                old.writer.flush(Duration::from_millis(500));
            }
            Err(error) => {
                tracing::error!(%error, "could not apply the new log.dir; keeping the previous log")
            }
        }
    }
}

fn levels(log: &Log) -> Targets {
    let paths =
        |(name, level): &(String, _)| super::target::paths(name).into_iter().zip(std::iter::repeat(*level));
    // The ZooKeeper client logs each attempt to connect.
    let defaults = Targets::new().with_default(log.level).with_target("zookeeper_client", LevelFilter::OFF);
    defaults.with_targets(log.modules.iter().flat_map(paths))
}

/// The log's present destination.
struct Destination {
    /// `None` if the log goes to stderr.
    files: Option<LogFiles>,
    writer: NonBlockingWriter,
}

impl Destination {
    fn open(files: Option<&LogFiles>) -> io::Result<Destination> {
        if let Some(files) = files {
            match RotatingFile::open(files) {
                Ok(file) => {
                    return Ok(Destination {
                        files: Some(files.clone()),
                        writer: NonBlockingWriter::new("log", file)?,
                    });
                }
                Err(error) => {
                    let dir = files.dir.display();
                    let _ = writeln!(
                        io::stderr(),
                        "primacy: cannot write to log.dir ({dir}): {error}; logging to stderr"
                    );
                }
            }
        }
        Ok(Destination { files: None, writer: NonBlockingWriter::new("log", io::stderr())? })
    }
}

/// A shared, replaceable [`Destination`]. The lock is never held during I/O.
#[derive(Clone)]
struct Output(Arc<Mutex<Destination>>);

impl Output {
    fn lock(&self) -> MutexGuard<'_, Destination> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writer(&self) -> NonBlockingWriter {
        self.lock().writer.clone()
    }
}

/// Buffers one log line and queues it when dropped, so that a line is written completely or not at all.
struct Line {
    writer: NonBlockingWriter,
    text: Vec<u8>,
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if !self.text.is_empty() {
            self.writer.send(std::mem::take(&mut self.text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_format_and_directory_change_in_place() {
        let root = std::env::temp_dir().join(format!("primacy-reconfigure-{}", std::process::id()));
        let log = |dir: &str, keys: &str| {
            let yaml = format!(
                "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
                 postgresql: {{listen: localhost, data_dir: /d}}, log: {{dir: {:?}, {keys}}}}}",
                root.join(dir)
            );
            crate::settings::Settings::parse(&yaml).expect("valid").log
        };
        let (logger, dispatch) = Logger::new(&log("plain", ""), &"db1".into()).expect("a log");
        tracing::dispatcher::with_default(&dispatch, || {
            tracing::debug!("hidden");
            tracing::info!(leader = "a", lag_bytes = 5, error = %"no \"x\"", "first\u{1b}");
            logger.reconfigure(&log("json", "type: json, level: DEBUG, static_fields: {app: pg, level: x}"));
            tracing::debug!(leader = "a", "second");
            let keys = "format: '%(levelname)s %(name)s: %(message)s', loggers: {patroni.api: DEBUG, patroni.dcs: ERROR}";
            logger.reconfigure(&log("python", keys));
            tracing::debug!(target: "primacy_api::serve", leader = "a", "third");
            tracing::warn!(target: "primacy_etcd::client", "hidden");
            tracing::warn!(target: "primacy_store::records::hosts", "hidden");
            tracing::debug!("hidden");
            logger.reconfigure(&log("fields", "type: json, format: [message], static_fields: {app: pg}"));
            tracing::info!(lag_bytes = 5, "fourth");
        });
        logger.output.writer().flush(Duration::from_secs(20));
        let read =
            |dir: &str| std::fs::read_to_string(root.join(dir).join("primacy.log")).expect("a log file");
        let plain = read("plain");
        let (_, line) = plain.split_once("Z ").expect("a timestamp");
        assert_eq!(line, " INFO [db1] first\\u{1b} leader=a lag_bytes=5 error=\"no \\\"x\\\"\"\n");
        let json: serde_json::Value = serde_json::from_str(&read("json")).expect("one JSON line");
        let fields = ["node", "level", "message", "leader"].map(|field| json[field].as_str());
        assert_eq!(fields, [Some("db1"), Some("DEBUG"), Some("second"), Some("a")]);
        assert!(json["timestamp"].is_string(), "{json}");
        assert_eq!(json["target"], "primacy::log::subscriber::tests");
        assert_eq!(json["app"], "pg");
        assert_eq!(read("python"), "DEBUG primacy.api.serve: third leader=a\n");
        assert_eq!(read("fields"), "{\"message\": \"fourth\", \"app\": \"pg\", \"lag_bytes\": 5}\n");
        std::fs::remove_dir_all(root).expect("removed");
    }
}
