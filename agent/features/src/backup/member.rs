//! The agent's side of `POST /backup`.

use super::catalog::Stanza;
use super::pgbackrest::{BRIEF, PgBackRest};
use super::protocol::{Listed, Listing, Mark, Proposal, Request, Step, TIME_LIMIT};
use super::restore_plan::Lineage;
use super::secrets::Secrets;
use super::target::Target;
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_member::settings::backup::{Backup, ConfiguredSecrets, config_path};
use primacy_member::settings::{Settings, Source};
use primacy_member::status::StatusHandle;
use primacy_os::runtime;
use primacy_os::text_files;
use primacy_postgres::{Instant, Postgres};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The time limit for a query.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

pub const NOT_SET_UP: &str = "this cluster has no managed backups; see `primacy backup setup --help`";

const NO_ANSWER: &str = "the repository does not answer";

/// The parts of the agent that a request needs.
pub struct Member {
    pub settings: Arc<Settings>,
    pub source: Source,
    pub status: StatusHandle,
    pub postgres: Postgres,
    /// The runtime to which the agent's SQL sessions belong.
    pub sessions: Handle,
}

/// The member's configuration as it is written. This blocks.
fn read_file(source: &Source) -> anyhow::Result<(Settings, Value)> {
    source.read(None).map_err(|_| anyhow!("its configuration is invalid; run `primacy validate` there"))
}

/// Writes pgBackRest's configuration for the settings in effect, if they have backups. This blocks.
pub(super) fn configure(settings: &Settings, source: &Source) -> anyhow::Result<()> {
    let Some(backup) = &settings.backup else { return Ok(()) };
    let (written, _) = read_file(source)?;
    let secrets = Secrets::load(settings, &written.backup_secrets, backup)?;
    PgBackRest::configure(&config_path(&settings.postgres), backup.clone(), &secrets, Some(settings))
        .map(drop)
}

/// Fails if `stanza` has another database than this member.
pub(super) fn check_system(status: &StatusHandle, backup: &Backup, stanza: &Stanza) -> anyhow::Result<()> {
    let own = status.node().and_then(|node| Some(node.instance().data()?.system.to_string()));
    ensure!(
        own.is_none_or(|own| own == stanza.system.to_string()),
        "{} belongs to another cluster (PostgreSQL {}, system identifier {}), and is left unchanged; run \
         `primacy backup setup` with another --repository or --stanza",
        backup.location(),
        stanza.version,
        stanza.system
    );
    Ok(())
}

/// Reads the repository with this member's configuration of pgBackRest. `timeline` is the cluster's, if that
/// is known.
///
/// # Errors
/// If backups are not set up, or the repository cannot be read in time.
pub async fn list(settings: &Settings, timeline: Option<u32>) -> anyhow::Result<Listing> {
    let tool = PgBackRest::of_member(settings, settings.backup.clone().context(NOT_SET_UP)?);
    let listing = tokio::time::timeout(TIME_LIMIT, read_listing(tool, timeline)).await;
    listing.context(NO_ANSWER)?
}

async fn read_listing(tool: PgBackRest, timeline: Option<u32>) -> anyhow::Result<Listing> {
    let stanza = tool.stanza().await?.with_context(|| format!("it finds no {}", tool.backup.location()))?;
    let archive = tool.archive(&stanza).await?;
    let backups = stanza.backups.iter().map(|backup| Listed {
        label: backup.label.clone(),
        kind: backup.kind.clone(),
        began: backup.began,
        ended: backup.ended,
        timeline: backup.timeline,
        bytes: backup.bytes,
        stored_bytes: backup.stored_bytes,
        has_page_errors: backup.has_page_errors,
    });
    let recoverable = Lineage::choose(&archive, &stanza.backups, timeline, &Target::Latest).ranges();
    Ok(Listing {
        repository: tool.backup.repository,
        stanza: tool.backup.stanza,
        backups: backups.collect(),
        recoverable,
    })
}

