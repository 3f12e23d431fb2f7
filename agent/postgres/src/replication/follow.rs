//! Pointing a standby at its upstream server.

use crate::datadir::timelines::TimelineHistory;
use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::Position;
use crate::names::SPOOL_PENDING;
use crate::process::Postmaster;
use crate::process::children::{Child, Kind, Process};
use crate::process::postmaster::wait;
use crate::process::restore_command::interruptible;
use crate::server::config::sources::{Sources, slot_name};
use crate::server::observe::has_received;
use crate::settings::Upstream;
use crate::util::files;
use crate::util::hostaddr;
use crate::util::quoting::conninfo;
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::Instant;

/// How long a standby in synchronous mode tries to stream before it assumes that its slot is missing.
const STREAMING_WAIT: Duration = Duration::from_millis(150);

/// Where a standby gets its WAL. The default is the archive alone, through the member's `restore_command`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalSources {
    /// The server to stream from, if any.
    pub upstream: Option<Upstream>,
    /// The slot on that server.
    pub slot: SlotChoice,
    /// The command that fetches WAL from an archive.
    pub restore: RestoreChoice,
    /// Keywords of libpq that override those for `upstream`, such as a list of hosts.
    pub connection: Vec<(&'static str, String)>,
    /// New segments are not filled with zeros first. That saves writing and syncing a whole segment before the first WAL of a new
    /// timeline can be confirmed, but makes each later flush to that segment slower.
    pub sparse_segments: bool,
    /// The upstream uses [`Postgres::watch_standbys`], and the caller [`Postgres::retry_unanswered_connection`], so the connection
    /// needs no short timeouts.
    pub is_watched: bool,
}

/// The replication slot that a standby streams through.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SlotChoice {
    /// The slot named after this member. It is created if it is missing.
    #[default]
    Own,
    /// An existing slot.
    Named(String),
    /// No slot.
    None,
}

/// Makes recovery use an empty history file in `pg_wal`, which stands for a skipped timeline, without asking the archive.
const SKIP_PLACEHOLDERS: &str =
    "case %f in *.history) [ -s pg_wal/%f ] || [ ! -e pg_wal/%f ] || exit 1 ;; esac";

/// The file in the run directory that holds the position of [`Postgres::limit_restore`].
const RESTORE_LIMIT: &str = "restore-limit";

/// The `restore_command` of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RestoreChoice {
    /// The member's own command, if it has one, restricted to the cluster's timelines.
    #[default]
    Configured,
    /// This command, for any timeline; none if it is empty.
    Unfiltered(String),
}

impl WalSources {
    /// Streaming from `upstream` through this member's slot, and the member's `restore_command`.
    pub fn streaming(upstream: Upstream) -> WalSources {
        WalSources { upstream: Some(upstream), ..WalSources::default() }
    }
}

impl Postgres {
    /// Makes the standby stream from `source`, through a replication slot if possible, and restore the
    /// segments of `history` from the archive. It needs no restart and ends no session. An existing stream
    /// from the same source continues.
    ///
    /// # Errors
    /// If the configuration cannot be written, no server is running, or the unarchived WAL of a former
    /// primary cannot be spooled.
    pub async fn follow(
        &self,
        source: &Upstream,
        history: &TimelineHistory,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.follow_sources(&WalSources::streaming(source.clone()), history, deadline).await
    }

