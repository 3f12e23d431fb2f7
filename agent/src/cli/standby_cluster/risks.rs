//! Collects the facts from which the [core](primacy_core::policy::site_change) judges a promotion or a
//! demotion.

use crate::cli::cluster::read_cluster;
use crate::cli::failure::Failure;
use crate::cli::terminal::{notify, printable};
use primacy_core::instance::Data;
use primacy_core::policy::site_change::{self, Demotion, Promotion, Risk, Upstream};
use primacy_core::policy::standby_cluster::has_written;
use primacy_core::store::View;
use primacy_core::{Name, Position, lineage};
use primacy_instance::other_site::{OtherSite, Server};
use primacy_member::settings::{Address, Settings, StandbyCluster};
use primacy_store::peer::contact::Contacts;
use primacy_store::records::member_key::field;
use primacy_store::records::snapshot::Snapshot;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a promotion waits for the upstream's last WAL before it refuses.
const WAL_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Examines the upstream, repeatedly while its last WAL may still arrive.
pub(super) async fn of_promotion(
    settings: &Settings,
    upstream: &StandbyCluster,
    members: &Contacts,
) -> Result<Risk, Failure> {
    let site = match OtherSite::new(settings).await {
        Ok(site) => site,
        Err(error) => return Ok(unchecked(&error)),
    };
    let deadline = Instant::now() + WAL_TIMEOUT;
    loop {
        let servers = site.servers(&upstream.hosts).await;
        let mut facts = standby_leader(settings, &site).await?;
        facts.upstreams = upstreams(&servers);
        facts.members = rewindable(members);
        // Reading the archive can take long, so it is left out if it cannot change the result.
        if facts.risk().is_permitted()
            && let Some(command) = &upstream.restore_command
        {
            facts.later_timeline = site.later_timeline(command, facts.timeline()).await;
        }
        let risk = facts.risk();
        if !risk.is_transient || Instant::now() >= deadline {
            report(&servers);
            return Ok(risk);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The facts about the standby leader's WAL.
async fn standby_leader(settings: &Settings, site: &OtherSite) -> Result<Promotion, Failure> {
    let Snapshot { view, contents, .. } = read_cluster(settings).await?;
    let system = view.initialize.as_ref().and_then(|initialize| initialize.system).ok_or_else(no_history)?;
    let heartbeat = view.heartbeat.as_ref().ok_or_else(no_history)?;
    let leader = contents.leader_name().and_then(|name| contents.members.get(name)).ok_or_else(no_history)?;
    let mut facts = Promotion::new(system, heartbeat.end);
    facts.has_diverged = leader.is_set(field::DIVERGED);
    if let Some((_, Server::Standby(own))) = site.servers(leader.address().as_slice()).await.pop() {
        facts.end = facts.end.max(own.position.lsn);
        facts.is_own_timeline = has_written(&view, &own);
        facts.own = Some(own);
    }
    facts.has_shutdown = site.has_shutdown_at(facts.end).await;
    Ok(facts)
}

/// The ends of the WAL of the members that a promotion could rewind.
fn rewindable(members: &Contacts) -> BTreeMap<Name, Position> {
    let mut positions = BTreeMap::new();
    for member in &members.0 {
        let follows = member.report().is_some_and(|report| report.needs_operator.is_none());
        if follows && let Some(position) = member.position() {
            positions.insert(Name::from(member.name.as_str()), position);
        }
    }
    positions
}

/// Adds the answers of the `upstream`'s servers to the `facts`, and judges them.
pub(super) async fn of_demotion(settings: &Settings, upstream: &StandbyCluster, mut facts: Demotion) -> Risk {
    if !upstream.hosts.is_empty() {
        let servers = match OtherSite::new(settings).await {
            Ok(site) => site.servers(&upstream.hosts).await,
            Err(error) => return unchecked(&error),
        };
        report(&servers);
        facts.upstreams = upstreams(&servers);
    }
    facts.risk()
}

/// The WAL of the last active leader, as the store describes it.
pub(super) fn elected_wal(view: &View) -> Option<Data> {
    let system = view.initialize.as_ref()?.system?;
    let position = Position { epoch: view.quorum_record.as_ref()?.epoch, lsn: view.heartbeat.as_ref()?.end };
    let mut forks = BTreeMap::new();
    for (epoch, _) in lineage::path(view, position.epoch)? {
        forks.insert(epoch, view.epochs.get(&epoch)?.fork?);
    }
    Some(Data { system, position, forks: Arc::new(forks) })
}

fn upstreams(servers: &[(Address, Server)]) -> Vec<Upstream> {
    let mut upstreams = Vec::new();
    for (address, server) in servers {
        let server = match server {
            Server::Primary(wal) => site_change::Server::Primary(wal.clone()),
            Server::Standby(wal) => site_change::Server::Standby(wal.clone()),
            Server::Stopped => site_change::Server::Stopped,
            Server::Unknown(_) => site_change::Server::Unreached,
        };
        upstreams.push(Upstream::new(address.to_string(), server));
    }
    upstreams
}

/// Prints one line about each server.
fn report(servers: &[(Address, Server)]) {
    for (address, server) in servers {
        let state = match server {
            Server::Primary(wal) => format!("is a writable primary; its WAL ends at {}", wal.position),
            Server::Standby(wal) => format!("is a standby; its WAL ends at {}", wal.position),
            Server::Stopped => "refuses connections, so PostgreSQL is not running there".to_owned(),
            Server::Unknown(why) => format!("was not reached: {why}"),
        };
        notify(&printable(&format!("upstream: {address} {state}")));
    }
}

fn no_history() -> Failure {
    Failure::not_done(
        "the store does not describe this cluster's WAL; see `primacy list` and the members' logs",
    )
}

fn unchecked(error: &anyhow::Error) -> Risk {
    Risk::unverified(format!(
        "The other site cannot be checked from here: {error:#}. Run the command on a member"
    ))
}
