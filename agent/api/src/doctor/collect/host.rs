//! Inspects this host. Each agent does so for `GET /diagnostics`, and `primacy doctor` for the host that it runs on.

use super::limits::{HOST_TIMEOUT, read_files};
use super::{certificates, services};
use crate::doctor::facts::{Fact, HostReport, MemberReport, Scheduling, Volume};
use futures_util::future::join_all;
use primacy_member::host::clock::{WAKE_UP_DELAY, now};
use primacy_member::host::{machine, priority};
use primacy_member::log::standing;
use primacy_member::settings::Settings;
use primacy_os::memory::ServerMemory;
use primacy_postgres::adoption::DebianCluster;
use primacy_store::WRITE_LATENCY;
use primacy_store::records::bootstrap_edits;
use rustix::fs::statvfs;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use tokio::time::timeout;

/// The body of `GET /diagnostics`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Diagnostics {
    /// The wall clock before the inspection, in milliseconds since 1970.
    pub started_ms: i64,
    /// The wall clock after it.
    pub finished_ms: i64,
    pub host: HostReport,
    #[serde(flatten)]
    pub member: MemberReport,
}

pub(super) fn clock_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Inspects this host, and records its clock.
pub(crate) async fn diagnostics(settings: &Settings) -> Diagnostics {
    let started_ms = clock_ms();
    let host = HostReport { errors: Some(standing::errors(now())), ..inspect(settings).await };
    Diagnostics { started_ms, finished_ms: clock_ms(), host, member: MemberReport::default() }
}

/// Whether `settings` are those of a member on this host. A command may use the file of any member.
pub(super) async fn is_this_host(settings: &Settings) -> bool {
    let address = settings.rest.connect.to_string();
    let is_local = |address: String| machine::sort_local_first(&mut [address]);
    let resolves_to_local = async {
        let addresses = primacy_net::resolve(&settings.rest.connect.host, 0).await;
        addresses.into_iter().flatten().any(|resolved| is_local(resolved.to_string()))
    };
    is_local(address) || timeout(HOST_TIMEOUT, resolves_to_local).await.unwrap_or(false)
}

pub(super) async fn inspect(settings: &Settings) -> HostReport {
    let own = settings.clone();
    let edits = read_files(move || Ok(bootstrap_edits::find(&own)));
    let (certificates, volumes, competitors, edits) = tokio::join!(
        certificates::inspect(settings),
        volumes(settings),
        services::competitors(settings),
        edits
    );
    // A witness has no request that changes anything.
    let rest_is_open = !settings.witness && settings.rest.is_open();
    let shares_volume = |dir: &PathBuf| volumes.iter().all(|volume| volume.path != *dir);
    let lacks_reserve = settings.postgres.disk_reserve == 0
        && settings.store.managed.as_ref().is_some_and(|etcd| shares_volume(&etcd.data_dir));
    let bootstrap_edits = (!settings.witness).then_some(edits);
    HostReport {
        rest_is_open,
        certificates,
        volumes,
        lacks_reserve,
        errors: None,
        exposures: super::exposure::inspect(settings).await,
        routes: None,
        bootstrap_edits,
        competitors,
        scheduling: None,
    }
}

/// Describes the agent that calls this.
pub fn scheduling(settings: &Settings, postmaster: Option<i32>) -> Scheduling {
    Scheduling {
        agent_nice: priority::nice(std::process::id().cast_signed()).unwrap_or_default(),
        postgres_nice: postmaster.and_then(priority::nice),
        has_autogroups: priority::has_autogroups(),
        is_in_container: std::os::unix::process::parent_id() == 1
            && !Path::new("/run/systemd/system").exists(),
        throttled_periods: priority::throttled_periods(),
        wake_up_delay_ms: WAKE_UP_DELAY.get().0 / 1_000,
        write_latency_ms: WRITE_LATENCY.get().0 / 1_000,
        ttl_ms: settings.core.ttl.0 / 1_000,
    }
}

/// Measures the memory of the server, if it runs.
pub(crate) async fn memory(postmaster: Option<i32>) -> Option<Fact<ServerMemory>> {
    let postmaster = postmaster?;
    Some(read_files(move || ServerMemory::read(postmaster).map_err(|error| error.to_string())).await)
}

/// Lists the restored copies on this host.
pub(crate) async fn copies(
    settings: std::sync::Arc<Settings>,
) -> Fact<Vec<primacy_features::backup::copy::Description>> {
    read_files(move || primacy_features::backup::copy::list(&settings).map_err(|error| error.to_string()))
        .await
}

/// Finds the registrations of this member's data directory with Debian's tools.
pub(crate) async fn debian_clusters(settings: &Settings) -> Fact<Vec<DebianCluster>> {
    let data_dir = settings.postgres.data_dir.clone();
    read_files(move || Ok(DebianCluster::find(&data_dir))).await
}

/// The volumes of PostgreSQL's data, WAL and tablespaces and of managed etcd, each once.
async fn volumes(settings: &Settings) -> Vec<Volume> {
    let mut paths = Vec::new();
    if !settings.witness {
        let data_dir = &settings.postgres.data_dir;
        let links = data_dir.join("pg_tblspc");
        let list = move || Ok(links.read_dir().into_iter().flatten().flatten().map(|it| it.path()).collect());
        paths.extend([data_dir.clone(), data_dir.join("pg_wal")]);
        paths.extend::<Vec<_>>(read_files(list).await.unwrap_or_default());
    }
    paths.extend(settings.store.managed.as_ref().map(|managed| managed.data_dir.clone()));
    let mut measured = join_all(paths.into_iter().map(measure)).await;
    let mut seen = std::collections::BTreeSet::new();
    measured.retain(|(device, _)| device.is_none_or(|device| seen.insert(device)));
    measured.into_iter().map(|(_, volume)| volume).collect()
}

/// Returns the volume of `path` with its device number. A directory that does not exist yet is on its parent's volume.
async fn measure(path: PathBuf) -> (Option<u64>, Volume) {
    let target = path.clone();
    let measured = read_files(move || {
        let mut attempts = target.ancestors().map(|at| Ok((rustix::fs::stat(at)?.st_dev, statvfs(at)?)));
        let found = attempts.find(|result| !matches!(result, Err(Errno::NOENT)));
        let (device, stats) = found.unwrap_or(Err(Errno::NOENT)).map_err(|error| error.to_string())?;
        let used = stats.f_blocks.saturating_sub(stats.f_bfree);
        Ok((device, (stats.f_bavail * stats.f_frsize, used * stats.f_frsize)))
    });
    let measured = measured.await;
    let device = measured.as_ref().ok().map(|(device, _)| *device);
    (device, Volume { path, space: measured.map(|(_, space)| space) })
}
