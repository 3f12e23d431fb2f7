//! Writes log lines as Python's `logging` module and `python-json-logger` would, for `log.format`.

use crate::settings::log_layout::{Attribute, Piece, Placeholder};
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::{Timestamp, Zoned};
use serde_json::{Map, Value, json};
use std::path::Path;
use tracing::{Level, Metadata};

/// The data of one log line.
pub(super) struct Record<'a> {
    pub metadata: &'a Metadata<'a>,
    pub message: &'a str,
    pub member: &'a str,
    pub time: Zoned,
    /// When logging began.
    pub started: Timestamp,
    /// The `strftime` format of `asctime`.
    pub date_format: Option<&'a str>,
}

impl Record<'_> {
    /// A plain line, without its line break.
    pub(super) fn plain(&self, pieces: &[Piece]) -> String {
        let text = |piece: &Piece| match piece {
            Piece::Text(text) => text.clone(),
            Piece::Value(placeholder) => converted(&self.value(placeholder.attribute), placeholder),
        };
        pieces.iter().map(text).collect()
    }

    /// A JSON line with `fields`, followed by those of `extra` that have other keys.
    pub(super) fn json(&self, fields: &[(String, Attribute)], extra: Map<String, Value>) -> String {
        let mut object: Map<_, _> =
            fields.iter().map(|(key, attribute)| (key.clone(), self.value(*attribute))).collect();
        for (key, value) in extra {
            object.entry(key).or_insert(value);
        }
        // Python puts a space after each separator, which parsers that use regular expressions rely on.
        let pairs: Vec<_> = object.iter().map(|(key, value)| format!("{}: {value}", json!(key))).collect();
        format!("{{{}}}", pairs.join(", "))
    }

    fn value(&self, attribute: Attribute) -> Value {
        let path = Path::new(self.metadata.file().unwrap_or_default());
        let (level_name, level_number) = match *self.metadata.level() {
            Level::ERROR => ("ERROR", 40),
            Level::WARN => ("WARNING", 30),
            Level::INFO => ("INFO", 20),
            _ => ("DEBUG", 10),
        };
        let time = self.time.timestamp();
        match attribute {
            Attribute::Time => json!(self.time_text()),
            Attribute::Created => json!(time.as_microsecond() as f64 / 1e6),
            Attribute::Milliseconds => json!(f64::from(self.time.millisecond())),
            Attribute::RelativeCreated => json!(time.duration_since(self.started).as_micros() as f64 / 1e3),
            Attribute::LevelName => json!(level_name),
            Attribute::LevelNumber => json!(level_number),
            Attribute::Message => json!(self.message),
            Attribute::Logger => json!(super::target::name(self.metadata.target()).replace("::", ".")),
            Attribute::Module => json!(self.metadata.target().rsplit("::").next()),
            Attribute::FileName => json!(path.file_name().unwrap_or_default().to_string_lossy()),
            Attribute::Path => json!(path.to_string_lossy()),
            Attribute::Line => json!(self.metadata.line().unwrap_or_default()),
            Attribute::Process => json!(std::process::id()),
            Attribute::ProcessName => json!("MainProcess"),
            Attribute::Thread => json!(rustix::thread::gettid().as_raw_pid()),
            Attribute::ThreadName => match std::thread::current().name() {
                Some("main") => json!("MainThread"),
                name => json!(name.unwrap_or("Thread")),
            },
            Attribute::Node => json!(self.member),
            Attribute::Absent => Value::Null,
        }
    }

    fn time_text(&self) -> String {
        let format = self.date_format.unwrap_or("%Y-%m-%d %H:%M:%S,%3f");
        // As in the C library, an unknown directive is copied.
        let config = Config::new().custom(PosixCustom::new()).lenient(true);
        BrokenDownTime::from(&self.time).to_string_with_config(&config, format).unwrap_or_default()
    }
}

