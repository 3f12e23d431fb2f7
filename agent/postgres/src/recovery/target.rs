//! Recovers a restored backup to its recovery target, as the first data directory of a new cluster.
//!
//! The member does not hold the lease yet, so the server runs in isolation: it serves no client, archives nothing and
//! starts no background worker. It is shut down as soon as it has begun its new timeline.

use crate::datadir::backup::{RECOVERY_SIGNAL, remove_inherited};
use crate::datadir::control::ControlData;
use crate::datadir::orphans::{RESTORE_VARIABLE, kill_creators, kill_restore_programs};
use crate::datadir::timelines::write_ancestors;
use crate::error::Error;
use crate::handle::Postgres;
use crate::names::{BASE_CONF, IDENTITY, REJECT_ALL_HBA, SOURCES_CONF, STANDBY_SIGNAL, SUSPENDED_SIGNAL};
use crate::process::log::CURRENT_LOGFILES;
use crate::recovery::end_check::EndCheck;
use crate::recovery::target_check;
use crate::server::config::sources::Sources;
use crate::settings::Settings;
use crate::util::child_process::Program;
use crate::util::files;
use crate::util::parser::assignment;
use crate::util::quoting::quoted;
use crate::version::Feature;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TARGET_TIMELINE: &str = "recovery_target_timeline";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number in the name of the server's socket. It differs from the instance's, so the agent's other sessions do not find the server.
const PORT: u16 = 2;

/// The parameters that isolate the server. With `hot_standby` off, its status is `ready` only after recovery has ended.
/// Its log is parsed.
const ISOLATION: [&str; 11] = [
    "listen_addresses=",
    "unix_socket_permissions=0700",
    "ssl=off",
    "hot_standby=off",
    "archive_command=",
    "autovacuum=off",
    "max_worker_processes=0",
    "logging_collector=off",
    "log_destination=stderr",
    "log_min_messages=warning",
    "lc_messages=C",
];

/// Parameters that name files of the server from which the backup was taken.
const SOURCE_PATHS: [&str; 5] =
    ["data_directory", "hba_file", "ident_file", "hosts_file", "external_pid_file"];

fn is_recovery_parameter(name: &str) -> bool {
    name.starts_with("recovery_target")
        || ["restore_command", "recovery_end_command", EndCheck::PARAMETER].contains(&name)
}

