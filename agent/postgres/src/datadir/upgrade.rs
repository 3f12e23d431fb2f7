//! Recognizes the target directory of a failed `pg_upgrade`, which starts normally but lacks the data.
//!
//! Each run logs to a directory of its own, and deletes only that one, on success and without `--retain`. Logs alone therefore
//! prove no failure. Version 14 logs to its working directory, so its failures are not recognized.

use crate::error::Error;
use crate::handle::Postgres;
use crate::util::files;
use std::fs;
use std::path::{Path, PathBuf};
use tokio::time::Instant;

/// In the new data directory: one subdirectory for each run, named after its time.
const OUTPUT: &str = "pg_upgrade_output.d";

/// PostgreSQL's `FirstNormalObjectId`. `initdb` leaves the counter below it, and `pg_upgrade` copies the old cluster's.
const FIRST_USER_OID: u64 = 16384;

/// How far a run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// It has changed nothing, because it had `--check` or a check failed.
    Checked,
    Begun,
    Completed,
}

impl Progress {
    fn read(run: &Path) -> Result<Progress, Error> {
        // The logs have the locale's encoding.
        let log = |name: &str| -> Result<String, Error> {
            let path = run.join("log").join(name);
            let bytes = if files::exists(&path)? { files::read_bytes(&path)? } else { Vec::new() };
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok(Progress::of(&log("pg_upgrade_internal.log")?, &log("pg_upgrade_utility.log")?))
    }

    /// If the messages are translated, the commands decide: `vacuumdb` makes the first change, and `pg_resetwal -o` follows
    /// the transfer of the files.
    fn of(messages: &str, commands: &str) -> Progress {
        if messages.contains("Upgrade Complete") {
            Progress::Completed
        } else if messages.contains("Performing Upgrade") {
            Progress::Begun
        } else if commands.contains("/pg_resetwal\" -o ") {
            Progress::Completed
        } else if commands.contains("/vacuumdb\" ") {
            Progress::Begun
        } else {
            Progress::Checked
        }
    }
}

impl Postgres {
    /// The directory with the logs of `pg_upgrade`, if they show that it has not completed this data directory.
    ///
    /// # Errors
    /// If the logs or `pg_control` cannot be read.
    pub async fn incomplete_upgrade(&self, deadline: Instant) -> Result<Option<PathBuf>, Error> {
        let setup = self.setup();
        let output = setup.data_dir.join(OUTPUT);
        if !files::exists(&output)? {
            return Ok(None);
        }
        let runs: Result<Vec<_>, _> = fs::read_dir(&output).and_then(Iterator::collect);
        let runs = runs.map_err(Error::io(format!("read {}", output.display())))?;
        let mut furthest = None;
        for run in runs.iter().map(fs::DirEntry::path).filter(|run| run.is_dir()) {
            furthest = furthest.max(Some(Progress::read(&run)?));
        }
        let is_incomplete = match furthest {
            None | Some(Progress::Completed) => false,
            Some(Progress::Begun) => true,
            // Another run may have succeeded and deleted its logs. Otherwise the directory is as `initdb` has left it.
            Some(Progress::Checked) => {
                let control =
                    setup.program("pg_controldata").arg("-D").arg(&setup.data_dir).run(deadline).await?;
                next_oid(&control).is_none_or(|oid| oid <= FIRST_USER_OID)
            }
        };
        Ok(is_incomplete.then_some(output))
    }
}

fn next_oid(control: &str) -> Option<u64> {
    control.lines().find_map(|line| line.strip_prefix("Latest checkpoint's NextOID:"))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGUN: &str = "\"/bin/vacuumdb\" --all --analyze\n\"/bin/pg_resetwal\" -O 0 -m 1,1 \"new\"";
    const TRANSFERRED: &str = "\"/bin/vacuumdb\" --all --analyze\n\"/bin/pg_resetwal\" -o 16390 \"new\"";

    #[test]
    fn a_failure_after_the_transfer_is_incomplete() {
        assert_eq!(Progress::of("Performing Upgrade", TRANSFERRED), Progress::Begun);
        assert_eq!(Progress::of("Performing Upgrade\nUpgrade Complete", TRANSFERRED), Progress::Completed);
    }

    #[test]
    fn translated_logs_are_judged_by_their_commands() {
        assert_eq!(
            Progress::of("Führe Konsistenzprüfungen durch", "\"/bin/pg_dumpall\" -f x"),
            Progress::Checked
        );
        assert_eq!(Progress::of("Führe Upgrade durch", BEGUN), Progress::Begun);
        assert_eq!(Progress::of("Upgrade abgeschlossen", TRANSFERRED), Progress::Completed);
    }
}
