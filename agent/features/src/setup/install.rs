//! Checks the host for a new member, and writes its files.

use super::member::Member;
use super::{ports, render};
use crate::credentials::pki::{self, Authority};
use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use primacy_member::host::account::{Account, create_all, entries, is_controlled_by_root};
use primacy_member::host::directories;
use primacy_member::settings::{Section, Settings};
use primacy_os::text_files;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The file in a member's directory that marks the other files as those of an unfinished command, and names it.
const UNFINISHED: &str = "unfinished";

/// The file in etcd's directory that makes the agent create a new etcd cluster.
const BOOTSTRAP: &str = "bootstrap";

/// The command that writes a member's files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Init,
    Join,
}

impl Origin {
    fn name(self) -> &'static str {
        if self == Origin::Init { "init" } else { "join" }
    }
}

/// A member whose configuration file exists.
pub struct Installed {
    /// The user that runs the agent.
    pub account: Account,
    /// The configuration file.
    pub config: PathBuf,
    /// The settings in that file, without environment variables, which the service does not get.
    pub settings: Settings,
    /// Whether this command has written the file.
    pub is_new: bool,
}

impl Installed {
    /// Reads the configuration file, if it exists.
    pub(super) fn read(account: &Account, config: &Path) -> anyhow::Result<Option<Installed>> {
        if config.symlink_metadata().is_err() {
            return Ok(None);
        }
        let settings =
            account.run(|| Ok(Settings::parse(&text_files::read(config)?)?)).with_context(|| {
                format!(
                    "{} exists and is left unchanged; move it away, or pass another file with -c",
                    config.display()
                )
            })?;
        Ok(Some(Installed { account: account.clone(), config: config.to_owned(), settings, is_new: false }))
    }

    /// The cluster CA.
    ///
    /// # Errors
    /// If the member has none, or its files are unreadable.
    pub fn authority(&self) -> anyhow::Result<Authority> {
        let pki = self.settings.pki.as_ref().context("the configuration has no primacy.tls section")?;
        self.account.run(|| Authority::load(&pki.dir))
    }

    fn marker(&self) -> Option<PathBuf> {
        Some(self.settings.pki.as_ref()?.dir.with_file_name(UNFINISHED))
    }

    /// Whether an `init` that has not finished wrote the configuration.
    pub(super) fn is_unfinished_init(&self) -> bool {
        let read = |marker: PathBuf| self.account.run(|| text_files::read(&marker));
        self.marker().is_some_and(|marker| read(marker).is_ok_and(|origin| origin == Origin::Init.name()))
    }

    /// Records that the command has finished.
    ///
    /// # Errors
    /// If the marker file cannot be deleted.
    pub fn finish(&self) -> anyhow::Result<()> {
        self.marker().map_or(Ok(()), |marker| self.account.run(|| remove(&marker)))
    }

    /// Fails if `--site` contradicts the configuration.
    pub(super) fn check_site(&self, site: Option<&str>) -> anyhow::Result<()> {
        ensure!(
            site.is_none() || site == self.settings.site.as_deref(),
            "{} already configures {} with {}, and is left unchanged; to change that, set `site` there and restart the agent",
            self.config.display(),
            self.settings.name,
            self.settings.site.as_deref().map_or("no site".to_owned(), |site| format!("the site {site}"))
        );
        Ok(())
    }

    /// Fails if `--name` or `--address` contradicts the configuration.
    pub(super) fn check_identity(&self, name: Option<&str>, address: Option<&str>) -> anyhow::Result<()> {
        let Settings { name: own, scope, rest, .. } = &self.settings;
        let is_own = |address: &str| {
            let address = address.trim_matches(['[', ']']);
            address.parse::<IpAddr>().map_or(address.to_owned(), |ip| ip.to_string()) == rest.connect.host
        };
        ensure!(
            name.is_none_or(|name| name == own.as_str()) && address.is_none_or(is_own),
            "{} already configures member {own} of cluster {scope} at {}, and is left unchanged; omit --name and \
             --address to continue with it",
            self.config.display(),
            rest.connect.host
        );
        Ok(())
    }
}

/// A member that is ready to be written.
pub(super) struct Plan {
    pub account: Account,
    pub config: PathBuf,
    pub member: Member,
    pub ip: IpAddr,
    pub document: Section,
}