impl Member {
    /// Carries out a request, and returns the response. This blocks.
    pub fn serve(&self, request: Request) -> anyhow::Result<Value> {
        let work = async {
            match request {
                Request::Setup(step, proposal) => self.set_up(step, proposal).await.map(|()| Value::Null),
                Request::Mark(name) => Ok(json!(self.mark(name).await?)),
                Request::List => {
                    let timeline = Some(self.status.view().epoch().0).filter(|epoch| *epoch > 0);
                    Ok(json!(list(&self.settings, timeline).await?))
                }
            }
        };
        let limited = async { tokio::time::timeout(TIME_LIMIT, work).await };
        runtime::block_on(limited)?.context(NO_ANSWER)?
    }

    async fn mark(&self, name: String) -> anyhow::Result<Mark> {
        let postgres = self.postgres.clone();
        let time = jiff::Timestamp::now();
        let mark = async move { postgres.mark_wal(&name, Instant::now() + QUERY_TIMEOUT).await };
        let (point, end) = self.sessions.spawn(mark).await??;
        Ok(Mark { point, end, time })
    }

    async fn set_up(&self, step: Step, proposal: Proposal) -> anyhow::Result<()> {
        let settings = &*self.settings;
        let (written, document) = read_file(&self.source)?;
        let parsed =
            Backup::parse(&proposal.section, &settings.scope).map_err(|lines| anyhow!(lines.join("; ")))?;
        let backup = parsed.context("the request names no repository")?;
        let secrets = self.secrets_for(&backup, &proposal, &written.backup_secrets)?;
        let scratch =
            tempfile::Builder::new().prefix("backup-setup").tempdir_in(settings.postgres.run_dir())?;
        let config = scratch.path().join("pgbackrest.conf");
        let tool = PgBackRest::configure(&config, backup.clone(), &secrets, Some(settings))?;
        let probe = backup.directory().map(|dir| dir.join(format!("primacy-probe-{}", backup.stanza)));
        match step {
            Step::Lead | Step::Follow => {
                self.check_proposal(&tool, &proposal, &document).await?;
                if let Some(path) = probe {
                    check_directory(&path, &proposal.probe, step == Step::Lead)?;
                }
            }
            Step::Create => {
                if let Some(path) = probe {
                    text_files::if_exists(std::fs::remove_file(path))?;
                }
                tool.output(tool.command(&["stanza-create", BRIEF])).await?;
            }
            Step::Accept => {
                let stanza = tool.stanza().await?;
                let stanza = stanza.context("it does not find the stanza that the primary has created")?;
                check_system(&self.status, &backup, &stanza)?;
                secrets.save(settings, &backup)?;
                configure(settings, &self.source)?;
            }
        }
        Ok(())
    }

    /// The proposed secrets, or else the saved ones for `backup`, or else those in use.
    fn secrets_for(
        &self,
        backup: &Backup,
        proposal: &Proposal,
        configured: &ConfiguredSecrets,
    ) -> anyhow::Result<Secrets> {
        let settings = &*self.settings;
        ensure!(
            proposal.secrets.is_empty() || settings.pki.is_some(),
            "it has no primacy.tls.dir in which to keep secrets; put them into primacy.backup_secrets in \
             each member's file, and repeat the command without the files"
        );
        let saved = Secrets::load(settings, configured, backup)?;
        let in_use = Secrets::load(settings, configured, settings.backup.as_ref().unwrap_or(backup))?;
        Ok(proposal.secrets.clone().or(saved).or(in_use))
    }

