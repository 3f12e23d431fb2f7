//! The log: lines of text or JSON, on stderr or in files. Each event of the core is one, with its sentence and its fields.

pub mod journal;
pub mod rate_limit;
pub mod writer;

use crate::config::{Log, LogFiles};
use crate::telemetry::writer::NonBlockingWriter;
use primacy_core::Event;
use std::fs::{self, File};
use std::io::Write;
use std::sync::OnceLock;
use tracing::Dispatch;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Registry, filter, fmt, registry, reload};

/// The file that is written, in its folder.
const LOG: &str = "primacy.log";

/// Begins to log. The drain is for a last flush.
///
/// # Errors
/// If no thread can be had for it. A folder that can't be written keeps nobody from working.
pub fn start(log: &Log) -> std::io::Result<NonBlockingWriter> {
    let files = log.files.as_ref().and_then(|wanted| {
        let place = wanted.dir.display();
        Files::open(wanted)
            .map_err(|error| {
                eprintln!("primacy: logs to stderr, as log.dir ({place}) can't be written: {error}")
            })
            .ok()
    });
    let drain = match files {
        Some(files) => NonBlockingWriter::new("log", files),
        None => NonBlockingWriter::new("log", std::io::stderr()),
    }?;
    let (subscriber, level) = subscriber(log, ToDrain(drain.clone()));
    // Either fails only if there is one already, which then does as well.
    let _ = (tracing::dispatcher::set_global_default(subscriber), LEVEL.set(level));
    Ok(drain)
}

/// What changes the level of a log that has begun.
type Level = reload::Handle<filter::LevelFilter, Registry>;

static LEVEL: OnceLock<Level> = OnceLock::new();

fn subscriber<W>(log: &Log, to: W) -> (Dispatch, Level)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (level, handle) = reload::Layer::new(filter::LevelFilter::from_level(log.level));
    let all = registry().with(level);
    let subscriber = if log.json {
        all.with(fmt::layer().json().flatten_event(true).with_writer(to)).into()
    } else {
        all.with(fmt::layer().with_ansi(false).with_target(false).with_writer(to)).into()
    };
    (subscriber, handle)
}

/// Logs from this level on.
pub fn set_level(level: tracing::Level) {
    if let Some(handle) = LEVEL.get() {
        // Fails only without a log.
        let _ = handle.reload(filter::LevelFilter::from_level(level));
    }
}

/// Logs a fact of the core's. What someone must look at is a warning.
pub fn log_event(event: &Event) {
    let fields = serde_json::to_string(event).unwrap_or_default();
    if is_warning(event) {
        tracing::warn!(event = fields, "{event}");
    } else {
        tracing::info!(event = fields, "{event}");
    }
}

fn is_warning(event: &Event) -> bool {
    match event {
        Event::Consented { .. }
        | Event::TooFarBehind { .. }
        | Event::LacksPledges { .. }
        | Event::BeatMissed { .. }
        | Event::LivesOnPromises
        | Event::LeaseEnds { .. }
        | Event::LostLease { .. }
        | Event::PrimaryDied { .. }
        | Event::PrimaryGivenUp
        | Event::PrimaryHangs { .. }
        | Event::LacksRoom { .. }
        | Event::GuardLost
        | Event::UnorderedPromotion { .. }
        | Event::WrongTimeline { .. }
        | Event::SwitchoverRefused { .. }
        | Event::NotContained { .. }
        | Event::Rewinds { .. }
        | Event::Starved { .. }
        | Event::Reinitializes { .. }
        | Event::Failed { .. }
        | Event::LeftAlone
        | Event::Deserted { .. }
        | Event::Froze { .. } => true,
        Event::ClaimedBootstrap
        | Event::Lapsed { .. }
        | Event::SawRelease { .. }
        | Event::HolderIsSilent { .. }
        | Event::Stands { .. }
        | Event::NotBest { .. }
        | Event::HolderIsBack { .. }
        | Event::Took { .. }
        | Event::LostElection { .. }
        | Event::Resumed { .. }
        | Event::Leads { .. }
        | Event::Follows { .. }
        | Event::Rewound { .. }
        | Event::Restarts
        | Event::HandsOver { .. }
        | Event::Released { .. }
        | Event::LetGoOfFence
        | Event::FencedAgain
        | Event::Went
        | Event::Stopped => false,
    }
}

