//! Restores a copy beside the running cluster, for `primacy restore` and for verifications.

use super::catalog::{Archive, Stanza};
use super::copy::{self, Copy, Description, NotPossibleHere, Origin, Space};
use super::manifest::{self, Readable, Tablespace};
use super::pgbackrest::PgBackRest;
use super::plan::{Lineage, Plan};
use super::protocol::{Mark, Request};
use super::restore_points::Search;
use super::secrets::Secrets;
use super::target::{Target, time_text};
use super::{Progress, origin, process};
use crate::config::Settings;
use crate::config::backup::{Backup, strict_restore_command};
use crate::store::StoreClient;
use crate::store::directory::Contents;
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_postgres::{Bytes, EndCheck, User, Version, programs, segment_name, superuser_options};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the archive may stay unchanged while the primary's last segment is awaited.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(30);
/// The time limit for disabling the subscriptions.
const SUBSCRIPTIONS_TIMEOUT: Duration = Duration::from_secs(600);
/// The part of the copy's log that is read, in bytes.
const LOG_TAIL: u64 = 32 << 10;

/// A member on which copies are restored.
pub struct Site<'a> {
    settings: &'a Settings,
    tool: PgBackRest,
    /// Holds the configuration of `tool`, unless that is the agent's.
    scratch: Option<tempfile::TempDir>,
    bin_dir: PathBuf,
    contents: &'a Contents,
    progress: Progress<'a>,
    /// The directory for the copy, instead of `DATA_DIR.copies`.
    pub place: Option<PathBuf>,
    /// The timeline to follow, instead of the cluster's.
    pub timeline: Option<u32>,
    /// The highest timeline number that the store shows.
    pub used: u32,
}

/// A copy that has reached its target.
#[non_exhaustive]
pub struct Restored {
    pub copy: Description,
    pub backup: String,
    pub timeline: u32,
    /// The time of its last commit, if that was after the start of the backup.
    pub last_commit: Option<String>,
}

/// A copy whose server has been promoted.
struct Recovered {
    plan: Plan,
    tablespaces: Vec<Tablespace>,
    server: tokio::process::Child,
    /// The system identifier.
    system: u64,
    /// The timeline that it has begun.
    timeline: u32,
}

