//! The layout of log lines: `TIME LEVEL [MEMBER] message key=value ...`, or one JSON object.

use primacy_core::Name;
use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{JsonFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::registry::LookupSpan;

/// A field whose value is appended to a plain line unchanged. It carries pairs made with [`push_field`], because
/// `tracing` needs field names at compile time.
const PREFORMATTED: &str = "preformatted";

/// Formats log events. Clones share the choice between plain text and JSON.
#[derive(Clone)]
pub(super) struct LineFormat {
    member: Name,
    json: Arc<AtomicBool>,
}

impl LineFormat {
    pub(super) fn new(member: &Name, json: bool) -> LineFormat {
        LineFormat { member: member.clone(), json: Arc::new(json.into()) }
    }

    pub(super) fn is_json(&self) -> bool {
        self.json.load(Ordering::Relaxed)
    }

    pub(super) fn set_json(&self, json: bool) {
        self.json.store(json, Ordering::Relaxed);
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, JsonFields> for LineFormat {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if self.is_json() {
            let mut line = String::new();
            let json = tracing_subscriber::fmt::format().json().flatten_event(true);
            json.format_event(context, Writer::new(&mut line), event)?;
            let fields = line.trim_end().strip_suffix('}').ok_or(fmt::Error)?;
            return writeln!(writer, "{fields},\"node\":{}}}", serde_json::Value::from(self.member.as_str()));
        }
        let mut plain = PlainFields::default();
        event.record(&mut plain);
        SystemTime.format_time(&mut writer)?;
        let level = event.metadata().level().as_str();
        writeln!(writer, " {level:>5} [{}] {}{}", self.member, plain.message, plain.fields)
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
