//! Creates the first member of a cluster.

use super::install::{Installed, Origin, Plan};
use super::member::{Cluster, Options, is_plain};
use super::protocol::Ports;
use super::sizing::{self, Sizing};
use super::{address, document, render};
use crate::credentials::pki::Authority;
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use primacy_member::host::account::Account;
use primacy_member::settings::{Section, patch};
use primacy_store::StoreClient;
use primacy_store::records::snapshot::Snapshot;

/// The properties of a new cluster.
pub struct NewCluster<'a> {
    /// The cluster's name.
    pub scope: String,
    /// The locale for `initdb`.
    pub locale: String,
    /// Further keys for all members. An `etcd3` section selects external etcd.
    pub shared: Section,
    /// Whether PostgreSQL is sized for this host.
    pub sizing: Sizing,
    /// The backups from which the cluster is restored instead of being created empty.
    pub backups: Option<&'a super::from_backup::Source>,
}

/// Writes the first member's files, or returns those of an unfinished `init`.
///
/// # Errors
/// If the host is unsuitable or already has a member or data, or the backups cannot be read.
pub async fn prepare(account: &Account, options: &Options, new: NewCluster<'_>) -> anyhow::Result<Installed> {
    let sizing = new.sizing;
    let backups = new.backups;
    let config = options.config_path(account)?;
    if let Some(installed) = Installed::read(account, &config)? {
        backups.iter().try_for_each(|backups| backups.check_repeated(&config))?;
        installed.check_site(new.shared.get("site").and_then(|site| site.as_str()))?;
        return resume(installed, options, &new.scope);
    }
    ensure!(
        is_plain(&new.scope),
        "--scope: expected 1 to 63 characters of A-Z, a-z, 0-9, _, . and -, beginning with none of the last two; found {:?}",
        new.scope
    );
    check_locale(&new.locale)?;
    let given = options.address.clone().map_or_else(|| address::detect().map(|ip| ip.to_string()), Ok)?;
    let (address, ip) = address::check(&given)?;
    let managed_etcd = (!new.shared.contains_key("etcd3")).then(Vec::new);
    let restored =
        backups.map(|backups| account.block_on(async || backups.choose(&new.scope).await)).transpose()?;
    let version = restored.as_ref().map(|choice| choice.version);
    let cluster = Cluster { scope: &new.scope, ports: Ports::default(), version, managed_etcd };
    let member = options.resolve(account, address, cluster, false)?;
    let mut shared = document::new_cluster(&new.scope, &new.locale)?;
    patch(&mut shared, new.shared);
    restored.into_iter().for_each(|choice| choice.apply(&mut shared));
    let document = document::complete(&shared, &member, ip);
    let mut plan = Plan { account: account.clone(), config, member, ip, document };
    plan.check().await?;
    if plan.member.etcd.is_none() {
        account.block_on(async || check_external_etcd(&plan.document).await)?;
    }
    sizing::apply(&mut plan, sizing);
    plan.write(&Authority::generate(Timestamp::now())?, Origin::Init)
}

fn resume(installed: Installed, options: &Options, scope: &str) -> anyhow::Result<Installed> {
    let config = installed.config.display();
    let settings = &installed.settings;
    ensure!(
        installed.is_unfinished_init() && settings.scope == scope,
        "{config} already configures member {} of cluster {}, and is left unchanged. `primacy token` prints the command \
         for adding a host. For a second cluster on this host, pass --scope, -c and other ports",
        settings.name,
        settings.scope
    );
    installed.check_identity(options.name.as_deref(), options.address.as_deref())?;
    note!("continuing an unfinished init with the settings in {config}");
    Ok(installed)
}

/// `initdb` would fail only after the agent has started. If `locale` is not installed, nothing can be checked.
fn check_locale(locale: &str) -> anyhow::Result<()> {
    let Ok(output) = primacy_os::command("locale").arg("charmap").env("LC_ALL", locale).output() else {
        return Ok(());
    };
    ensure!(
        ["C", "POSIX"].contains(&locale) || String::from_utf8_lossy(&output.stdout).trim() == "UTF-8",
        "--locale: {locale:?} is not a UTF-8 locale of this host; `locale -a` lists them"
    );
    Ok(())
}

async fn check_external_etcd(document: &Section) -> anyhow::Result<()> {
    let settings = primacy_member::settings::Settings::parse(&render::yaml(document))?;
    let snapshot = Snapshot::read(&StoreClient::for_command(&settings)?).await;
    ensure!(
        snapshot
            .context("could not read from etcd; check --etcd and its TLS and password options")?
            .is_empty(),
        "etcd already has a cluster named {} below {}; choose another name with --scope, or use `primacy join`",
        settings.scope,
        settings.prefix
    );
    Ok(())
}
