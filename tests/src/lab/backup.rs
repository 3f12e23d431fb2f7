//! A WAL archive with base backups, shared by the hosts of a lab.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::shell::{Shell, wait_for, wait_until};
use crate::network::CLIENT;

/// Seconds allowed for a backup or a recovery.
const TIMEOUT: u64 = 1_800;

/// The program that archives, backs up and restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// pgBackRest.
    PgBackRest,
    /// `cp` and `pg_basebackup`. An archived file is never overwritten.
    Cp,
}

/// The archive. Backups are restored on the client host, which must be powered on.
#[derive(Clone, Debug)]
pub struct Archive {
    tool: Tool,
    client: Shell,
    root: String,
}

impl Archive {
    /// Creates an empty archive in the named lab.
    pub fn create(lab: &str, tool: Tool) -> Result<Archive> {
        let client = Shell::new(lab, CLIENT);
        client.sh("mkdir archive archive/repo")?;
        let root = client.home().join("archive").display().to_string();
        let (push, get) = match tool {
            Tool::PgBackRest => {
                let settings = "log-level-file=off\nstart-fast=y\ncompress-type=lz4\nrepo1-bundle=y\n\
                                repo1-retention-full=99\narchive-timeout=600\n";
                let paths = format!("repo1-path={root}/repo\nlock-path={root}/lock\nspool-path={root}/spool");
                fs::write(format!("{root}/pgbackrest.conf"), format!("[global]\n{paths}\n{settings}"))?;
                let program = pgbackrest(&root);
                (format!("{program} archive-push \"$1\""), format!("{program} archive-get \"$1\" \"$2\""))
            }
            Tool::Cp => (
                format!(
                    "to={root}/repo/$2 temporary={root}/copy-$(uname -n)-$$\n\
                     [ ! -e \"$to\" ] || exec cmp \"$1\" \"$to\"\n\
                     cp \"$1\" $temporary && ln $temporary \"$to\" && rm $temporary"
                ),
                format!("cp \"{root}/repo/$1\" \"$2\""),
            ),
        };
        let faults = format!("[ ! -e {root}/failing ] || exit 1\nsleep \"$(cat {root}/delay)\"");
        fs::write(format!("{root}/push"), format!("{faults}\n{push}\n"))?;
        fs::write(format!("{root}/get"), get)?;
        let archive = Archive { tool, client, root };
        archive.set_delay(0.0)?;
        Ok(archive)
    }

    /// The value for `archive_command`.
    pub fn archive_command(&self) -> String {
        // pgBackRest refuses to take a backup unless the command contains its name.
        let name = if self.tool == Tool::PgBackRest { " pgbackrest" } else { "" };
        format!("sh {}/push %p %f{name}", self.root)
    }

    /// The value for `restore_command`.
    pub fn restore_command(&self) -> String {
        format!("sh {}/get %f %p", self.root)
    }

    /// The `postgresql` section of the configuration that backups.md gives.
    pub fn settings(&self) -> serde_json::Value {
        serde_json::json!({
            "parameters": {"archive_mode": "on", "archive_command": self.archive_command()},
            "recovery_conf": {"restore_command": self.restore_command()},
        })
    }

    /// Makes `archive_command` sleep before each file.
    pub(crate) fn set_delay(&self, seconds: f64) -> Result<()> {
        Ok(fs::write(format!("{}/delay", self.root), seconds.to_string())?)
    }

    /// Makes `archive_command` fail, or work again.
    pub fn set_failing(&self, failing: bool) -> Result<()> {
        self.client.sh(if failing { "touch archive/failing" } else { "rm -f archive/failing" }).map(drop)
    }

    /// The directory of the archived files, or of the pgBackRest repository.
    pub fn directory(&self) -> PathBuf {
        Path::new(&self.root).join("repo")
    }

    /// The archived files, by the names that PostgreSQL gave them.
    pub fn files(&self) -> BTreeSet<String> {
        let mut files = BTreeSet::new();
        collect_wal(&self.directory(), &mut files);
        files
    }

    /// Prepares the repository. With pgBackRest, archiving fails until this or [`Archive::backup`] has run.
    pub fn initialize(&self, primary: &Shell) -> Result<()> {
        if self.tool == Tool::PgBackRest {
            primary.sh(&format!("{} --pg1-socket-path=$PGHOST stanza-create", pgbackrest(&self.root))).context("create the stanza (if pgBackRest is older than this PostgreSQL, put a newer one first in PATH)")?;
        }
        Ok(())
    }