impl Postgres {
    /// Replaces the configuration in a restored backup by this member's. Returns the recovery parameters that the restore
    /// command has set, which are none unless it has also asked for recovery with a signal file.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub async fn configure_restored(&self) -> Result<BTreeMap<String, String>, Error> {
        let dir = &self.setup().data_dir;
        let wants_recovery = [RECOVERY_SIGNAL, STANDBY_SIGNAL].iter().any(|name| dir.join(name).exists());
        let mut found = BTreeMap::new();
        for name in [BASE_CONF, "postgresql.conf", "postgresql.auto.conf"] {
            let is_inherited = name != "postgresql.auto.conf";
            let text = files::read_bytes(&dir.join(name))?;
            let mut kept = Vec::new();
            for line in text.split_inclusive(|byte| *byte == b'\n') {
                match assignment(String::from_utf8_lossy(line).trim_end()) {
                    // Every member has this line, so it chooses no timeline. The result must still ask for a recovery.
                    Some((name, value)) if is_inherited && name == TARGET_TIMELINE && value == "latest" => {
                        found.remove(&name);
                        found.insert("recovery_target_action".to_owned(), "promote".to_owned());
                    }
                    Some((name, value)) if is_recovery_parameter(&name) => drop(found.insert(name, value)),
                    Some((name, _)) if SOURCE_PATHS.contains(&name.as_str()) => {}
                    _ => kept.extend_from_slice(line),
                }
            }
            if kept != text {
                files::write(dir.join(name), kept).await?;
            }
        }
        remove_inherited(dir)?;
        for name in [IDENTITY, STANDBY_SIGNAL, SUSPENDED_SIGNAL, CURRENT_LOGFILES] {
            files::remove(&dir.join(name))?;
        }
        self.setup().write_bootstrap_hba(dir)?;
        self.setup().remove_placeholders()?;
        self.write_config().await?;
        found.retain(|_, value| wants_recovery && !value.is_empty());
        Ok(found)
    }

    /// Recovers a [configured](Postgres::configure_restored) backup with these recovery parameters, and leaves it shut down
    /// on a new timeline. Without a `restore_command`, only the WAL in the backup is replayed, and the new timeline is
    /// above `used`. The server runs with `environment`, and may make no progress for `stall`. With [`EndCheck::PARAMETER`], as in
    /// the recovery of a managed backup, the replay must reach that segment's end or the target, and subscriptions are disabled.
    ///
    /// # Errors
    /// If recovery fails or stalls, the backup is newer than the recovery target, or the WAL ends before that.
    pub async fn recover_to_target(
        &self,
        mut parameters: BTreeMap<String, String>,
        used: u32,
        environment: &[(String, String)],
        stall: Duration,
        deadline: Instant,
    ) -> Result<(), Error> {
        let settings = self.setup();
        let dir = &self.setup().data_dir;
        let control = settings.control(deadline).await?;
        let backup = self.describe_backup(&control, deadline).await?;
        backup.check_lsn(&parameters)?;
        if !parameters.contains_key("restore_command") {
            // PostgreSQL takes the number after the highest history file. The empty ones must not become the target.
            let timeline = settings.wal_end(&control, deadline).await?.timeline;
            if parameters
                .get(TARGET_TIMELINE)
                .and_then(|it| it.parse().ok())
                .is_some_and(|it: u32| it != timeline)
            {
                return Err(Error::Unfit(format!(
                    "the backup's WAL ends on timeline {timeline}; to reach {TARGET_TIMELINE}, set restore_command"
                )));
            }
            create_placeholders(&self.setup(), timeline + 1..used + 1).await?;
            parameters.insert("restore_command".into(), "exit 1".into());
            parameters.insert(TARGET_TIMELINE.into(), timeline.to_string());
        }
        parameters.insert("recovery_target_action".into(), "promote".into());
        let end_check = EndCheck::prepare(&mut parameters, dir, control.segment)?;
        // The parameters go into a file, because a `restore_command` may contain secrets.
        let mut text = files::read(&dir.join(SOURCES_CONF))?.unwrap_or_default();
        text.extend(parameters.iter().map(|(name, value)| format!("{name} = {}\n", quoted(value))));
        files::write(dir.join(SOURCES_CONF), text.into_bytes()).await?;
        files::write(dir.join(RECOVERY_SIGNAL), Vec::new()).await?;
        let log_bytes = || self.postmaster.log_path().metadata().map_or(0, |log| log.len());
        let earlier_bytes = log_bytes();
        let result = self.run_isolated(&control, end_check.is_some(), environment, stall, deadline).await;
        kill_creators(dir, deadline).await?;
        kill_restore_programs(dir, deadline).await?;
        result?;
        let control = settings.control(deadline).await?;
        let log = files::tail(
            &self.postmaster.log_path(),
            log_bytes().checked_sub(earlier_bytes).unwrap_or(u64::MAX),
        );
        if !control.clean_primary || files::exists(&dir.join(RECOVERY_SIGNAL))? {
            let messages = self.postmaster.startup_error();
            return Err(match end_check.and_then(|check| check.obstacle(&log)) {
                Some(obstacle) => {
                    Error::Unfit(format!("recovery failed: {obstacle}. PostgreSQL reported: {messages}"))
                }
                None => target_check::failure(&messages),
            });
        }
        if let Some(check) = end_check {
            check.verify(&log)?;
        }
        self.check_target_time(&backup, &parameters, &log, environment, deadline).await?;
        settings.write_sources(&Sources::Closed).await?;
        write_ancestors(&settings.wal_dir())?;
        // A standby on an older timeline requests every intermediate history file.
        create_placeholders(&self.setup(), 2..control.checkpoint.timeline).await
    }

    /// Runs the server until it exits, and asks it to once recovery has ended.
    async fn run_isolated(
        &self,
        control: &ControlData,
        disables_subscriptions: bool,
        environment: &[(String, String)],
        stall: Duration,
        deadline: Instant,
    ) -> Result<(), Error> {
        let settings = self.setup();
        let hba = settings.run_dir.join(REJECT_ALL_HBA);
        // Only the agent's user can reach the socket.
        let method = if disables_subscriptions { "trust" } else { "reject" };
        files::write(hba.clone(), format!("local all all {method}\n").into_bytes()).await?;
        let mut options: Vec<String> = ISOLATION.map(String::from).into();
        options.push(format!("port={PORT}"));
        options.push(format!("hba_file={}", hba.display()));
        options.push(format!("unix_socket_directories={}", settings.socket_list([&settings.run_dir])));
        options.extend(settings.has(Feature::ArchiveLibrary).then(|| "archive_library=".to_owned()));
        let argv: Vec<String> =
            self.setup().argv().iter().map(|it| it.to_string_lossy().into_owned()).collect();
        let server = Program::hook("postgres", &argv)
            .environment(environment)
            .env("PGDATA", &settings.data_dir.to_string_lossy())
            .env(RESTORE_VARIABLE, &settings.data_dir.to_string_lossy())
            .args(settings.raised_limits(&control.limits, deadline).await?)
            .args(options.iter().flat_map(|option| ["-c", option]));
        let log = File::options().create(true).append(true).mode(0o600).open(self.postmaster.log_path());
        let log = log.map_err(Error::io(format!("open {}", self.postmaster.log_path().display())))?;
        let mut tracker = self.track("recover the backup");
        tracker.set_stall_timeout(stall);
        let watch = async {
            let mut is_stopping = false;
            while tracker.check().is_ok() {
                self.postmaster.watch_start(control, &mut tracker);
                self.postmaster.wake_summarizer();
                if is_stopping {
                    self.postmaster.record_activity(&mut tracker);
                } else if self.postmaster.is_ready() {
                    if disables_subscriptions {
                        self.disable_recovered_subscriptions(deadline.min(Instant::now() + stall)).await?;
                    }
                    is_stopping = self.postmaster.signal(Signal::INT)?;
                }
                sleep(POLL_INTERVAL).await;
            }
            Err(Error::Unfit(format!(
                "recovery was stopped after {} s without progress (primacy.restore_stall_timeout); check restore_command",
                stall.as_secs()
            )))
        };
        tokio::select! {
            exited = server.code_logged(log, deadline) => exited.map(drop),
            stalled = watch => stalled,
        }
    }

    async fn disable_recovered_subscriptions(&self, deadline: Instant) -> Result<(), Error> {
        let isolated = Settings { port: PORT, ..Settings::clone(&self.setup()) };
        for warning in isolated.disable_subscriptions(&self.setup().database, deadline).await? {
            tracing::warn!("{warning}");
        }
        Ok(())
    }
}

async fn create_placeholders(settings: &Settings, timelines: std::ops::Range<u32>) -> Result<(), Error> {
    let names = timelines.map(|timeline| format!("{timeline:08X}.history")).collect();
    files::create_empty(settings.wal_dir(), names).await
}
