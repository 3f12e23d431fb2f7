//! Verifies that a recovery has read all WAL that the archive is known to have.
//!
//! PostgreSQL takes an invalid record for the end of the WAL, and reports success. It asks for a segment only after it has accepted
//! every record before it. So the request for the segment after the last one proves that nothing was left out, even if the last
//! segment ends in the middle of a record.

use crate::error::Error;
use crate::lsn::{format_lsn, parse_lsn, segment_name, segment_start_lsn};
use crate::names::REACHED_END;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const TARGET_LSN: &str = "recovery_target_lsn";

/// The length of the timeline at the start of a segment's name.
const TIMELINE_DIGITS: usize = 8;

/// Words of PostgreSQL's messages about a record that it does not accept.
const COMPLAINTS: [&str; 5] = ["invalid ", "incorrect ", "unexpected ", "contrecord", "out-of-sequence"];

/// The check of one recovery.
pub struct EndCheck {
    last_segment: String,
    segment_size: u64,
    /// The file that `restore_command` creates when it is asked for the segment after the last.
    marker: PathBuf,
    /// PostgreSQL has a target, and fails by itself unless it reaches that.
    has_target: bool,
}

impl EndCheck {
    /// The recovery parameter that names the last segment. It is not PostgreSQL's.
    pub const PARAMETER: &str = "primacy.last_segment";

    /// Turns the `parameters` for the recovery of `data_dir` into PostgreSQL's. Returns `None` if they lack [`Self::PARAMETER`].
    ///
    /// # Errors
    /// If that is not the name of a segment.
    pub fn prepare(
        parameters: &mut BTreeMap<String, String>,
        data_dir: &Path,
        segment_size: u64,
    ) -> Result<Option<EndCheck>, Error> {
        let Some(last_segment) = parameters.remove(EndCheck::PARAMETER) else { return Ok(None) };
        let start = segment_start_lsn(&last_segment, segment_size);
        let Some(end) = start.and_then(|start| start.checked_add(segment_size)) else {
            return Err(Error::Unfit(format!(
                "{}: {last_segment:?} is not a WAL segment",
                EndCheck::PARAMETER
            )));
        };
        let mut action = format!("true >{REACHED_END}");
        // PostgreSQL would stop only after reading a record in the next segment, which may be missing or damaged.
        if parameters.get(TARGET_LSN).and_then(|lsn| parse_lsn(lsn)) == Some(end) {
            parameters.remove(TARGET_LSN);
            action += "; exit 1";
        }
        let next = &segment_name(1, end, segment_size)[TIMELINE_DIGITS..];
        if let Some(command) = parameters.get_mut("restore_command") {
            *command = format!("case %f in ????????{next}) {action} ;; esac; {command}");
        }
        let is_target = |name: &String| {
            ["", "_lsn", "_name", "_time", "_xid"]
                .iter()
                .any(|kind| name.strip_prefix("recovery_target") == Some(kind))
        };
        let has_target = parameters.keys().any(is_target);
        Ok(Some(EndCheck { last_segment, segment_size, marker: data_dir.join(REACHED_END), has_target }))
    }

    /// Checks a recovery that PostgreSQL has completed. `log` is the server's output.
    ///
    /// # Errors
    /// If it has ended early.
    pub fn verify(&self, log: &str) -> Result<(), Error> {
        let has_reached_end = self.marker.exists();
        crate::util::files::remove(&self.marker)?;
        if has_reached_end || self.has_target {
            Ok(())
        } else {
            Err(Error::Unfit(self.describe_early_end(log)))
        }
    }

    /// For a recovery that has failed: the segment that it could not get past, and the last target before that. `None` if the
    /// archived WAL was not the cause.
    pub fn obstacle(&self, log: &str) -> Option<String> {
        if self.marker.exists() {
            return None;
        }
        if log.contains("recovery ended before configured recovery target was reached") {
            return Some(self.describe_early_end(log));
        }
        let labels = ["could not restore file \"", "archive file \""];
        let name = labels.iter().find_map(|label| Some(log.rsplit_once(label)?.1.split_once('"')?.0))?;
        let start = format_lsn(segment_start_lsn(name, self.segment_size)?);
        Some(format!(
            "segment {name} cannot be read from the archive. If that cannot be repaired, the target {start} restores all WAL before it"
        ))
    }

