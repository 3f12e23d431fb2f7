//! Carries out one step, and applies the oracles to its result.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

use super::hosts::{Command, Ended, Outcome};
use super::oracles::{Archived, Copy, Oracle};
use super::plan::{FaultKind, Operation, Step};
use super::state::{Life, programs};
use crate::cases::backup::fixture;
use crate::cluster::Node;
use crate::cluster::ledger::{self, Rows};
use crate::system::processes::{Signal, Target};

/// A time to which the cluster can be restored.
struct Moment {
    time: String,
    /// The rows of that time.
    rows: Rows,
}

impl Life<'_> {
    /// Takes the `step` in a cluster that serves, and checks the cluster afterwards.
    pub(super) fn take(&mut self, step: &Step, is_last: bool) -> Result<()> {
        if let Some(obstacle) = self.shape().obstacle(step) {
            self.transcript.comment(&format!("the step is skipped: {obstacle}"));
            return Ok(());
        }
        let operation = step.operation;
        self.transcript.count(&operation);
        self.await_slot_copies()?;
        self.use_cluster()?;
        self.check_consumer()?;
        let former_backups = self.backups()?;
        let members = self.members();
        let client =
            operation.has_clients().then(|| self.ledger.keep_writing(&Vec::from_iter(&members))).transpose();
        let client = Oracle::Serves.judge(client)?;
        let node = self.member(step.member);
        let pooled_client = self.begin_pooled_step(step, &node)?;
        let sent = step.statement.map(|statement| self.send_concurrent(statement)).transpose()?;
        match operation {
            Operation::Join => self.join(step)?,
            Operation::Remove => self.remove(step)?,
            Operation::Switchover => self.switch_over(step, &node)?,
            Operation::Restart => self.complete(step, &node, &["restart", "--rolling", "--force"])?,
            Operation::Rotation => {
                self.complete(step, &node, &["rotate", "all", "--clients-ready", "--force"])?
            }
            Operation::Backup => self.complete(step, &node, &["backup", "run"])?,
            Operation::Verification => self.complete(step, &node, &["backup", "verify"])?,
            Operation::Copy => self.copy(step, &node)?,
            Operation::Accept => self.accept(step, &node)?,
            Operation::Upgrade => self.upgrade(step, &node)?,
            Operation::Drill => self.drill()?,
            Operation::LossOfAllHosts => self.lose_all_hosts()?,
            Operation::RevertedRepository => self.revert_repository(&node)?,
            Operation::DamagedWal => self.damage_wal(&node)?,
            Operation::DamagedBackup => self.damage_backup(&node)?,
        }
        self.await_service()?;
        if let Some(sent) = sent {
            self.complete_statement(sent)?;
        }
        drop(client);
        self.end_pooled_step(step, pooled_client)?;
        self.check_members()?;
        let is_restored = matches!(operation, Operation::Accept | Operation::LossOfAllHosts);
        let has_new_data = is_restored || operation == Operation::Upgrade;
        self.check_subscription(&self.await_service()?, is_restored)?;
        if is_restored {
            self.resynchronize_consumer()?;
        }
        // The other faults can cause a crash or a failover.
        if is_restored || step.fault.is_some_and(|fault| fault.kind != FaultKind::AbsentRepository) {
            self.give_up_unlogged_rows()?;
        }
        self.compare_with_reference()?;
        self.use_cluster()?;
        self.check_consumer()?;
        if has_new_data {
            // A backup that a fault has ended is repeated only after minutes. `doctor` must then report that.
            let backup = self.await_backup(&former_backups);
            if step.fault.is_none() {
                Oracle::Restorable.judge(backup)?;
            }
        }
        if has_new_data || step.fault.is_some() || is_last || operation == Operation::Drill {
            self.repair_repository(&self.member(step.member), &self.archive_rows()?.rows)?;
        }
        Ok(())
    }

    /// Attempts a command, and repeats it in the sound cluster unless it has succeeded.
    fn succeed(&self, step: &Step, command: &Command) -> Result<Ended> {
        let mut ended = self.attempt(step, command)?;
        self.await_service()?;
        if ended.outcome != Outcome::Done {
            ended = self.insist(command)?;
        }
        Ok(ended)
    }

    /// An operation that may change no row.
    fn complete(&self, step: &Step, node: &Node, words: &[&str]) -> Result<()> {
        let command = Command::new(node, words);
        let before = self.marks(step.operation)?;
        self.succeed(step, &command)?;
        self.check_changed(step.operation, &before)?;
        self.repeat(step, &command)
    }

    fn switch_over(&self, step: &Step, node: &Node) -> Result<()> {
        let words = ["switchover", "--force"];
        if self.plan.data.unlogged_table {
            // It must be refused, or keep the rows.
            self.run(node, &words)?;
            self.await_service()?;
            self.compare_unlogged_table()?;
            self.give_up_unlogged_rows()?;
        }
        // A fault or another command can also move the primary.
        if step.fault.is_some() || step.mistake.is_some() {
            return self.complete(step, node, &words);
        }
        let before = self.primary()?;
        let command = Command::new(node, &words);
        let outcome = command.run(self.transcript)?.outcome;
        let has_moved = self.await_service()? != before;
        if outcome == Outcome::Refused && has_moved {
            return Err(Oracle::Claim.broken("the switchover was refused, but has happened".to_owned()));
        }
        if outcome != Outcome::Done && !has_moved {
            self.insist(&command)?;
        }
        if self.await_service()? == before {
            return Err(Oracle::Claim.broken(format!("{before:?} is still the primary after the switchover")));
        }
        Ok(())
    }

    /// Notes the present, and commits rows after it.
    fn note_moment(&self) -> Result<Moment> {
        // A target must be after the second in which the last backup has ended.
        sleep(Duration::from_secs(2));
        self.write()?;
        let primary = self.primary()?;
        let moment = Moment { rows: ledger::rows(&primary)?, time: fixture::now(&primary)? };
        self.write()?;
        self.publish_row()?;
        Ok(moment)
    }

    /// The copy of a command that has succeeded, which must have exactly the rows of the `moment`.
    fn checked_copy(&self, ended: &Ended, moment: &Moment) -> Result<Copy> {
        let copy = Copy::of(&ended.node, &ended.text)?;
        let found = copy.rows()?;
        if found != moment.rows {
            let text = format!(
                "the copy of {} has {} rows, and not {}",
                moment.time,
                found.len(),
                moment.rows.len()
            );
            return Err(Oracle::Claim.broken(text));
        }
        Oracle::Claim.judge(self.check_data(&copy.node, Some(&copy.socket)).context("in the copy"))?;
        Ok(copy)
    }

    fn copy(&self, step: &Step, node: &Node) -> Result<()> {
        let moment = self.note_moment()?;
        let command = Command::new(node, &["restore", "-o", "json", "--to", &moment.time]);
        let ended = self.succeed(step, &command)?;
        let copy = Copy::of(&ended.node, &ended.text)?;
        // A fault may have ended the server of a complete copy.
        if step.fault.is_none() || copy.rows().is_ok() {
            self.checked_copy(&ended, &moment)?;
        }
        let discard = Command::new(&copy.node, &["restore", "--discard", &copy.name]);
        self.insist(&discard)?;
        self.repeat(step, &discard)
    }

    fn accept(&mut self, step: &Step, node: &Node) -> Result<()> {
        let moment = self.note_moment()?;
        let restored = self.require(node, &["restore", "-o", "json", "--to", &moment.time])?;
        let copy = self.checked_copy(&restored, &moment)?;
        let later = &self.served_rows()? - &moment.rows;
        let command = Command::new(node, &["restore", "--accept", &copy.name, "--accept-loss"]);
        let has_happened = |life: &Life| Ok(life.served_rows()?.is_disjoint(&later));
        self.replace_data(step, &command, has_happened)?;
        self.discarded.extend(later);
        self.repeat(step, &command)
    }

    fn upgrade(&mut self, step: &Step, node: &Node) -> Result<()> {
        let to = step.upgrade_target(self.major);
        let bin_dir = programs(to)?.display().to_string();
        let words = ["upgrade-postgres", "--to", &to.to_string(), "--bin-dir", &bin_dir, "--force"];
        let command = Command::new(node, &words);
        let has_happened = |life: &Life| {
            let major =
                life.await_service()?.sql("SELECT current_setting('server_version_num')::int / 10000")?;
            Ok(major == to.to_string())
        };
        self.replace_data(step, &command, has_happened)?;
        self.major = to;
        self.repeat(step, &command)
    }

    /// Runs a `command` that replaces the cluster's data until it `has_happened`, and compares that with each
    /// exit code.
    fn replace_data(
        &self,
        step: &Step,
        command: &Command,
        has_happened: impl Fn(&Life) -> Result<bool>,
    ) -> Result<()> {
        let ended = self.attempt(step, command)?;
        let is_done = has_happened(self)?;
        let name = command.words[..2].join(" ");
        match ended.outcome {
            Outcome::Done if !is_done => {
                return Err(
                    Oracle::Claim.broken(format!("`{name}` has exited with 0, but has had no effect"))
                );
            }
            Outcome::Refused if is_done => {
                let text = format!(
                    "`{name}` has replaced the data, but its exit code says that nothing was done: {}",
                    ended.text
                );
                return Err(Oracle::Claim.broken(text));
            }
            Outcome::Done | Outcome::Refused | Outcome::Unknown => {}
        }
        if is_done {
            return Ok(());
        }
        self.check_unchanged()?;
        self.insist(command)?;
        if !has_happened(self)? {
            return Err(Oracle::Claim.broken(format!("`{name}` has exited with 0, but has had no effect")));
        }
        Ok(())
    }

    /// After a refusal or an abort, the primary has all its rows. It commits none here, because a restore
    /// would discard them.
    fn check_unchanged(&self) -> Result<()> {
        let required = &self.ledger.acknowledged()? - &self.discarded;
        let found = self.served_rows()?;
        Oracle::Rows.judge(self.compare(&found, &required).context("after a command that has had no effect"))
    }

    fn revert_repository(&self, node: &Node) -> Result<()> {
        let client = self.cluster.client();
        let location = &self.repository.location;
        self.archive_rows()?;
        client.sh(&format!("cp -a '{location}' snapshot"))?;
        self.archive_rows()?;
        self.transcript.comment("the repository returns to a snapshot, which lacks the last segment");
        client.sh(&format!("mv '{location}' reverted; mv -T snapshot '{location}'; rm -rf reverted"))?;
        let archived = self.archive_rows()?;
        self.transcript.comment(
            "the primary's agent restarts, and so lists the repository as it does every five minutes",
        );
        self.primary()?.signal(&[Target::Agent], Signal::Kill)?;
        sleep(Duration::from_secs(1));
        self.await_service()?;
        self.repair_repository(node, &archived.rows)
    }

    fn damage_wal(&self, node: &Node) -> Result<()> {
        let Archived { written, file, .. } = self.archive_rows()?;
        let mut bytes = fs::read(&file)?;
        let id = written.first().context("no row was written")?.replace('-', "");
        let id = u128::from_str_radix(&id, 16)?.to_be_bytes();
        let position = bytes.windows(id.len()).position(|window| window == id).unwrap_or(bytes.len() / 2);
        bytes[position] ^= 1;
        fs::write(&file, bytes)?;
        self.transcript
            .comment(&format!("a bit flips in {}", file.file_name().unwrap_or_default().display()));
        self.verify_and_repair(node)
    }

    fn damage_backup(&self, node: &Node) -> Result<()> {
        self.require(node, &["backup", "run", "--full"])?;
        let backups = format!("{}/backup/{}", self.repository.location, self.stanza()?);
        let largest = concat!(
            r"find $(ls -d 2*F | tail -n 1) -type f ! -name 'backup.*' -printf '%s %p\n'",
            " | sort -n | tail -n 1"
        );
        let script =
            format!("cd '{backups}'; file=$({largest} | cut -d' ' -f2-); rm \"$file\"; echo \"$file\"");
        self.transcript.comment(&format!("the repository loses {}", self.cluster.client().sh(&script)?));
        self.verify_and_repair(node)
    }

    /// Nothing can know of silent damage before a verification has read the file. A restore must not pass
    /// over it even then.
    fn verify_and_repair(&self, node: &Node) -> Result<()> {
        let archived = self.archive_rows()?;
        let _ = self.restore_latest(node, &archived.rows)?;
        if self.run(node, &["backup", "verify"])?.outcome == Outcome::Done
            && let Err(text) = self.restore_latest(node, &archived.rows)?
        {
            return Err(
                Oracle::Claim.broken(format!("the verification has passed, but a restore fails: {text}"))
            );
        }
        self.repair_repository(node, &archived.rows)
    }

    /// If `doctor` reports that the `archived` rows cannot be restored, a full backup must repair that.
    fn repair_repository(&self, node: &Node, archived: &Rows) -> Result<()> {
        if self.check_restorable(node, archived)? {
            return Ok(());
        }
        self.require(node, &["backup", "run", "--full"])?;
        let restored = self.restore_latest(node, archived)?;
        restored.map_err(|text| {
            Oracle::Restorable.broken(format!("a restore fails after a new full backup: {text}"))
        })
    }
}
