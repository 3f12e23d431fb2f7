//! Finding in PostgreSQL's logs why it exited.

use crate::names::SERVER_LOG;
use crate::process::Postmaster;
use crate::util::child_process::relevant_lines;
use crate::util::files;
use std::fs;
use std::path::PathBuf;

/// How much of the end of a log is searched.
const TAIL_BYTES: u64 = 64 << 10;

/// The severities `FATAL` and `PANIC` in the languages of the server.
const SEVERITIES: &str = "FATAL FATALE FATALT KATASTROFALNY ВАЖНО ФАТАЛЬНО ფატალური 致命错误 致命錯誤 치명적오류 \
                          PANIC PANICO PANIK PANIKA ПАНИКА ПАНІКА პანიკა 灾难性错误 嚴重錯誤 손상";

impl Postmaster {
    /// The file that receives PostgreSQL's standard output and standard error.
    pub(crate) fn log_path(&self) -> PathBuf {
        self.settings.run_dir.join(SERVER_LOG)
    }

    /// The `FATAL` or `PANIC` line that best explains the server's last failure.
    pub(crate) fn last_failure(&self) -> Option<String> {
        fatal_line(&self.log_tail()).map(str::to_owned)
    }

    /// The last lines of the log, as an explanation of a failed start.
    pub(crate) fn startup_error(&self) -> String {
        let text = self.log_tail();
        let lines = relevant_lines(&text);
        // The lines after the fatal one often name the cause, such as an invalid parameter.
        let last = &lines[lines.len().saturating_sub(4)..];
        let fatal = fatal_line(&text).filter(|line| !last.contains(line));
        [fatal.as_slice(), last].concat().join("; ")
    }

    /// The end of what the latest postmaster has logged, including the file of `logging_collector`.
    fn log_tail(&self) -> String {
        let dir = &self.settings.data_dir;
        let mut text = files::tail(&self.log_path(), TAIL_BYTES);
        let current = fs::read_to_string(dir.join(CURRENT_LOGFILES)).unwrap_or_default();
        // Read the first file listed, which is the stderr log if there is one besides csvlog or jsonlog.
        if let Some((_, path)) = current.lines().next().and_then(|line| line.split_once(' ')) {
            text += &files::tail(&dir.join(path), TAIL_BYTES);
        }
        since_start(&text).to_owned()
    }
}

/// PostgreSQL's file that names the log files of `logging_collector`. It remains after the server exits.
pub(crate) const CURRENT_LOGFILES: &str = "current_logfiles";

/// The part of the log after the latest server start. A start is recognized by the version string, which is
/// not translated.
fn since_start(text: &str) -> &str {
    let start = text.rsplit_once(", compiled by ").and_then(|(_, rest)| rest.split_once('\n'));
    start.map_or(text, |(_, rest)| rest)
}

/// The `FATAL` or `PANIC` line that best explains the server's exit. Rejected connections are also `FATAL`,
/// so it prefers a line from a process that the postmaster later reports as `PID n`.
fn fatal_line(text: &str) -> Option<&str> {
    let marks = |word| [format!("{word}:  "), format!(",{word},"), format!("\"error_severity\":\"{word}\"")];
    let marks: Vec<_> = SEVERITIES.split(' ').flat_map(marks).collect();
    let mut reported = Vec::new();
    let mut last = None;
    let is_separator = |c: char| !c.is_ascii_digit();
    for line in text.lines().rev().take(200) {
        if let Some(at) = marks.iter().find_map(|mark| line.find(mark)) {
            if line[..at].split(is_separator).any(|number| reported.contains(&number)) {
                return Some(line);
            }
            // That is the answer to the agent's own probe after a crash.
            if !line.contains("the database system is in recovery mode") {
                last.get_or_insert(line);
            }
        } else if let Some((_, rest)) = line.split_once("PID ") {
            reported.extend(rest.split(is_separator).next().filter(|pid| !pid.is_empty()));
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::{fatal_line, since_start};

    #[test]
    fn the_cause_is_found_in_each_format_and_language() {
        for cause in [
            "[4711] FATAL:  could not restore file",
            "[4711] ВАЖНО:  восстановить файл не удалось",
            "2026-12-01,,,4711,,1/0,0,FATALE,XX000,\"ripristino fallito\"",
            r#"{"pid":4711,"error_severity":"PANIC","message":"no checkpoint"}"#,
        ] {
            let log =
                format!("{cause}\n[4712] FATAL:  starting up\n[4700] LOG:  process (PID 4711) exited\n");
            assert_eq!(fatal_line(&log), Some(cause));
            assert_eq!(fatal_line(cause), Some(cause));
            let restarted = log + "LOG:  starting PostgreSQL 15.1 on x86_64, compiled by gcc\n";
            assert_eq!(fatal_line(since_start(&restarted)), None);
        }
    }
}