impl<'a> Site<'a> {
    /// `settings` must include the dynamic configuration. `contents` are empty if the store is unreachable.
    ///
    /// # Errors
    /// If PostgreSQL's programs are missing.
    pub fn new(
        settings: &'a Settings,
        backup: Backup,
        contents: &'a Contents,
        progress: Progress<'a>,
    ) -> anyhow::Result<Site<'a>> {
        let (tool, bin_dir) = (PgBackRest::of_member(settings, backup), crate::instance::bin_dir(settings)?);
        Ok(Site {
            settings,
            tool,
            scratch: None,
            bin_dir,
            contents,
            progress,
            place: None,
            timeline: None,
            used: 0,
        })
    }

    /// Reads another repository or stanza than the cluster's. Of the secrets, those that are not `given` are the saved ones for it, or
    /// else the present ones. `document` is the member's configuration.
    ///
    /// # Errors
    /// If pgBackRest's configuration cannot be written.
    pub fn read_from(
        &mut self,
        backup: Backup,
        given: Secrets,
        document: &serde_json::Value,
    ) -> anyhow::Result<()> {
        let secrets = given.or(Secrets::load(self.settings, document, &backup)?).or(Secrets::load(
            self.settings,
            document,
            &self.tool.backup,
        )?);
        let scratch =
            tempfile::Builder::new().prefix("restore").tempdir_in(self.settings.postgres.run_dir())?;
        self.tool = PgBackRest::configure(&scratch.path().join("pgbackrest.conf"), backup, &secrets, None)?;
        self.scratch = Some(scratch);
        Ok(())
    }

    /// Restores a copy, and leaves its server running. Dropping the future discards the copy.
    ///
    /// # Errors
    /// If the target is not reached.
    pub async fn restore(&self, target: &Target) -> anyhow::Result<Restored> {
        let is_own = self.settings.backup().is_some_and(|own| own.location() == self.tool.backup.location());
        let mark = if is_own { self.mark().await.map(Some) } else { Ok(None) };
        let mark = mark.unwrap_or_else(|error| {
            (self.progress)(&format!(
                "warning: only what is archived already can be restored, because {error:#}. If a primary is running, \
                 run `SELECT pg_current_xact_id()` and then `SELECT pg_switch_wal()` there, and repeat the command"
            ));
            None
        });
        if let Target::Time(time) = target {
            let now = mark.map_or_else(jiff::Timestamp::now, |mark| mark.time);
            ensure!(
                *time <= now,
                "{target} is in the future: it is now {}. Check the time zone",
                time_text(now.as_second())
            );
        }
        let copy = Copy::create(self.settings, self.place.as_deref(), target.to_string())?;
        let Recovered { plan, tablespaces, system, timeline, .. } = self.recover(&copy, target, mark).await?;
        let last_commit = after(&log_tail(&copy.log_path()), "last completed transaction was at log time ")
            .map(str::to_owned);
        let origin = origin::describe(&copy, &tablespaces, system, timeline)?;
        let copy = copy.keep(Origin { last_commit: last_commit.clone(), ..origin })?;
        Ok(Restored { copy, backup: plan.backup.label, timeline: plan.timeline, last_commit })
    }

    /// Restores the newest backup up to a new restore point, checks the result, and discards it. Returns a summary.
    ///
    /// # Errors
    /// If the restore point is not reached, or the data is damaged.
    pub async fn verify(&self) -> anyhow::Result<String> {
        for abandoned in
            copy::list(self.settings)?.iter().filter(|copy| copy.created > 0 && copy.target.is_empty())
        {
            copy::discard(self.settings, &abandoned.name)?;
        }
        let not_possible = |error| NotPossibleHere(format!("{error:#}"));
        let copy = Copy::create(self.settings, self.place.as_deref(), String::new()).map_err(not_possible)?;
        let mark = self.mark().await.map_err(not_possible)?;
        let Recovered { plan, mut server, .. } =
            self.recover(&copy, &Target::Lsn(mark.point.lsn), Some(mark)).await?;
        (self.progress)("checking tables and indexes with pg_amcheck");
        let mut check = self.client("pg_amcheck", &copy);
        check.args(["--all", "--install-missing"]);
        let mut findings = Vec::new();
        let result = process::run(&mut check, |line| {
            findings.extend((findings.len() < 6).then(|| line.trim().to_owned()))
        })
        .await?;
        drop(copy);
        server.wait().await?;
        let label = plan.backup.label;
        ensure!(
            findings.is_empty(),
            "pg_amcheck has found damage in the restore of backup {label}: {}",
            findings.join(" ")
        );
        result.map_err(|error| {
            anyhow!("pg_amcheck has failed on the restore of backup {label}: {error:.600}")
        })?;
        Ok(format!(
            "backup {label} and the WAL up to {} were restored, and pass pg_amcheck",
            time_text(mark.time.as_second())
        ))
    }

    /// Has the primary create a restore point, and waits until that is archived.
    async fn mark(&self) -> anyhow::Result<Mark> {
        let leader = self
            .contents
            .leader_name()
            .and_then(|name| Some((name, self.contents.members.get(name)?.api_endpoint()?)));
        let (leader, endpoint) = leader.context("the cluster has no known primary")?;
        let request = Request::Mark(format!("primacy {:.0}", jiff::Timestamp::now()));
        request
            .send_to_any(&self.settings.rest, &endpoint, || StoreClient::for_command(self.settings))
            .await
            .with_context(|| format!("{leader} has created no restore point"))
    }

    /// Reads the stanza, once it has the WAL up to `mark` or receives no more.
    async fn stanza(&self, mark: Option<Mark>) -> anyhow::Result<Stanza> {
        let (mut last, mut changed) = (String::new(), Instant::now());
        loop {
            let stanza = self
                .tool
                .stanza()
                .await?
                .with_context(|| format!("there is no {}", self.tool.backup.location()))?;
            ensure!(
                !stanza.backups.is_empty(),
                "{} has no backup yet; see `primacy backup run`",
                self.tool.backup.location()
            );
            let awaited =
                mark.map(|mark| segment_name(mark.end.timeline, mark.end.lsn - 1, stanza.segment_size()));
            if stanza.last_segment != last {
                (last, changed) = (stanza.last_segment.clone(), Instant::now());
            }
            if awaited.is_none_or(|awaited| last >= awaited) {
                return Ok(stanza);
            }
            if changed.elapsed() > ARCHIVE_PATIENCE {
                (self.progress)(
                    "warning: the primary's last WAL does not reach the archive; `primacy doctor` shows why",
                );
                return Ok(stanza);
            }
            sleep(POLL_INTERVAL.max(changed.elapsed() / 10)).await;
        }
    }

    async fn plan(
        &self,
        copy: &Copy,
        (stanza, archive): (&Stanza, &Archive),
        target: &Target,
        mark: Option<Mark>,
    ) -> anyhow::Result<Plan> {
        let installed =
            Version::of_binaries(&self.bin_dir, Instant::now() + ARCHIVE_PATIENCE).await?.to_string();
        ensure!(
            installed == stanza.version,
            "the backups are of PostgreSQL {}, but this member has {installed}; restore them on another host, with `primacy init --from-backup \
             REPOSITORY --stanza {} --to TARGET`",
            stanza.version,
            stanza.name
        );
        let lineage = match self.timeline {
            Some(timeline) => Lineage::of(archive, &stanza.backups, timeline),
            None => Lineage::choose(archive, &stanza.backups, mark.map(|mark| mark.point.timeline), target),
        };
        let Target::Name(name) = target else { return lineage.plan(target) };
        let (waldump, data_dir) =
            (programs::path(&self.bin_dir, "pg_waldump"), &self.settings.postgres.data_dir);
        let search = Search { tool: &self.tool, waldump: &waldump, data_dir, scratch: &copy.dir };
        lineage.plan(&Target::Lsn(search.find(&lineage, name, self.progress).await?))
    }

    /// Fills `copy`, and returns when its server has been promoted at the target.
    async fn recover(&self, copy: &Copy, target: &Target, mark: Option<Mark>) -> anyhow::Result<Recovered> {
        let stanza = self.stanza(mark).await?;
        let archive = self.tool.archive(&stanza).await?;
        let choose = async |stanza: &Stanza| self.plan(copy, (stanza, &archive), target, mark).await;
        if copy.is_for_verification() {
            // It must report an unreadable backup, and not skip it.
            self.tool.load_manifest(&choose(&stanza).await?.backup.label).await?;
        }
        let Readable { plan, tablespaces } =
            self.tool.plan_with_readable(&stanza, choose, self.progress).await?;
        let used = archive.histories.keys().copied().fold(self.used, u32::max);
        let is_leader = self.contents.leader_name() == Some(self.settings.name.as_str());
        let space = copy.space(self.settings, is_leader, plan.backup.bytes)?;
        space.check(plan.backup.bytes)?;
        let work = async {
            let mut restore = self.tool.command(&[
                "restore",
                "--archive-mode=off",
                "--no-link-all",
                "--set",
                &plan.backup.label,
            ]);
            restore.arg(format!("--pg1-path={}", copy.data().display()));
            restore.args(manifest::map_options(&tablespaces, &copy.dir.join("tablespaces"))?);
            // pgBackRest 2.56 and later allow one restore for each stanza and lock directory.
            restore.arg(format!("--lock-path={}", copy.dir.join("locks").display()));
            restore.arg(format!("--target-timeline={}", plan.parameters["recovery_target_timeline"]));
            let copying = format!("restoring backup {} ({})", plan.backup.label, Bytes(plan.backup.bytes));
            self.tool.transfer(restore, &copying, self.progress).await?;
            let mut recovery: BTreeMap<String, String> =
                plan.parameters.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
            let command = strict_restore_command(&self.tool.config, &self.tool.backup.stanza, &copy.data());
            let (timeline, command) = origin::skip_timelines(copy, &plan, used, &command)?;
            recovery.insert("restore_command".to_owned(), command);
            let check = EndCheck::prepare(&mut recovery, &copy.data(), archive.segment_size)?;
            let check = check.context("the plan names no last segment")?;
            copy.configure(self.settings, &recovery)?;
            anyhow::Ok((self.replay(copy, target, &plan, &check).await?, timeline))
        };
        let (server, timeline) = tokio::select! {
            server = work => server?,
            error = exhaustion(&space) => return Err(error),
        };
        self.disable_subscriptions(copy).await?;
        if let Err(error) = self.roll_back_prepared(copy).await {
            (self.progress)(&format!("warning: the copy may have prepared transactions: {error:#}"));
        }
        Ok(Recovered { plan, tablespaces, server, system: stanza.system, timeline })
    }

    /// A client program for the server of `copy`, on which the user's settings for roles and databases have no effect.
    fn client(&self, program: &str, copy: &Copy) -> tokio::process::Command {
        let mut command = process::command(programs::path(&self.bin_dir, program), Some(Signal::TERM));
        command.env("PGHOST", copy.socket_dir()).env("PGPORT", copy::PORT.to_string());
        command.env("PGUSER", &self.settings.postgres.superuser.username);
        command.env("PGOPTIONS", superuser_options(Version::of_data(&copy.data()).ok()));
        command
    }

    async fn disable_subscriptions(&self, copy: &Copy) -> anyhow::Result<()> {
        let postgres = &self.settings.postgres;
        let server = primacy_postgres::Settings {
            data_dir: copy.data(),
            run_dir: copy.socket_dir(),
            port: copy::PORT,
            superuser: User { name: postgres.superuser.username.clone(), ..User::default() },
            ..Default::default()
        };
        for warning in
            server.disable_subscriptions(&postgres.database, Instant::now() + SUBSCRIPTIONS_TIMEOUT).await?
        {
            (self.progress)(&format!("warning: in the copy, {warning}"));
        }
        Ok(())
    }

    /// Rolls back the prepared transactions, whose locks would block a dump.
    async fn roll_back_prepared(&self, copy: &Copy) -> anyhow::Result<()> {
        let run = async |database: &str, statement: &str| {
            let (mut psql, mut output) = (self.client("psql", copy), String::new());
            psql.env("PGDATABASE", database).env("PGCLIENTENCODING", "UTF8").args(["-XAtqc", statement]);
            process::run(&mut psql, |line| output += line).await?.map(|()| output).map_err(anyhow::Error::msg)
        };
        let list = "SELECT coalesce(json_agg(ARRAY[database::text, format('ROLLBACK PREPARED %L', gid)]), '[]') FROM pg_prepared_xacts";
        let work: Vec<[String; 2]> =
            serde_json::from_str(&run(&self.settings.postgres.database, list).await?)?;
        for [database, statement] in work {
            (self.progress)(&format!("running {statement} in the copy"));
            run(&database, &statement).await?;
        }
        Ok(())
    }

    /// Runs the server until it has been promoted at the target.
    async fn replay(
        &self,
        copy: &Copy,
        target: &Target,
        plan: &Plan,
        check: &EndCheck,
    ) -> anyhow::Result<tokio::process::Child> {
        let mut server = copy.start(&programs::path(&self.bin_dir, "postgres"), &[])?;
        while !copy.is_ready_as(server.id()) {
            let has_exited = server.try_wait()?.is_some();
            let log = log_tail(&copy.log_path());
            if has_exited {
                if let Some((_, location)) =
                    after(&log, "Tablespace/CREATE: ").and_then(|record| record.split_once(' '))
                {
                    copy.clean_location(self.settings, Path::new(location.trim_matches('"')));
                }
                bail!("cannot reach {target}: {}", self.explain(&log, plan, check));
            }
            if let Some((file, _)) = after(&log, "restored log file \"").and_then(|rest| rest.split_once('"'))
            {
                (self.progress)(&format!("replaying WAL: {file}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        check.verify(&log_tail(&copy.log_path())).with_context(|| format!("cannot reach {target}"))?;
        Ok(server)
    }

    fn explain(&self, log: &str, plan: &Plan, check: &EndCheck) -> String {
        let last_commit = after(log, "last completed transaction was at log time ");
        let last_commit = last_commit
            .map(|time| format!(". The last commit that was replayed is of {time}"))
            .unwrap_or_default();
        if let Some(record) = after(log, "WAL redo at ").filter(|record| record.contains("Tablespace/CREATE"))
        {
            return format!(
                "a tablespace was created after backup {}, and replaying that would write into its live location. Choose a target \
                 before LSN {}, or after the next backup; `primacy init --from-backup` on another host can restore any time",
                plan.backup.label,
                record.split(' ').next().unwrap_or_default()
            );
        }
        let obstacle = check.obstacle(log);
        if log.contains("recovery ended before configured recovery target was reached") {
            return obstacle.unwrap_or_else(|| plan.range.describe_end() + &last_commit);
        }
        let cause = match log.rfind("ERROR: [") {
            Some(at) => format!("{:#}", self.tool.explain(&log[at..])),
            None => {
                let is_severe = |line: &&str| {
                    ["FATAL:", "PANIC:", "DETAIL:", "CONTEXT:"].iter().any(|it| line.contains(it))
                };
                format!(
                    "PostgreSQL has stopped: {}",
                    log.lines().filter(is_severe).collect::<Vec<_>>().join("\n")
                )
            }
        };
        match obstacle {
            Some(obstacle) => format!("{obstacle}. The cause: {cause}"),
            None => cause,
        }
    }
}

/// Returns when the copy has used up its space. Replay can write much more than the backup has.
async fn exhaustion(space: &Space) -> anyhow::Error {
    loop {
        if let Err(error) = space.check(0) {
            return error;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn log_tail(path: &Path) -> String {
    let mut bytes = Vec::new();
    let _ = std::fs::File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL)))?;
        file.read_to_end(&mut bytes)
    });
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The rest of the last line that contains `label`.
fn after<'a>(log: &'a str, label: &str) -> Option<&'a str> {
    log.rsplit_once(label)?.1.lines().next()
}
