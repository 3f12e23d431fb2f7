//! Replaces an etcd cluster that has lost its quorum for good.
//!
//! The old keys are copied into a **new** cluster with another ID. etcd's `--force-new-cluster` would keep the ID, so
//! agents could not tell the recovered cluster from old members that return, and it fails on a learner's data.
//!
//! The copy may be stale, so it never decides who leads: the lease and the quorum record of every PostgreSQL cluster are
//! left out, and the caller supplies new ones for its own.

use super::command_line::{Options, Origin};
use super::local::{BOOTSTRAP, DATABASE, LEFT, LocalEtcd, create_dir, remove_tree};
use super::observer::{TIMEOUT, replacement_key};
use super::process::{Lifetime, Process};
use super::program::{self, Program};
use super::snapshots;
use anyhow::{Context, anyhow, bail, ensure};
use primacy_core::policy::etcd::timing::Timeouts;
use primacy_core::store::{Key, Record};
use primacy_etcd::{Instant, KeyValue, Keys};
use primacy_member::settings::{Address, Settings};
use primacy_os::files;
use primacy_os::random;
use primacy_store::backends::etcd::roster::{Recovered, Roster, RosterEntry, remembered_hosts};
use primacy_store::backends::etcd::{EtcdClient, entry, last_used_cluster_id};
use primacy_store::paths::Paths;
use primacy_store::records::snapshot::Snapshot;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time limit for a temporary etcd to open its database.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A recovery in progress. No agent can start on this host while it exists.
pub struct Recovery {
    local: LocalEtcd,
    program: Program,
    _claim: File,
}

/// The old cluster's keys.
#[derive(Default)]
pub struct OldKeys {
    /// The file that they were read from; `None` if this host has none.
    pub source: Option<PathBuf>,
    /// The keys of this PostgreSQL cluster.
    pub cluster: Snapshot,
    all: Vec<KeyValue>,
}

impl Recovery {
    /// # Errors
    /// If etcd is not managed, or the agent or etcd is running on this host.
    pub fn begin(settings: &Settings) -> anyhow::Result<Recovery> {
        let local = LocalEtcd::of(settings).context(
            "this configuration has no primacy.etcd section; restore the external etcd, then run `primacy rebuild-store`",
        )?;
        let _claim = local.claim()?;
        if Process::find(&local.config.data_dir)?.is_some() {
            bail!("etcd is running on this host; run `primacy etcd stop` on every host first");
        }
        local.check_ports()?;
        Ok(Recovery { program: Program::of(&local.config)?, local, _claim })
    }

    /// Whether this host has a record of the old cluster's members.
    pub fn knows_members(&self) -> bool {
        Roster::last_known(&self.local.settings).is_some()
    }

    /// The other members of the old cluster, and those on `hosts`, by client address. Each has its name or else that address.
    pub fn other_members(&self, hosts: &[String]) -> BTreeMap<Address, String> {
        let settings = &self.local.settings;
        let port = self.local.config.client.port;
        let given = hosts.iter().map(|host| Address { host: host.clone(), port }.to_string());
        let unnamed = given.chain(settings.store.endpoints.clone()).map(|text| (text, String::new()));
        let parse = |(endpoint, name): (String, String)| {
            let primacy_member::settings::Endpoint { address, .. } = endpoint.parse().ok()?;
            let name = if name.is_empty() { address.to_string() } else { name };
            (address != self.local.config.client).then_some((address, name))
        };
        unnamed.chain(remembered_hosts(settings)).filter_map(parse).collect()
    }

    /// Whether other members last knew this one by another address.
    pub fn has_moved(&self) -> bool {
        let members = Roster::last_known(&self.local.settings).unwrap_or_default().members;
        members.len() > 1
            && members.iter().any(|it| it.name == self.local.name() && it.peer_url != self.local.peer_url())
    }

    /// Reads the old keys from `snapshot`, else from the local database, else from the newest automatic snapshot.
    /// The file itself is not changed.
    ///
    /// # Errors
    /// If the file is damaged.
    pub async fn read(&self, snapshot: Option<&Path>) -> anyhow::Result<OldKeys> {
        let own = Some(self.local.data().join(DATABASE)).filter(|path| snapshot.is_none() && path.exists());
        let newest = snapshots::list(&self.local)?.pop();
        let Some(source) = snapshot.map(Path::to_owned).or(own.clone()).or(newest) else {
            return Ok(OldKeys::default());
        };
        if own.is_none() {
            snapshots::verify(&source)?;
        }
        let all = self.read_keys(&source).await.with_context(|| {
            format!("could not read {}; pass another file with --snapshot", source.display())
        })?;
        let paths = Paths { prefix: self.local.settings.prefix.clone() };
        let entries = all.iter().filter(|it| it.key.starts_with(paths.prefix.as_bytes())).cloned().map(entry);
        let revision = all.iter().map(|entry| entry.mod_revision).max().unwrap_or_default();
        Ok(OldKeys {
            source: Some(source),
            cluster: Snapshot::decode(&paths, entries.collect(), revision)?,
            all,
        })
    }

    /// Reads a database or a verified snapshot. Distributions package etcd's tool separately, and etcd cannot open the files of all
    /// other versions, so a recovery does not depend on either.
    async fn read_keys(&self, file: &Path) -> anyhow::Result<Vec<KeyValue>> {
        if let Some(tool) = self.program.restore_tool() {
            let scratch = self.scratch()?;
            let keys = self.restore(&tool, file, &scratch.join("data")).await;
            remove_tree(&scratch)?;
            match keys {
                Ok(keys) => return Ok(keys),
                Err(error) => eprintln!("warning: {error:#}; reading {} directly", file.display()),
            }
        }
        primacy_etcd::read_database(&fs::read(file)?).context("it is damaged, or is not an etcd database")
    }

