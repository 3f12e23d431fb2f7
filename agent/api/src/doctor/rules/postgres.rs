//! Rules for each member's PostgreSQL.

use super::subjects::{answering, each_member, period, same_version};
use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use crate::doctor::software::{databases, problems};
use primacy_member::status::member::MemberStatus;
use primacy_postgres::LibraryState;

const NOT_RUNNING: &str = "PostgreSQL is not running or does not answer";

/// The seconds beyond `archive_timeout` for which a commit may wait for its segment to be completed.
const UNARCHIVED_SECONDS_MAX: u64 = 60;

/// A missing field means "no problem" only while the agent can observe PostgreSQL.
fn if_running(status: &MemberStatus, outcome: Outcome) -> Outcome {
    if status.state == "running" { outcome } else { Outcome::unknown(NOT_RUNNING) }
}

pub(super) fn fencing(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |name, status| {
        if status.watchdog_failed {
            return Outcome::critical(
                "watchdog.mode is required, but the device is unusable, so this member cannot be promoted",
                "fix the device as its agent's log says, and restart the agent",
            );
        }
        let Some(guard) = &status.guard else {
            return if_running(status, Outcome::ok("fencing is not degraded"));
        };
        let reason = guard.trim_start_matches("weak: ");
        let restart = format!("run `primacy restart {name}`");
        let remedies = [
            (
                "cgroup",
                "run the agent from the packaged systemd unit, on a host with cgroup v2; in a pod, as the container's command, without hostPID and shareProcessNamespace",
            ),
            ("inotify", "raise the sysctls fs.inotify.max_user_instances and max_user_watches"),
            ("started manually", restart.as_str()),
        ];
        let mut remedies: Vec<_> =
            remedies.iter().filter(|it| reason.contains(it.0)).map(|it| it.1).collect();
        remedies.push("see /usr/share/primacy/docs/concepts/fencing.md, \"Degraded fencing\"");
        Outcome::warning(format!("fencing is degraded: {reason}"), remedies.join("; "))
    })
}

pub(super) fn archive(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |_, status| {
        if status.role == "primary"
            && let Some(role) = status.primacy.archiving.as_ref().and_then(|it| it.recorded_in_role.as_ref())
        {
            return Outcome::warning(
                "this database was archived before, but archive_mode is now off or archive_command discards the WAL, so new \
                 commits cannot be restored from a backup",
                format!(
                    "set up archiving again, and take a base backup (/usr/share/primacy/docs/operations/backups.md). If no archive is wanted, run \
                     `ALTER ROLE {role} RESET primacy.archived` on the primary"
                ),
            );
        }
        let Some(archive) = &status.archive else {
            return if_running(status, Outcome::skipped("WAL archiving is off"));
        };
        let pending = match archive.pending_files {
            0 => "no WAL file is pending".to_owned(),
            files => {
                format!("pending WAL files: {files}, the oldest for {}", period(archive.lag_seconds as f64))
            }
        };
        match &archive.error {
            None if archive.unreadable => Outcome::warning(
                "the agent cannot read the archive, and so cannot avoid the timeline number of a restore drill",
                "set postgresql.recovery_conf.restore_command with `primacy edit-config`",
            ),
            None => if_running(status, Outcome::ok(pending)),
            Some(error) => Outcome::critical(
                format!("{error} ({pending})"),
                "remove the cause that the message names; the output of archive_command is in DATA_DIR.run/postgres.log. \
                 After a gap, take a new base backup (/usr/share/primacy/docs/operations/backups.md)",
            ),
        }
    })
}

pub(super) fn unarchived(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |_, status| {
        if status.role != "primary" || status.archive.is_none() {
            return Outcome::skipped("it is not a primary that archives");
        }
        let seconds =
            status.primacy.archiving.as_ref().and_then(|it| it.unarchived_seconds.zip(it.timeout_seconds));
        let Some((age, timeout)) = seconds else {
            return if_running(
                status,
                Outcome::unknown("its agent has not reported the age of unarchived commits"),
            );
        };
        let setting = if timeout == 0 { "not set".to_owned() } else { period(timeout as f64) };
        let waited = format!(
            "commits have waited {} to be archived (archive_timeout is {setting})",
            period(age as f64)
        );
        if age <= timeout.saturating_add(UNARCHIVED_SECONDS_MAX) {
            return Outcome::ok(waited);
        }
        let remedy = match timeout {
            0 => "run `primacy edit-config --pg archive_timeout=60`",
            _ => "run `SELECT pg_switch_wal()` on the primary, and check whether a checkpoint is stuck",
        };
        Outcome::warning(format!("{waited}, so a restore would lack them"), remedy)
    })
}