impl Plan {
    /// Checks that the member would overwrite nothing and can listen on its ports. Changes nothing.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        self.check_unused()?;
        ports::check(&self.member, self.ip).await
    }

    fn check_unused(&self) -> anyhow::Result<()> {
        let member = &self.member;
        // An interrupted `init` may have left the bootstrap file and temporary files.
        let etcd =
            entries(&member.etcd_dir())?.iter().any(|name| name != BOOTSTRAP && !name.starts_with(".tmp"));
        let mut used = Vec::from_iter(etcd.then(|| member.etcd_dir()));
        let data = member.postgres.iter().flat_map(|postgres| {
            [postgres.data_dir.clone(), directories::locate_run_dir(&postgres.data_dir, None)]
        });
        let tls = Some(member.tls_dir()).filter(|_| !member.dir.join(UNFINISHED).exists());
        for dir in data.chain(tls) {
            used.extend((!entries(&dir)?.is_empty()).then_some(dir));
        }
        let used: Vec<String> = used.iter().map(|dir| dir.display().to_string()).collect();
        ensure!(
            used.is_empty(),
            "there are files in {}, which are left unchanged. Move them away, or choose other directories with --dir and \
             --data-dir. To make an existing database highly available, see `primacy adopt --help`",
            used.join(" and ")
        );
        Ok(())
    }

    /// Writes the certificates, and then the configuration.
    pub(super) fn write(self, authority: &Authority, origin: Origin) -> anyhow::Result<Installed> {
        let Plan { account, config, member, .. } = &self;
        account.own_directory(&member.dir, 0o755)?;
        let lock = account.run(|| Ok(File::open(&member.dir)?))?;
        ensure!(
            lock.try_lock().is_ok(),
            "another primacy init or join is writing to {}",
            member.dir.display()
        );
        // Such a command may also have finished since the first check.
        self.check_unused()?;
        ensure!(config.symlink_metadata().is_err(), "{} has been created meanwhile", config.display());
        if let Some(postgres) = &member.postgres {
            // The agent keeps files beside the data directory, if it can.
            if let Some(parent) = postgres.data_dir.parent().filter(|parent| !parent.exists()) {
                account.own_directory(parent, 0o755)?;
            }
            account.own_directory(&postgres.data_dir, 0o700)?;
        }
        let text = render::yaml(&self.document);
        let settings = account
            .run(|| write_state(member, authority, origin).and_then(|()| Ok(Settings::parse(&text)?)))?;
        validate(&text)?;
        write_config(account, config, &text)
            .with_context(|| format!("could not write {}", config.display()))?;
        note!("wrote {}, and the certificates in {}", config.display(), member.tls_dir().display());
        Ok(Installed { account: self.account, config: self.config, settings, is_new: true })
    }
}

fn write_state(member: &Member, authority: &Authority, origin: Origin) -> anyhow::Result<()> {
    text_files::replace(&member.dir.join(UNFINISHED), origin.name(), text_files::PUBLIC)?;
    let directory = |dir: &Path, mode| {
        create_all(dir, mode).with_context(|| format!("could not create {}", dir.display()))
    };
    directory(&member.tls_dir(), 0o755)?;
    authority.save(&member.tls_dir())?;
    pki::issue_first(&member.pki(), &member.name, Timestamp::now())?;
    let bootstrap = member.etcd_dir().join(BOOTSTRAP);
    if member.etcd.is_none() || origin == Origin::Join {
        // If an interrupted `init` has left the file, this member would create a second etcd cluster.
        return remove(&bootstrap);
    }
    directory(&member.etcd_dir(), 0o700)?;
    text_files::replace(&bootstrap, "", text_files::PRIVATE)
}

/// Runs `primacy validate` in a child process, because it switches from root to the agent's user for good.
fn validate(text: &str) -> anyhow::Result<()> {
    let mut command = primacy_os::this_program()?;
    command.args(["validate", "--ignore-listen-port"]).env("PRIMACY_CONFIGURATION", text).current_dir("/");
    let output = command.output().context("could not run primacy validate")?;
    let why = String::from_utf8_lossy(&output.stderr);
    let why = why.trim().trim_start_matches("primacy: ");
    ensure!(output.status.success(), "the new configuration would not work, and was not written:\n{why}");
    Ok(())
}

/// In a directory of root, the file belongs to root and the agent's group can read it. The agent's user then cannot change
/// the programs that root's commands run.
fn write_config(account: &Account, path: &Path, text: &str) -> anyhow::Result<()> {
    let Some(dir) = path.parent() else { bail!("this is not the path of a file") };
    let create = |group| Ok(create_all(dir, 0o755).and_then(|()| text_files::create(path, text, group))?);
    if !account.is_other() || !is_controlled_by_root(dir) {
        return account.run(|| create(None));
    }
    create_all(dir, 0o755)?;
    let search = || rustix::fs::stat(dir.join(".")).context("the agent's user cannot enter its directory");
    account.run(search)?;
    create(Some(account.gid))
}

fn remove(path: &Path) -> anyhow::Result<()> {
    let removed = text_files::if_exists(fs::remove_file(path))
        .with_context(|| format!("could not delete {}", path.display()))?;
    Ok(removed.map_or(Ok(()), |()| primacy_os::files::sync_parent(path))?)
}