    /// Like [`Postgres::follow`], for any combination of streaming and archive restore.
    ///
    /// # Errors
    /// As [`Postgres::follow`].
    pub async fn follow_sources(
        &self,
        sources: &WalSources,
        history: &TimelineHistory,
        deadline: Instant,
    ) -> Result<(), Error> {
        let marker = self.setup().data_dir.join(SPOOL_PENDING);
        if files::exists(&marker)? {
            // Spool a former primary's unarchived WAL now, because a standby silently recycles it once new
            // WAL arrives. This is not done at server start, because until now the node could have become the
            // primary again and archived that WAL itself.
            self.spool_unarchived(deadline).await?;
            files::remove(&marker)?;
        }
        let restore = match &sources.restore {
            RestoreChoice::Configured => {
                let limit = self.setup().run_dir.join(RESTORE_LIMIT);
                self.setup().restore(history, Some(&limit), deadline).await?
            }
            RestoreChoice::Unfiltered(command) if command.is_empty() => String::new(),
            RestoreChoice::Unfiltered(command) => format!("{SKIP_PLACEHOLDERS}; {}", interruptible(command)),
        };
        let settings = self.setup();
        files::off_thread(move || settings.write_passfile().map(drop)).await?;
        self.setup().clean_auto_conf().await?;
        // Synchronous mode requires a slot, which admits only one connection. Otherwise the source could
        // count both a dead connection of this standby and the new one. The slot is created only if streaming
        // does not start, because the new primary has usually created it already and its commits are waiting.
        let source = sources.upstream.as_ref();
        let needed = self.setup().synchronous;
        let slot = match (source, &sources.slot) {
            (Some(source), SlotChoice::Own) if needed || self.slots.try_create_on(source, deadline).await => {
                slot_name(&self.setup().name)
            }
            (Some(_), SlotChoice::Named(name)) => name.clone(),
            (_, _) => String::new(),
        };
        if let Some(source) = source {
            hostaddr::locate(&source.host, source.port).await;
        }
        let desired = self.desired_config();
        let reply_interval = sources.is_watched.then(|| self.setup().reply_interval(&desired)).flatten();
        let mut walsender_options = self.setup().walsender_options(&desired, reply_interval.is_some());
        if !sources.connection.is_empty() {
            walsender_options += &format!(" {}", conninfo(&hostaddr::added(sources.connection.clone())));
        }
        let sparse_segments = sources.sparse_segments;
        let open =
            Sources::Open { source, slot, restore, walsender_options, sparse_segments, reply_interval };
        let outdated = if self.setup().has_connection(&open)? {
            Vec::new()
        } else {
            self.postmaster.children().unwrap_or_default()
        };
        let replaced = |kind| outdated.iter().find(|child| child.kind == kind).map(|child| child.process);
        self.setup().write_sources(&open).await?;
        self.postmaster.reload()?;
        // This worker ignores the reload while it waits for a lost host.
        replaced(Kind::SlotSync).into_iter().for_each(|worker| worker.signal(Signal::TERM));
        if let Some(source) = source.filter(|_| needed && sources.slot == SlotChoice::Own)
            && !self.postmaster.starts_streaming(replaced(Kind::WalReceiver), deadline).await
        {
            self.slots.try_create_on(source, deadline).await;
        }
        if let Err(error) = self.slots.drop_leftovers(self.sql.brief_deadline(deadline)).await {
            tracing::warn!(%error, "could not drop this standby's leftover replication slots; they still retain WAL");
        }
        Ok(())
    }

    /// Lets a standby restore only segments that are complete at `end`, the end of the primary's WAL. A later one in the archive is
    /// another server's. `None` lifts the limit.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub async fn limit_restore(&self, end: Option<Position>) -> Result<(), Error> {
        let path = self.setup().run_dir.join(RESTORE_LIMIT);
        let Some(end) = end else { return files::remove(&path) };
        files::write(path, format!("{:08X}{:016X}", end.timeline, end.lsn).into_bytes()).await
    }

    /// Terminates a WAL receiver that has received nothing, so that the next one begins with the first host. A WAL receiver waits
    /// indefinitely for a server that accepts its connection and does not answer.
    pub fn retry_streaming(&self) {
        if let Some(receiver) = self.postmaster.wal_receiver().filter(|receiver| !has_received(receiver)) {
            receiver.process.signal(Signal::TERM);
        }
    }
}

impl Postmaster {
    pub(super) fn wal_receiver(&self) -> Option<Child> {
        self.children_of_kind(Kind::WalReceiver).next()
    }

    /// Whether a WAL receiver other than the `replaced` one receives WAL within [`STREAMING_WAIT`].
    async fn starts_streaming(&self, replaced: Option<Process>, deadline: Instant) -> bool {
        let deadline = deadline.min(Instant::now() + STREAMING_WAIT);
        let is_streaming = |child: Child| Some(child.process) != replaced && has_received(&child);
        while !self.wal_receiver().is_some_and(is_streaming) {
            if wait(deadline, "start streaming").await.is_err() {
                return false;
            }
        }
        true
    }
}