pub(super) fn checksums(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |name, status| match &status.checksums {
        Some(checksums) if checksums.failures > 0 => {
            let last =
                checksums.last_failure.as_ref().map(|at| format!(", the last at {at}")).unwrap_or_default();
            let first = if status.role == "primary" { "`primacy switchover`, then " } else { "" };
            Outcome::critical(
                format!(
                    "PostgreSQL has read corrupted pages (checksum failures: {}{last})",
                    checksums.failures
                ),
                format!(
                    "check the host's storage; if another member can read the relation named in PostgreSQL's log, \
                     run {first}`primacy reinit {name}`, otherwise restore a backup"
                ),
            )
        }
        Some(checksums) if checksums.enabled => if_running(status, Outcome::ok("no checksum failure")),
        Some(_) => Outcome::warning(
            "data checksums are off, so corrupted pages go unnoticed",
            "on one standby at a time, stop the agent and run `pg_checksums --enable`; then switch over and do the \
             same on the former primary",
        ),
        None => if_running(status, Outcome::unknown("its agent has not reported checksum statistics")),
    })
}

pub(super) fn commit_library(facts: &Facts) -> Vec<Outcome> {
    const RISK: &str = "PostgreSQL runs without the commit library, so a cancelled commit can succeed before a \
                        synchronous standby has it";
    each_member(facts, |_, status| {
        let Some(library) = &status.commit_library else {
            return Outcome::skipped("its agent does not report the commit library");
        };
        match library.state {
            LibraryState::Active => Outcome::ok("the commit library is active"),
            LibraryState::Off => Outcome::skipped("primacy.commit_library is false"),
            LibraryState::PendingRestart => {
                Outcome::warning(RISK, "run `primacy restart --rolling --pending`")
            }
            LibraryState::Failed => Outcome::warning(
                format!("{RISK}: {}", library.error.as_deref().unwrap_or("see its agent's log")),
                "remove the cause, or set primacy.commit_library to false in its file \
                 (/usr/share/primacy/docs/concepts/replication-modes.md, \"The commit library\")",
            ),
        }
    })
}

pub(super) fn restart(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |_, status| {
        let parameters: Vec<_> = status.pending_restart_reason.keys().map(String::as_str).collect();
        if parameters.is_empty() {
            return if_running(status, Outcome::ok("no parameter waits for a restart"));
        }
        Outcome::warning(
            format!("a restart is pending for {}", parameters.join(", ")),
            "run `primacy restart --rolling --pending`",
        )
    })
}

pub(super) fn versions(facts: &Facts) -> Vec<Outcome> {
    let versions = facts.members.iter().map(|member| {
        let number =
            member.status.clone().and_then(|status| status.server_version.ok_or(NOT_RUNNING.to_owned()));
        (member.name.as_str(), number.map(|number| format!("{}.{}", number / 10_000, number % 10_000)))
    });
    same_version("PostgreSQL", versions, "install one minor version on all hosts, and run `primacy restart`")
}

pub(super) fn software(facts: &Facts) -> Vec<Outcome> {
    let primary = answering(facts)
        .find(|(_, status)| super::cluster::is_primary(status))
        .and_then(|(name, _)| facts.software.get(name)?.as_ref().ok());
    each_member(facts, |name, status| {
        let own = match facts.software.get(name) {
            Some(Ok(own)) => own,
            Some(Err(reason)) => return if_running(status, Outcome::unknown(reason)),
            None => {
                return if_running(status, Outcome::skipped("its agent could not be asked"));
            }
        };
        let found = problems(own, primary);
        if !found.is_empty() {
            Outcome::warning(
                found.join("; "),
                "install the same packages on all hosts, and restart PostgreSQL there. Until then, a standby that would answer \
                 wrongly gets no reads; a primary rebuilds its indexes by itself (/usr/share/primacy/docs/operations/patching.md)",
            )
        } else if own.unchecked.is_empty() {
            Outcome::ok("the host has the locales, collation versions and extensions of all databases")
        } else {
            Outcome::skipped(format!(
                "could not examine {}; any others have no problem",
                databases(&own.unchecked)
            ))
        }
    })
}