    /// Takes a full backup and returns its label.
    pub fn backup(&self, primary: &Shell) -> Result<String> {
        self.initialize(primary)?;
        let root = &self.root;
        let script = match self.tool {
            Tool::PgBackRest => format!(
                "{} --pg1-socket-path=$PGHOST --type=full backup; readlink {root}/repo/backup/lab/latest",
                pgbackrest(root)
            ),
            Tool::Cp => {
                format!("to=$(mktemp -d {root}/base-XXXX); pg_basebackup -N -cfast -Xnone -D $to; echo $to")
            }
        };
        let output =
            primary.spawn(&["sh", "-ec", &script])?.wait(TIMEOUT)?.checked().context("take a backup")?;
        Ok(output.lines().last().context("the backup has no label")?.to_owned())
    }

    /// Switches to a new WAL segment and waits until the finished one is archived. Returns its name.
    pub fn flush(&self, primary: &Shell, seconds: u64) -> Result<String> {
        let segment = switch_wal(primary)?;
        wait_until(&format!("{segment} is archived"), seconds, || Ok(self.files().contains(&segment)))?;
        Ok(segment)
    }

    /// The command, without shell variables, that restores a backup into the data directory of `host`. `options` are
    /// pgBackRest's.
    pub(crate) fn restore_backup_command(&self, host: &Shell, label: &str, options: &str) -> String {
        if self.tool == Tool::Cp {
            return format!("cp -aT {label} {}/data", host.home().display());
        }
        let program = pgbackrest(&self.root).replace("$HOME", &host.home().display().to_string());
        format!("{program} --set={label} {options} restore")
    }

    /// Restores a backup with the default recovery target, replacing any earlier restore. Returns a shell for the
    /// restored server once recovery has ended.
    pub fn restore(&self, label: &str) -> Result<Shell> {
        self.restore_with(label, "")
    }

    /// Like [`Archive::restore`], with further options for `postgres`.
    pub(crate) fn restore_with(&self, label: &str, more: &str) -> Result<Shell> {
        self.client.sh("pg_ctl stop -m immediate || :; rm -rf data restore.log")?;
        let script = match self.tool {
            Tool::PgBackRest => format!("{} --set={label} restore", pgbackrest(&self.root)),
            Tool::Cp => format!(
                "cp -a {label} data; rm -f data/standby.signal; touch data/recovery.signal\n\
                 echo \"restore_command = '{}'\" >> data/postgresql.auto.conf",
                self.restore_command()
            ),
        };
        self.client.spawn(&["sh", "-ec", &script])?.wait(TIMEOUT)?.checked().context("restore the backup")?;
        let options = "-k $PGHOST -c listen_addresses= -c archive_mode=off -c synchronous_standby_names= \
                       -c max_logical_replication_workers=0 \
                       -c fsync=off -c ssl=off -c hba_file=$HOME/restore.hba";
        let start = format!(
            "echo 'local all all trust' > restore.hba\n\
             pg_ctl start -t {TIMEOUT} -l restore.log -o \"{options} {more}\""
        );
        let started = self.client.spawn(&["sh", "-ec", &start])?.wait(TIMEOUT)?.success;
        let recovered = started
            && wait_for("the end of recovery", TIMEOUT, || {
                if !self.client.try_run(&["pg_ctl", "status"])?.success {
                    return Ok(Some(false));
                }
                Ok((self.client.sql("SELECT pg_is_in_recovery()")? == "f").then_some(true))
            })?;
        ensure!(recovered, "recovery failed:\n{}", self.client.sh("tail -n 12 restore.log")?);
        Ok(self.client.clone())
    }
}

/// Finishes the current WAL segment and returns its name.
pub(crate) fn switch_wal(primary: &Shell) -> Result<String> {
    primary.sql("SELECT pg_logical_emit_message(false, 'lab', 'flush')")?;
    primary.sql("SELECT pg_walfile_name(pg_switch_wal() - 1)")
}

fn pgbackrest(root: &str) -> String {
    let program = crate::system::paths::program("pgbackrest").unwrap_or_else(|| "pgbackrest".into());
    let program = program.display();
    format!("'{program}' --config={root}/pgbackrest.conf --stanza=lab --pg1-path=\"$HOME/data\"")
}

fn collect_wal(directory: &Path, files: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() {
            if name != "backup" {
                collect_wal(&entry.path(), files);
            }
        } else if name.starts_with('0') && !name.ends_with(".tmp") {
            // pgBackRest appends a checksum to the name of a segment.
            files.extend(name.split('-').next().map(String::from));
        }
    }
}
