//! `primacy pause` and `primacy resume`.

use super::args::{Cluster, PauseArgs};
use super::cluster::{read_cluster, settings};
use super::failure::{Code, Failure};
use super::terminal::print;
use primacy_core::pause::FOREVER;
use primacy_member::settings::pause::{disable, enable};
use primacy_member::settings::{STORE, Settings};
use primacy_store::records::member_key::field;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait until all members report the new mode.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn pause(args: &PauseArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    super::config_patch::store(&args.cluster, &settings, enable(args.until, args.reason.as_deref())).await?;
    wait_for_members(&settings, true).await?;
    let end = args.until.map_or_else(|| "`primacy resume`".to_owned(), |until| until.to_string());
    print(&format!("maintenance mode is on: no automatic failover, start or stop of PostgreSQL until {end}"))
}

pub(super) async fn resume(cluster: &Cluster) -> Result<(), Failure> {
    let settings = settings(cluster)?;
    super::config_patch::store(cluster, &settings, disable()).await?;
    wait_for_members(&settings, false).await?;
    print("maintenance mode is off: automatic failover is active")
}

/// Waits until every running member reports the new mode.
async fn wait_for_members(settings: &Settings, paused: bool) -> Result<(), Failure> {
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let snapshot = read_cluster(settings).await?;
        let members = snapshot.contents.members.iter();
        let pending = members.filter(|(_, member)| member.is_set(field::PAUSE) != paused);
        let mut pending: Vec<&str> = pending.map(|(name, _)| name.as_str()).collect();
        // A leader's lease does not expire in maintenance mode. Failover works again only after that leader has
        // restored the normal lease, even if its agent is not running at present.
        let unfenced = snapshot.view.lease.as_ref().filter(|lease| !paused && lease.ttl == FOREVER);
        pending.extend(unfenced.map(|lease| lease.holder.as_str()).filter(|_| pending.is_empty()));
        if pending.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let mode = if paused { "on" } else { "off" };
            let pending = pending.join(", ");
            let message = format!(
                "maintenance mode is set to {mode} in {STORE}, but these members have not confirmed it: {pending}; check \
                 their agents"
            );
            return Err(Failure(Code::Unknown, message));
        }
        sleep(POLL_INTERVAL).await;
    }
}