    /// Checks that this member can use the repository of `tool`, and that no other cluster does.
    async fn check_proposal(
        &self,
        tool: &PgBackRest,
        proposal: &Proposal,
        document: &Value,
    ) -> anyhow::Result<()> {
        let backup = &tool.backup;
        let is_new =
            self.settings.backup.as_ref().is_none_or(|current| current.location() != backup.location());
        ensure!(
            !is_new || document["bootstrap"]["from_backup"]["stanza"] != backup.stanza,
            "this cluster was restored from stanza {}, to which the original cluster may still write; pass \
             another --stanza",
            backup.stanza
        );
        self.check_archiving().await?;
        let (_, version) = primacy_instance::preflight::check_version(&self.settings).await?;
        tool.check_version(Some(version)).await?;
        if let Some(stanza) = tool.stanza().await? {
            check_system(&self.status, backup, &stanza)?;
            if is_new {
                self.check_unused(backup, &stanza, proposal)?;
            }
        }
        tool.check_options().await
    }

    /// Fails if another cluster with the same system identifier may write to `stanza`, which this one does
    /// not use at present.
    fn check_unused(&self, backup: &Backup, stanza: &Stanza, proposal: &Proposal) -> anyhow::Result<()> {
        let location = backup.location();
        ensure!(
            !proposal.is_new_stanza || stanza.backups.is_empty(),
            "{location} has backups, which may be another cluster's; choose a new stanza{}. If they are this \
             cluster's own, run `primacy backup setup` with options instead of --from-config",
            primacy_member::host::machine::or_value("backup.stanza")
        );
        let sign = stanza.sign_of_other_cluster(self.status.view().epoch().0);
        match sign.filter(|_| proposal.refuses_other_writer) {
            Some(sign) => bail!(
                "another cluster of the same database may write to {location}: {sign}. A drill site or a \
                 clone needs another --stanza. If those backups are this cluster's, or their cluster is gone \
                 for good, add --take-over"
            ),
            None => Ok(()),
        }
    }

    /// Fails if the user has an archive of their own, which the agent's command would replace or be
    /// overridden by.
    async fn check_archiving(&self) -> anyhow::Result<()> {
        let postgres = self.postgres.clone();
        let read = async move { postgres.archive(Vec::new(), Instant::now() + QUERY_TIMEOUT).await };
        let archive = self.sessions.spawn(read).await?.context("its data directory is not ready")?;
        let name = match archive.command() {
            _ if archive.uses_library() => "archive_library",
            command if command.is_empty() || is_managed(command) => return Ok(()),
            _ => "archive_command",
        };
        bail!(
            "it has its own {name}, which is left unchanged. To replace it with managed backups, remove it \
             and restore_command where they are set: with `primacy edit-config`, in the member's file, in \
             postgresql.base.conf or with ALTER SYSTEM RESET"
        )
    }
}

/// Whether the agent has generated this `archive_command`.
pub(super) fn is_managed(command: &str) -> bool {
    command.starts_with("pgbackrest --config=")
        && command.contains(primacy_member::settings::backup::CONFIG_FILE)
}

/// Checks that this member can write beside `probe`, and writes or reads that file.
fn check_directory(probe: &Path, text: &str, is_first: bool) -> anyhow::Result<()> {
    let dir = probe.parent().unwrap_or(probe);
    ensure!(
        dir.is_dir(),
        "{} is not a directory that its agent can reach; mount the shared file system there",
        dir.display()
    );
    let write = || {
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        std::io::Write::write_all(&mut file, &vec![1; 1 << 20]).and_then(|()| file.as_file().sync_all())
    };
    write().map_err(|error| {
        let user = rustix::process::geteuid().as_raw();
        anyhow!(
            "cannot write to {}: {error}; it needs free space, and must belong to user {user}",
            dir.display()
        )
    })?;
    if is_first {
        return text_files::replace(probe, text, text_files::PRIVATE);
    }
    ensure!(
        text_files::read(probe).is_ok_and(|found| found == text),
        "{} is not shared: this member cannot read the file that the primary has written there. Mount the \
         same file system on all members, with the same user ID for the agents, or use S3",
        dir.display()
    );
    Ok(())
}
