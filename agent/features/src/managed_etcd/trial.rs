//! Tests whether this host can be an etcd member, without touching the cluster or the local data.

use super::command_line::{Options, Origin};
use super::local::{LocalEtcd, create_dir, remove_tree};
use super::observer::TIMEOUT;
use super::process::{Lifetime, Process};
use super::program::Program;
use anyhow::{Context, anyhow, bail};
use primacy_core::policy::etcd::timing::Timeouts;
use primacy_core::policy::etcd::view::View;
use primacy_member::settings::Endpoint;
use primacy_os::random;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::timeout;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Twice the space that a new etcd allocates for its log.
const SPARE_BYTES: u64 = 256 << 20;

/// Whether a trial would leave space for the other users of the volume.
pub(super) fn has_space(local: &LocalEtcd) -> bool {
    rustix::fs::statvfs(&local.config.data_dir)
        .is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) >= SPARE_BYTES)
}

/// Starts and ends an empty etcd with the member's options and volume. It listens on unused loopback ports, so no agent finds it.
pub(super) async fn run(local: &LocalEtcd, program: &Program) -> anyhow::Result<()> {
    let mut trial = local.clone();
    let dir = local.path("trial");
    trial.config.listen = Ipv4Addr::LOCALHOST.into();
    trial.config.client.port = 0;
    trial.config.peer.port = 0;
    remove_tree(&dir)?;
    create_dir(&dir)?;
    let data = dir.join("data");
    let origin = Origin::New(random::nonzero_u64()?);
    let arguments = Options::new(&trial, Timeouts::DEFAULT).arguments(&trial, program, &data, origin);
    let process = Process::spawn(&dir, Lifetime::Caller, &program.path, &arguments)?;
    let result = tokio::select! {
        exit = process.exited() => Err(anyhow!(exit.message)),
        ready = timeout(START_TIMEOUT, process.ready()) => {
            process.kill().await.and(ready.with_context(|| format!("see the log in {}", dir.display())))
        }
    };
    remove_tree(if result.is_ok() { &dir } else { &data })?;
    result.context("etcd does not run on this host, even without data")
}

/// Fails unless this host reaches the peer port of every running member.
pub(super) async fn reach_peers(view: &View) -> anyhow::Result<()> {
    for member in view.members.iter().filter(|member| member.status.is_some()) {
        let name = member.label();
        let url = &member.peer_url;
        let peer =
            Endpoint::from_url(url).with_context(|| format!("{name} has the unusable peer URL {url}"))?;
        if let Err(error) = primacy_net::connect_within(&peer.address.host, peer.address.port, TIMEOUT).await
        {
            bail!(
                "cannot reach the peer port of etcd member {name} at {url}: {error}; allow that port between all hosts"
            );
        }
    }
    Ok(())
}