    fn describe_early_end(&self, log: &str) -> String {
        let (before, after) = log.rsplit_once("redo done at ").unwrap_or((log, ""));
        let restored = before.rsplit("restored log file \"").filter_map(|rest| Some(rest.split_once('"')?.0));
        let mut segments = restored.filter(|name| segment_start_lsn(name, self.segment_size).is_some());
        let mut text = format!(
            "the replay has ended in segment {}, but the archive continues to segment {}",
            segments.next().unwrap_or("unknown"),
            self.last_segment
        );
        let last_message = before.lines().rev().nth(1).and_then(|line| line.split_once("LOG:"));
        match last_message.filter(|(_, message)| COMPLAINTS.iter().any(|word| message.contains(word))) {
            Some((_, complaint)) => {
                text += &format!(". That segment is damaged (PostgreSQL: {})", complaint.trim())
            }
            None => text += ". That segment is damaged, or the next one is missing",
        }
        if let Some((_, rest)) = after.split_once("last completed transaction was at log time ") {
            text += &format!(
                ". The last commit before the damage is of {}",
                rest.lines().next().unwrap_or_default()
            );
        }
        text += ". Replace the segment with an intact copy";
        if let Some(lsn) = after.split_whitespace().next().and_then(parse_lsn) {
            text += &format!(", or give up the later commits with the target {}", format_lsn(lsn));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const SIZE: u64 = 16 << 20;

    const DAMAGED: &str = "\
12:00 LOG:  restored log file \"0000000100000000000000FD\" from archive
12:00 LOG:  incorrect resource manager data checksum in record at 0/FD000F00
12:00 LOG:  redo done at 0/FD000E80 system usage: CPU: user: 0.00 s
12:00 LOG:  last completed transaction was at log time 2027-01-04 12:00:00+00
12:00 LOG:  restored log file \"0000000100000000000000FC\" from archive
";

    /// A recovery whose archive has every segment.
    struct Recovery {
        dir: PathBuf,
        parameters: BTreeMap<String, String>,
        check: EndCheck,
    }

    impl Recovery {
        fn new(name: &str, target: Option<&str>) -> Recovery {
            let dir = std::env::temp_dir().join(format!("primacy-end-{name}-{}", std::process::id()));
            std::fs::create_dir_all(&dir).expect("a directory");
            let given = [(EndCheck::PARAMETER, "0000000100000000000000FF"), ("restore_command", "true")];
            let given = given.into_iter().chain(target.map(|lsn| (TARGET_LSN, lsn)));
            let mut parameters = given.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            let check = EndCheck::prepare(&mut parameters, &dir, SIZE).expect("a segment").expect("a check");
            Recovery { dir, parameters, check }
        }

        fn fetch(&self, name: &str) -> bool {
            let line = self.parameters["restore_command"].replace("%f", name);
            Command::new("sh").args(["-c", &line]).current_dir(&self.dir).status().expect("a shell").success()
        }
    }

    impl Drop for Recovery {
        fn drop(&mut self) {
            std::fs::remove_dir_all(&self.dir).expect("it is removed");
        }
    }

    #[test]
    fn only_a_request_beyond_the_last_segment_proves_the_end() {
        let recovery = Recovery::new("latest", None);
        assert!(recovery.fetch("0000000100000000000000FF"));
        let error = recovery.check.verify(DAMAGED).expect_err("an early end").to_string();
        for part in
            ["in segment 0000000100000000000000FD", "data checksum", "12:00:00+00", "target 0/FD000E80"]
        {
            assert!(error.contains(part), "{error}");
        }
        assert!(recovery.fetch("000000020000000100000000"), "the archive may have grown");
        recovery.check.verify("").expect("the end");
        assert!(!recovery.dir.join(REACHED_END).exists());
    }

    #[test]
    fn a_target_at_the_end_of_the_last_segment_needs_no_further_one() {
        let recovery = Recovery::new("boundary", Some("1/0"));
        assert!(!recovery.parameters.contains_key(TARGET_LSN));
        recovery.check.verify(DAMAGED).expect_err("an early end");
        assert!(!recovery.fetch("000000010000000100000000"));
        recovery.check.verify("").expect("the end");
    }

    #[test]
    fn a_failed_recovery_gets_the_last_target_before_its_obstacle() {
        let recovery = Recovery::new("target", Some("0/FF000028"));
        recovery.check.verify("").expect("PostgreSQL has checked the target");
        let unreadable =
            "FATAL:  could not restore file \"0000000100000000000000FE\" from archive: exit code 126";
        assert!(recovery.check.obstacle(unreadable).is_some_and(|text| text.contains("target 0/FE000000")));
        let short = format!("{DAMAGED}FATAL:  recovery ended before configured recovery target was reached");
        assert!(recovery.check.obstacle(&short).is_some_and(|text| text.contains("target 0/FD000E80")));
        assert!(recovery.fetch("000000010000000100000000"));
        assert_eq!(recovery.check.obstacle(&short), None, "the archive has ended before the target");
    }
}
