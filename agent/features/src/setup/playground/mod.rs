//! A disposable cluster of three members on the loopback interface, created as `init` and `join` create a real one.

mod processes;

use self::processes::Agents;
use super::init::{self, NewCluster};
use super::join::{self, Application};
use super::sizing::Sizing;
use super::{Installed, Options, document, programs, service};
use crate::credentials::pki::Token;
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use primacy_member::host::account::Account;
use primacy_member::http;
use primacy_os::text_files;
use serde_json::json;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const NAMES: [&str; 3] = ["db1", "db2", "db3"];

const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How long an agent stays down after it has exited. It exceeds the lease, so that killing the primary's agent causes a
/// failover.
pub const RESTART_DELAY: Duration = Duration::from_secs(15);

/// The running members. Dropping this value ends their processes and deletes their files.
pub struct Playground {
    /// The directory with all files.
    pub dir: PathBuf,
    /// The members that have been started.
    pub members: Vec<Installed>,
    account: Account,
    agents: Agents,
}

impl Playground {
    /// Creates the directory. Root runs the members as `postgres`, or as `nobody` if there is no such user.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub fn new() -> anyhow::Result<Playground> {
        let account = Account::service().or_else(|_| Account::named("nobody"))?;
        if account.is_other() {
            note!("PostgreSQL does not run as root, so the members run as user {}", account.uid);
        }
        let agents = Agents::new(account.clone())?;
        let dir = account.run(|| {
            let dir = tempfile::Builder::new().prefix("primacy-playground-").tempdir();
            Ok(dir.context("could not create a temporary directory; set TMPDIR")?.keep())
        })?;
        Ok(Playground { dir, members: Vec::new(), account, agents })
    }

    /// Starts the members one by one, on free ports from `first_port` on. Only the programs of `options` are used.
    ///
    /// # Errors
    /// If a member does not start. The message ends with its log.
    pub async fn start(&mut self, options: &Options, first_port: u16) -> anyhow::Result<()> {
        let (bin_dir, _) = programs::postgres(&self.account, options.bin_dir.as_deref(), None)?;
        let mut ports =
            (first_port..=u16::MAX).filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
        for name in NAMES {
            let dir = self.dir.join(name);
            let options = Options {
                name: Some(name.to_owned()),
                address: Some(Ipv4Addr::LOCALHOST.to_string()),
                port: ports.next(),
                rest_port: ports.next(),
                etcd_port: ports.next(),
                etcd_peer_port: Some(ports.next().context("there are not enough free ports; lower --port")?),
                config: Some(dir.join("primacy.yml")),
                dir: Some(dir),
                bin_dir: Some(bin_dir.clone()),
                ..options.clone()
            };
            let member = self.prepare(&options).await?;
            self.agents.start(&member.config, &self.dir)?;
            let is_running = || {
                ensure!(self.agents.exited().is_empty(), "an agent has exited");
                Ok(())
            };
            let role = service::wait_until_ready(&member.settings, START_TIMEOUT, is_running).await;
            let role = role.map_err(|error| {
                anyhow::anyhow!("{error:#}. The end of {name}'s log:\n{}", self.log(name))
            })?;
            note!("{name} is {role}");
            self.members.push(member);
        }
        Ok(())
    }

    async fn prepare(&self, options: &Options) -> anyhow::Result<Installed> {
        if let Some(first) = self.members.first() {
            let token = Token::issue(&first.authority()?, 0, Timestamp::now(), START_TIMEOUT)?;
            let members = vec![first.settings.rest.endpoint()];
            return join::prepare(
                &self.account,
                options,
                &Application {
                    members,
                    token,
                    witness: false,
                    replace: false,
                    sizing: Sizing::Off,
                    site: None,
                },
            )
            .await;
        }
        // The last two settings keep all of PostgreSQL's files in the playground's directory.
        let parameters = json!({"shared_buffers": "32MB", "dynamic_shared_memory_type": "mmap", "unix_socket_directories": ""});
        let shared =
            document::section(json!({"bootstrap": {"dcs": {"postgresql": {"parameters": parameters}}}}));
        init::prepare(
            &self.account,
            options,
            NewCluster {
                scope: "playground".to_owned(),
                locale: "C".to_owned(),
                shared,
                sizing: Sizing::Off,
                backups: None,
            },
        )
        .await
    }

    /// Points the link `primary` to that member's directory, so that the suggested commands stay valid.
    fn link_primary(&self, name: &str) -> anyhow::Result<()> {
        let staged = self.dir.join("primary.new");
        let link = self.dir.join("primary");
        self.account.run(|| Ok(symlink(name, &staged).and_then(|()| std::fs::rename(&staged, link))?))
    }

    fn log(&self, name: &str) -> String {
        let log = self
            .account
            .run(|| text_files::read(&self.dir.join(name).join(processes::LOG)))
            .unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// Restarts the agents that exit, and reports each new primary. Ends only with an error.
    ///
    /// # Errors
    /// If an agent cannot be started.
    pub async fn supervise(&mut self) -> anyhow::Result<()> {
        let mut primary = String::new();
        let mut restarts = Vec::new();
        loop {
            for config in self.agents.exited() {
                note!(
                    "the agent of {} has exited; it restarts in {} s",
                    name_of(&config),
                    RESTART_DELAY.as_secs()
                );
                restarts.push((Instant::now() + RESTART_DELAY, config));
            }
            for (_, config) in restarts.extract_if(.., |(at, _)| *at <= Instant::now()) {
                note!("restarting the agent of {}", name_of(&config));
                self.agents.start(&config, &self.dir)?;
            }
            for Installed { settings, .. } in &self.members {
                let status = http::member_status(&settings.rest, &settings.rest.endpoint()).await;
                if status.is_some_and(|status| status.role == "primary") && primary != settings.name.as_str()
                {
                    primary = settings.name.to_string();
                    self.link_primary(&primary)?;
                    note!("{primary} is the primary");
                }
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

fn name_of(config: &Path) -> String {
    config.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy().into_owned()
}

impl Drop for Playground {
    fn drop(&mut self) {
        note!("stopping the members, and deleting {}", self.dir.display());
        self.agents.stop_all();
        let removed = self.account.run(|| {
            NAMES.iter().for_each(|name| processes::remove_shared_memory(&self.dir.join(name).join("data")));
            Ok(std::fs::remove_dir_all(&self.dir)?)
        });
        if let Err(error) = removed {
            note!("primacy: could not delete {}: {error}", self.dir.display());
        }
    }
}
