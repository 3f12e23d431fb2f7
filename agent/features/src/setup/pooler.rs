//! The parts of `primacy setup-proxy` for a pooler: its key, its service settings, and the checks that it works.

use super::client::Session;
use super::connection_string::Target;
use super::service::{log_end, run};
use crate::credentials::pki::{Pin, Token};
use crate::pooler::control::{Program, Version};
use crate::pooler::keys::{self, KeyGrant, KeyRequest};
use crate::pooler::protocol::{PATH, PoolerAnswer};
use anyhow::{Context as _, anyhow, bail, ensure};
use hyper::Method;
use primacy_member::host::account::create_all;
use primacy_member::settings::{Address, ProxyPorts};
use primacy_os::text_files::{self, PUBLIC};
use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// The group through which the service reads the key. Its user is dynamic, and so cannot own a file in /etc.
const GROUP: &str = "primacy-pooler";

/// How long a proxy may take to start PgBouncer, or to use a new key.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const NEW_TOKEN: &str = "`sudo primacy token --pooler` on a member prints a new one";

/// A PgBouncer that is usable for a pooler.
pub struct PoolerProgram(pub(super) Program);

impl PoolerProgram {
    /// Checks the `given` executable, or else the one that is installed.
    ///
    /// # Errors
    /// If it is missing or too old.
    pub fn find(given: Option<&Path>) -> anyhow::Result<PoolerProgram> {
        Program::find(given).map(PoolerProgram).map_err(|error| anyhow!("{error:#}. Nothing was changed"))
    }
}

/// The operator's choices for a new pooler.
pub struct NewPooler {
    pub program: PoolerProgram,
    pub port: u16,
    pub token: Token,
}

impl NewPooler {
    pub fn new(program: PoolerProgram, port: u16, token: Token) -> NewPooler {
        NewPooler { program, port, token }
    }
}

/// A pooler whose files have been written.
pub struct Pooled {
    pub address: Address,
    pub target: Target,
    pub version: Version,
    pub key_file: PathBuf,
}

impl Pooled {
    pub(super) fn new(address: Address, program: &Program, key_file: PathBuf) -> Pooled {
        Pooled { target: Target::pooler(address.clone()), address, version: program.version, key_file }
    }

    /// Lets the service `unit` read the key.
    ///
    /// # Errors
    /// If a command fails.
    pub fn prepare_service(&self, unit: &str) -> anyhow::Result<()> {
        run("groupadd", &["--system", "--force", GROUP])?;
        share_key(&self.key_file)?;
        let directory = PathBuf::from(format!("/etc/systemd/system/{unit}.d"));
        create_all(&directory, 0o755).with_context(|| format!("could not create {}", directory.display()))?;
        let text =
            format!("# Written by `primacy setup-proxy --pooler`.\n[Service]\nSupplementaryGroups={GROUP}\n");
        text_files::replace(&directory.join("pooler.conf"), &text, PUBLIC)?;
        run("systemctl", &["daemon-reload"]).map(drop)
    }

    /// Waits until PgBouncer listens, which it does only after the leader has accepted its key.
    ///
    /// # Errors
    /// If that takes too long. The message ends with the log of `unit`.
    pub async fn wait_until_ready(&self, unit: &str) -> anyhow::Result<()> {
        let end = Instant::now() + WAIT_TIMEOUT;
        while TcpStream::connect(self.address.to_string()).await.is_err() {
            ensure!(
                Instant::now() < end,
                "the proxy runs, but its PgBouncer does not listen on {}. It starts once the cluster has a primary and the \
                 cause below is corrected. {}",
                self.address,
                log_end(unit)
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Exchanges the `token` for a key, at the first of the verified `members` that can decide.
pub(super) async fn fetch_key(members: &[Session], token: &Token, pin: Pin) -> anyhow::Result<String> {
    ensure!(
        token.pin == pin,
        "the token is from another cluster, or from before a rotation of its CA; {NEW_TOKEN}. Nothing was changed"
    );
    let body = serde_json::to_string(&KeyRequest { token: token.encode() })?;
    let mut errors = String::new();
    for member in members {
        let error = match member.send(Method::POST, PATH, None, &body).await {
            Ok((200, body)) => match serde_json::from_str::<KeyGrant>(&body) {
                Ok(grant) if keys::lines(&grant.key).eq([grant.key.as_str()]) => return Ok(grant.key),
                _ => "its response is unreadable".to_owned(),
            },
            Ok((403, why)) => bail!("{why}; {NEW_TOKEN}. Nothing was changed"),
            Ok((401 | 501, _)) => "its release has no pooler; upgrade the members first".to_owned(),
            Ok((code, body)) => format!("{body} (HTTP status {code})"),
            Err(error) => format!("{error:#}"),
        };
        errors += &format!("{}: {error}\n", member.endpoint.address);
    }
    bail!("{errors}Nothing was changed.")
}

fn share_key(path: &Path) -> anyhow::Result<()> {
    run("chgrp", &[GROUP, &path.to_string_lossy()])?;
    Ok(fs::set_permissions(path, Permissions::from_mode(0o640))?)
}

/// Writes the key. An existing file keeps its owner, its group and its mode. A new one is for the service, if there is one.
pub(super) fn write_key(path: &Path, key: &str, is_for_service: bool) -> anyhow::Result<()> {
    let is_new = !path.exists();
    let write = || {
        let mut file = NamedTempFile::new_in(path.parent().unwrap_or(Path::new("/")))?;
        writeln!(file, "{key}")?;
        if let Some(existing) = text_files::if_exists(fs::metadata(path))? {
            std::os::unix::fs::fchown(file.as_file(), Some(existing.uid()), Some(existing.gid()))?;
            file.as_file().set_permissions(existing.permissions())?;
        }
        file.as_file().sync_all()?;
        file.persist(path)?;
        std::io::Result::Ok(())
    };
    write().with_context(|| format!("could not write {}", path.display()))?;
    if is_new && is_for_service {
        share_key(path)?;
    }
    Ok(())
}

/// Checks that the key in `key_file` outlasts the present rotation, and waits until the pooler at `listen` uses it.
pub(super) async fn check_key(members: &[Session], key_file: &Path, listen: &Address) -> anyhow::Result<()> {
    let text = text_files::read(key_file)?;
    let authorization = format!("Bearer {}", keys::lines(&text).next().unwrap_or_default());
    let name = ProxyPorts { read_write: Some(listen.clone()), ..ProxyPorts::default() }.name();
    let end = Instant::now() + WAIT_TIMEOUT;
    for member in members {
        loop {
            let (code, body) = member.send(Method::GET, PATH, Some(&authorization), "").await?;
            let answer = serde_json::from_str::<PoolerAnswer>(&body).unwrap_or_default();
            ensure!(
                code != 403 && !answer.is_key_outgoing,
                "the CA certificates were updated, but the pooler needs a new key too. Run `sudo primacy token --pooler` \
                 on a member, and its command with --update-ca on this host"
            );
            if !answer.outdated.contains(&name) {
                break;
            }
            ensure!(
                Instant::now() < end,
                "the files were updated, but the pooler {name} still uses its old key; see the proxy's log"
            );
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