    /// Restores `file` into the new directory `data`, and returns its keys.
    async fn restore(&self, tool: &Path, file: &Path, data: &Path) -> anyhow::Result<Vec<KeyValue>> {
        let name = self.local.name();
        let url = self.local.peer_url();
        let mut command = program::command(tool);
        command.args(["snapshot", "restore", "--skip-hash-check"]).arg(std::path::absolute(file)?);
        command.arg("--data-dir").arg(data).args([
            format!("--name={name}"),
            format!("--initial-cluster={name}={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--initial-cluster-token=primacy-{:x}", random::nonzero_u64()?),
        ]);
        let output = command.output().with_context(|| format!("could not run {}", tool.display()))?;
        let log = String::from_utf8_lossy(&output.stderr);
        let why = log.lines().find(|line| line.starts_with("Error:") || line.starts_with("panic:"));
        ensure!(
            output.status.success(),
            "{} failed: {}",
            tool.display(),
            why.unwrap_or(&output.status.to_string())
        );
        let read = async |client: &EtcdClient| {
            Ok(client.etcd.read(Keys::prefix(""), Instant::now() + TIMEOUT).await?.entries)
        };
        self.with_etcd(data, Origin::Existing, read).await
    }

    /// Creates the new cluster with this host as its only member, and leaves it stopped. The old data is set
    /// aside only once the new data is complete. The agent watches `others`, in case their cluster is not lost after all.
    ///
    /// # Errors
    /// If etcd or the disk fails. The recovery can then be repeated.
    pub async fn create(
        self,
        old: &OldKeys,
        records: &[Record],
        others: BTreeMap<Address, String>,
    ) -> anyhow::Result<()> {
        let local = &self.local;
        let scratch = self.scratch()?;
        let relative = Paths { prefix: "/".to_owned() };
        let omitted = [Key::Lease, Key::Quorum, Key::Switchover].map(|key| relative.of(&key));
        let is_kept = |entry: &&KeyValue| {
            entry.lease.is_none() && !omitted.iter().any(|end| entry.key.ends_with(end.as_bytes()))
        };
        let kept = old.all.iter().filter(is_kept).map(|entry| (entry.key.clone(), entry.value.clone()));
        let replaces = self.replaced_clusters();
        let replaced = replaces.iter().map(|id| (replacement_key(*id).into_bytes(), local.name().into()));
        let keys: Vec<(Vec<u8>, Vec<u8>)> = kept.chain(replaced).collect();
        let header = self.with_etcd(&scratch, Origin::New(random::nonzero_u64()?), async |client| {
            for (key, value) in keys {
                client.etcd.put(key, value, None, Instant::now() + TIMEOUT).await?;
            }
            ensure!(
                Snapshot::read(client).await?.write_records(client, records).await?,
                "an agent is using the new etcd"
            );
            Ok(client.etcd.read(Keys::one("/"), Instant::now() + TIMEOUT).await?.header)
        });
        let header = header.await?;
        let name = local.name().to_owned();
        let endpoint = Some(local.config.client.to_string());
        let me = RosterEntry {
            id: header.member_id,
            name,
            peer_url: local.peer_url(),
            endpoint,
            is_learner: false,
            version: Some(self.program.version.to_string()),
        };
        local.set_marker(BOOTSTRAP, false)?;
        local.set_marker(LEFT, false)?;
        local.set_data_aside()?;
        let roster = Roster {
            cluster_id: header.cluster_id,
            member_id: Some(me.id),
            was_voter: true,
            is_provisional: false,
            members: vec![me],
            recovered: Some(Recovered {
                replaces,
                former: others.into_iter().map(|(address, name)| (address.to_string(), name)).collect(),
                ..Recovered::default()
            }),
        };
        roster.save(&local.config.data_dir)?;
        roster.save_copy(&local.settings);
        fs::rename(&scratch, local.data())
            .with_context(|| format!("could not rename {}", scratch.display()))?;
        Ok(files::sync_parent(&scratch)?)
    }

    /// The IDs of this host's cluster, of those that it had replaced, and of one that it has given way to.
    fn replaced_clusters(&self) -> Vec<u64> {
        let mut ids = Vec::from_iter(last_used_cluster_id(&self.local.settings));
        if let Some(Roster { cluster_id, recovered, .. }) = Roster::last_known(&self.local.settings) {
            let Recovered { replaces, rival, .. } = recovered.unwrap_or_default();
            ids.extend(replaces.into_iter().chain(rival).chain([cluster_id]));
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn scratch(&self) -> anyhow::Result<PathBuf> {
        let path = self.local.path("recovery");
        remove_tree(&path)?;
        create_dir(&path).map(|()| path)
    }

    /// Runs a cluster of one member on `data` for the duration of `work`.
    async fn with_etcd<T>(
        &self,
        data: &Path,
        origin: Origin<'_>,
        work: impl AsyncFnOnce(&EtcdClient) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let Recovery { local, program, .. } = self;
        let arguments = Options::new(local, Timeouts::DEFAULT).arguments(local, program, data, origin);
        let client = EtcdClient::for_endpoint(&local.settings, &local.config.client)?;
        // If the command is interrupted, no agent must take this etcd for the member.
        let process = Process::spawn(&local.config.data_dir, Lifetime::Caller, &program.path, &arguments)?;
        let started = async {
            client.etcd.read(Keys::one("/"), Instant::now() + START_TIMEOUT).await?;
            work(&client).await
        };
        let result = tokio::select! {
            exit = process.exited() => return Err(anyhow!(exit.message)),
            result = started => result,
        };
        process.stop().await?;
        result
    }
}
