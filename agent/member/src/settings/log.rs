//! The `log` section.

use super::errors::Errors;
use super::keys;
use super::lenient::Notes;
use super::log_layout::{self, Layout};
use serde_json::{Map, Value};
use std::path::PathBuf;
use tracing::level_filters::LevelFilter;

/// The default of `max_queue_size`.
const QUEUE_LINES: usize = 4_096;

/// Patroni's loggers, and the modules that do the same work.
const LOGGERS: &[(&str, &[&str])] = &[
    ("patroni", &["primacy"]),
    ("patroni.api", &["primacy::api"]),
    ("patroni.config", &["primacy::daemon::reload"]),
    ("patroni.dcs", &["primacy::store", "primacy::managed_etcd", "primacy_etcd"]),
    ("patroni.dcs.consul", &["primacy::store::backends::consul"]),
    ("patroni.dcs.etcd", &["primacy::store::backends::etcd", "primacy::store::membership", "primacy_etcd::"]),
    (
        "patroni.dcs.etcd3",
        &["primacy::store::backends::etcd", "primacy::store::membership", "primacy_etcd::"],
    ),
    ("patroni.dcs.zookeeper", &["primacy::store::backends::zookeeper", "zookeeper_client"]),
    (
        "patroni.ha",
        &[
            "primacy::log::events",
            "primacy::switchover",
            "primacy::restart",
            "primacy::pause",
            "primacy::schedule",
        ],
    ),
    ("patroni.postgresql", &["primacy::instance", "primacy_postgres"]),
    ("patroni.postgresql.callback_executor", &["primacy::daemon::callbacks"]),
    (
        "patroni.postgresql.rewind",
        &["primacy::instance::operations::rewind", "primacy_postgres::recovery::rewind"],
    ),
    ("patroni.watchdog", &["primacy::instance::fencing"]),
];

/// The format and destination of the agent's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// Whether each line is a JSON object instead of plain text.
    pub json: bool,
    /// The least severe level that is written.
    pub level: tracing::Level,
    /// The log files; `None` to write to stderr.
    pub files: Option<LogFiles>,
    /// The layout of a line.
    pub layout: Layout,
    /// The `strftime` format of the time, unless the layout is the native one.
    pub date_format: Option<String>,
    /// Fields that are added to each JSON line.
    pub static_fields: Map<String, Value>,
    /// Levels that replace `level` for the modules with these path prefixes.
    pub modules: Vec<(String, LevelFilter)>,
    /// How many lines may wait to be written before further ones are dropped.
    pub queue_lines: usize,
}

/// Log files that are rotated by size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFiles {
    /// The directory of the files.
    pub dir: PathBuf,
    /// How many rotated files are kept; 0 disables rotation.
    pub count: usize,
    /// The size in bytes at which the file is rotated; 0 disables rotation.
    pub bytes: u64,
    /// The permissions of the files; `None` to derive them from the umask.
    pub mode: Option<u32>,
}

pub(super) fn config(log: &keys::Log, errors: &mut Errors, notes: &mut Notes) -> Log {
    let json = match log.r#type() {
        "plain" => false,
        "json" => true,
        other => {
            errors.push(format!("log.type: expected plain or json, found {other:?}"));
            false
        }
    };
    let level = match log.level().to_ascii_uppercase().as_str() {
        "INFO" => tracing::Level::INFO,
        "DEBUG" => tracing::Level::DEBUG,
        "WARNING" | "WARN" => tracing::Level::WARN,
        "ERROR" | "CRITICAL" => tracing::Level::ERROR,
        "TRACE" => tracing::Level::TRACE,
        other => {
            errors.push(format!("log.level: expected DEBUG, INFO, WARNING or ERROR, found {other:?}"));
            tracing::Level::INFO
        }
    };
    let mode = notes.read("log.mode", &log.mode, "permissions such as 0640 that let the owner write", mode);
    let dir = log.dir.as_ref().filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let files = dir.map(|dir| LogFiles { dir, count: log.file_num(), bytes: log.file_size(), mode });
    // The agent logs neither tracebacks nor a line for each heartbeat, which is all that these keys can ask for.
    notes.always_on("log.deduplicate_heartbeat_logs", &log.deduplicate_heartbeat_logs);
    if notes
        .text("log.traceback_level", &log.traceback_level)
        .is_some_and(|it| !it.eq_ignore_ascii_case("debug"))
    {
        notes.ignored.push("log.traceback_level".to_owned());
    }
    let date_format = notes.text("log.dateformat", &log.dateformat);
    Log {
        json,
        level,
        files,
        layout: log_layout::config(&log.format, json, date_format.is_some(), notes),
        date_format,
        static_fields: notes.mapping("log.static_fields", &log.static_fields),
        modules: modules(&log.loggers, notes),
        queue_lines: match notes.count("log.max_queue_size", &log.max_queue_size) {
            None => QUEUE_LINES,
            Some(0) => usize::MAX,
            Some(lines) => lines as usize,
        },
    }
}

/// As in Patroni, a number is octal only with a leading zero.
fn mode(value: &Value) -> Option<u32> {
    let text = super::lenient::text(value)?;
    let mode = match text.strip_prefix("0o").or_else(|| text.strip_prefix('0')) {
        Some(digits) => u32::from_str_radix(digits, 8).ok(),
        None => text.parse().ok(),
    };
    mode.filter(|mode| *mode <= 0o777 && mode & 0o200 != 0)
}

fn modules(loggers: &Value, notes: &mut Notes) -> Vec<(String, LevelFilter)> {
    let level = |value: &Value| match super::lenient::text(value)?.to_ascii_uppercase().as_str() {
        "TRACE" => Some(Some(LevelFilter::TRACE)),
        "DEBUG" | "10" => Some(Some(LevelFilter::DEBUG)),
        "INFO" | "20" => Some(Some(LevelFilter::INFO)),
        "WARNING" | "WARN" | "30" => Some(Some(LevelFilter::WARN)),
        "ERROR" | "CRITICAL" | "FATAL" | "40" | "50" => Some(Some(LevelFilter::ERROR)),
        "NOTSET" | "0" => Some(None),
        _ => None,
    };
    let mut modules = Vec::new();
    for (name, value) in notes.mapping("log.loggers", loggers) {
        let key = format!("log.loggers.{name}");
        let paths = match LOGGERS.iter().find(|(logger, _)| *logger == name) {
            Some((_, paths)) => paths.iter().map(|path| (*path).to_owned()).collect(),
            None if name.starts_with("primacy") => vec![name.replace('.', "::")],
            None => {
                notes.ignored.push(key);
                continue;
            }
        };
        if let Some(Some(level)) = notes.read(&key, &value, "DEBUG, INFO, WARNING or ERROR", level) {
            modules.extend(paths.into_iter().map(|path: String| (path, level)));
        }
    }
    modules
}