/// Applies Python's `%` operator to one value. A string is shown as with `s` whatever the conversion.
fn converted(value: &Value, placeholder: &Placeholder) -> String {
    let Placeholder { flags, width, precision, conversion, .. } = placeholder;
    let number = value.as_f64().filter(|_| !"sr".contains(*conversion));
    let text = match (number, conversion) {
        (Some(number), 'f') => format!("{number:.*}", precision.unwrap_or(6)),
        (Some(number), 'x') => format!("{:01$x}", number as i64, precision.unwrap_or(0)),
        (Some(number), _) => format!("{:01$}", number as i64, precision.unwrap_or(0)),
        (None, _) => {
            let text = match value {
                Value::String(text) if *conversion == 'r' => format!("'{}'", text.escape_debug()),
                Value::String(text) => text.clone(),
                Value::Null => "None".to_owned(),
                other => other.to_string(),
            };
            text.chars().take(precision.unwrap_or(usize::MAX)).collect()
        }
    };
    let sign =
        ["+", " "].into_iter().find(|sign| number.is_some() && flags.contains(sign)).unwrap_or_default();
    let padding = width.saturating_sub(sign.len() + text.chars().count());
    if flags.contains('-') {
        format!("{sign}{text}{}", " ".repeat(padding))
    } else if flags.contains('0') && number.is_some() {
        format!("{sign}{}{text}", "0".repeat(padding))
    } else {
        format!("{}{sign}{text}", " ".repeat(padding))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;
    use crate::settings::log_layout::Layout;
    use tracing::callsite::Callsite as _;
    use tracing::metadata::Kind;

    fn line(section: &str) -> String {
        let yaml = format!(
            "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
             postgresql: {{listen: localhost, data_dir: /d}}, log: {{{section}}}}}"
        );
        let log = Settings::parse(&yaml).expect("valid").log;
        let site = tracing::callsite! { name: "", kind: Kind::EVENT, target: "primacy::api", level: Level::WARN, fields: };
        let time: Zoned = "2026-03-04T05:06:07.089+01:00[+01:00]".parse().expect("a time");
        let record = Record {
            metadata: site.metadata(),
            message: "100 % \"full\"",
            member: "n",
            started: time.timestamp(),
            time,
            date_format: log.date_format.as_deref(),
        };
        match &log.layout {
            Layout::Plain(pieces) => record.plain(pieces),
            Layout::Json(fields) => record.json(fields, log.static_fields.clone()),
            Layout::Native => "native".to_owned(),
        }
    }

    /// The expected lines are the output of Python 3.11 for the same record.
    #[test]
    fn plain_lines_match_python() {
        for (section, expected) in [
            (
                "format: '%(asctime)s %(levelname)s: %(message)s'",
                "2026-03-04 05:06:07,089 WARNING: 100 % \"full\"",
            ),
            ("dateformat: '%Y-%m-%d %H:%M:%S %z'", "2026-03-04 05:06:07 +0100 WARNING: 100 % \"full\""),
            (
                "format: '%(asctime)s.%(msecs)03d %(name)s', dateformat: '%b %e %T'",
                "Mar  4 05:06:07.089 primacy.api",
            ),
            ("format: '%(levelname)-8s|%(levelname)9.4s|%(levelno)+5d|%%'", "WARNING |     WARN|  +30|%"),
            (
                "format: '%(created).2f %(msecs)s %(levelno)x %(levelname)r'",
                "1772597167.09 89.0 1e 'WARNING'",
            ),
            ("format: '%(asctime)s', dateformat: '%c|%x|%X'", "Wed Mar  4 05:06:07 2026|03/04/26|05:06:07"),
        ] {
            assert_eq!(line(section), expected);
        }
        assert_eq!(line("level: INFO"), "native");
    }

    #[test]
    fn json_fields_are_selected_and_renamed() {
        let section = "type: json, format: [message, {asctime: '@timestamp'}, {levelname: level}, other], \
                       static_fields: {app: pg, port: 1}";
        let expected = r#"{"message": "100 % \"full\"", "@timestamp": "2026-03-04 05:06:07,089", "level": "WARNING", "other": null, "app": "pg", "port": 1}"#;
        assert_eq!(line(section), expected);
        assert_eq!(line("type: json, format: '%(levelno)s %(node)s'"), r#"{"levelno": 30, "node": "n"}"#);
    }
}
