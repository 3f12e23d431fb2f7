//! The layout of log lines: `TIME LEVEL [MEMBER] message key=value ...`, one JSON object, or as `log.format` says.

use super::python_format::Record;
use crate::settings::Log;
use crate::settings::log_layout::Layout;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use primacy_core::Name;
use serde_json::{Map, Value};
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{JsonFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::registry::LookupSpan;

/// A field whose value is appended to a plain line unchanged. It carries pairs made with [`push_field`], because
/// `tracing` needs field names at compile time.
const PREFORMATTED: &str = "preformatted";

/// The keys of every native JSON line, which a static field cannot replace.
const NATIVE_KEYS: [&str; 4] = ["timestamp", "level", "target", "node"];

/// Formats log events. Clones share the settings.
#[derive(Clone)]
pub(super) struct LineFormat {
    member: Name,
    started: Timestamp,
    /// The time zone is looked up with each change of the settings, because that reads files.
    settings: Arc<Mutex<Arc<(Log, TimeZone)>>>,
}

impl LineFormat {
    pub(super) fn new(member: &Name, log: &Log) -> LineFormat {
        let settings = Arc::new(Mutex::new(with_time_zone(log)));
        LineFormat { member: member.clone(), started: Timestamp::now(), settings }
    }

    pub(super) fn is_json(&self) -> bool {
        self.settings().0.json
    }

    pub(super) fn configure(&self, log: &Log) {
        let settings = with_time_zone(log);
        *self.settings.lock().unwrap_or_else(PoisonError::into_inner) = settings;
    }

    fn settings(&self) -> Arc<(Log, TimeZone)> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn with_time_zone(log: &Log) -> Arc<(Log, TimeZone)> {
    Arc::new((log.clone(), if log.layout == Layout::Native { TimeZone::UTC } else { TimeZone::system() }))
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, JsonFields> for LineFormat {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let settings = self.settings();
        let (log, zone) = &*settings;
        let metadata = event.metadata();
        let member = self.member.as_str();
        let started = self.started;
        let time = Timestamp::now().to_zoned(zone.clone());
        let date_format = log.date_format.as_deref();
        let record = Record { metadata, message: "", member, time, started, date_format };
        if !log.json {
            let mut plain = PlainFields::default();
            event.record(&mut plain);
            let message = plain.message + &plain.fields;
            if let Layout::Plain(pieces) = &log.layout {
                return writeln!(writer, "{}", Record { message: &message, ..record }.plain(pieces));
            }
            SystemTime.format_time(&mut writer)?;
            return writeln!(writer, " {:>5} [{member}] {message}", metadata.level().as_str());
        }
        let mut line = String::new();
        let json = tracing_subscriber::fmt::format().json().flatten_event(true);
        json.format_event(context, Writer::new(&mut line), event)?;
        let Layout::Json(fields) = &log.layout else {
            let field = |target: &str| format!("\"target\":\"{target}\"");
            let line =
                line.replace(&field(metadata.target()), &field(&super::target::name(metadata.target())));
            let own = line.trim_end().strip_suffix('}').ok_or(fmt::Error)?;
            write!(writer, "{own},\"node\":{}", Value::from(member))?;
            let is_free = |key: &str| !NATIVE_KEYS.contains(&key) && metadata.fields().field(key).is_none();
            for (key, value) in log.static_fields.iter().filter(|(key, _)| is_free(key)) {
                write!(writer, ",{}:{value}", Value::from(key.as_str()))?;
            }
            return writeln!(writer, "}}");
        };
        let mut own: Map<String, Value> = serde_json::from_str(&line).map_err(|_| fmt::Error)?;
        let message = own.shift_remove("message").unwrap_or_default();
        let mut extra = log.static_fields.clone();
        for (key, value) in own.into_iter().filter(|(key, _)| metadata.fields().field(key).is_some()) {
            extra.entry(key).or_insert(value);
        }
        let record = Record { message: message.as_str().unwrap_or_default(), ..record };
        writeln!(writer, "{}", record.json(fields, extra))
    }
}

/// Appends ` key=value` to `line`. The value is quoted and escaped only if it could be misread otherwise.
pub(super) fn push_field(line: &mut String, key: &str, value: &str) {
    let is_special = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '"' | '=');
    // Writing to a `String` cannot fail.
    let _ = if value.is_empty() || value.contains(is_special) {
        write!(line, " {key}={value:?}")
    } else {
        write!(line, " {key}={value}")
    };
}

/// Collects the message and the other fields of one event.
#[derive(Default)]
struct PlainFields {
    message: String,
    fields: String,
}

impl Visit for PlainFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            // Messages can quote other programs' output, which must not control the reader's terminal.
            "message" => value.chars().for_each(|c| match c {
                '\n' | '\t' => self.message.push(c),
                c if c.is_control() => self.message.extend(c.escape_default()),
                c => self.message.push(c),
            }),
            PREFORMATTED => self.fields.push_str(value),
            key => push_field(&mut self.fields, key, value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