/// `primacy.log`, and `primacy.log.1` and so on from before it, the oldest last. Is given whole lines.
struct Files {
    wanted: LogFiles,
    file: File,
    bytes: u64,
}

impl Files {
    fn open(wanted: &LogFiles) -> std::io::Result<Files> {
        fs::create_dir_all(&wanted.dir)?;
        let file = File::options().create(true).append(true).open(wanted.dir.join(LOG))?;
        let bytes = file.metadata()?.len();
        Ok(Files { wanted: wanted.clone(), file, bytes })
    }

    fn begin_another(&mut self) -> std::io::Result<()> {
        let name = |number: usize| match number {
            0 => self.wanted.dir.join(LOG),
            _ => self.wanted.dir.join(format!("{LOG}.{number}")),
        };
        for number in (0..self.wanted.count).rev().filter(|number| name(*number).exists()) {
            fs::rename(name(number), name(number + 1))?;
        }
        *self = Files::open(&self.wanted)?;
        Ok(())
    }
}

impl Write for Files {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let full = self.bytes > 0 && self.bytes + line.len() as u64 > self.wanted.bytes;
        if full && self.wanted.count > 0 && self.wanted.bytes > 0 {
            // A file that is too long is better than none. It isn't tried again with each line.
            self.begin_another().unwrap_or_else(|_| self.bytes = 0);
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

struct ToDrain(NonBlockingWriter);

impl<'a> MakeWriter<'a> for ToDrain {
    type Writer = Line;
    fn make_writer(&'a self) -> Line {
        Line { drain: self.0.clone(), text: Vec::new() }
    }
}

/// Collects one line, and hands it over whole.
pub struct Line {
    drain: NonBlockingWriter,
    text: Vec<u8>,
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if !self.text.is_empty() {
            self.drain.send(std::mem::take(&mut self.text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    struct Kept(&'static Mutex<Vec<u8>>);

    impl Write for Kept {
        fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
            self.0.lock().expect("whole").write(line)
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_are_text_or_json_from_a_level_on_that_may_change() {
        for json in [false, true] {
            let text: &'static Mutex<Vec<u8>> = Box::leak(Box::default());
            let (subscriber, level) =
                subscriber(&Log { json, level: tracing::Level::INFO, files: None }, move || Kept(text));
            tracing::dispatcher::with_default(&subscriber, || {
                tracing::debug!("unheard");
                tracing::info!(name = "a", "heard");
                level.reload(filter::LevelFilter::DEBUG).expect("it is there");
                tracing::debug!("heard, too");
            });
            let text = String::from_utf8(text.lock().expect("whole").clone()).expect("text");
            let lines: Vec<_> = text.lines().collect();
            assert_eq!(lines.len(), 2, "{text}");
            if json {
                let line: serde_json::Value = serde_json::from_str(lines[0]).expect("JSON");
                assert_eq!((&line["message"], &line["name"]), (&"heard".into(), &"a".into()));
            } else {
                assert!(lines[0].ends_with(" INFO heard name=\"a\""), "{text}");
            }
        }
    }

    #[test]
    fn a_file_that_is_full_goes_on_in_another_and_so_many_are_kept() {
        let dir = std::env::temp_dir().join(format!("primacy-log-{}", std::process::id()));
        let wanted = LogFiles { dir: dir.clone(), count: 2, bytes: 12 };
        let mut log = Files::open(&wanted).expect("a file");
        for line in ["one\n", "two\n", "three\n", "four\n", "and a long five\n", "six\n", "seven\n"] {
            log.write_all(line.as_bytes()).expect("written");
        }
        drop(log);
        let mut log = Files::open(&wanted).expect("a later life");
        log.write_all(b"eight\n").expect("written");
        let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
        let files = ["", ".1", ".2", ".3"].map(|number| read(&format!("{LOG}{number}")));
        assert_eq!(files, ["eight\n", "six\nseven\n", "and a long five\n", ""]);
        fs::remove_dir_all(dir).expect("removed");
    }
}
