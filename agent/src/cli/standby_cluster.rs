//! `primacy promote-cluster` and `primacy demote-cluster`.

use super::args::{DemoteArgs, PromoteArgs};
use super::cluster::{read_cluster, settings, source, store_client};
use super::failure::{Code, Failure};
use super::terminal::{confirmed, print_line};
use crate::config::{Section, Settings, StandbyCluster, pause};
use crate::control::validate_dynamic;
use crate::store::dynamic_config::{Change, change};
use crate::store::snapshot::Snapshot;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn promote(args: &PromoteArgs) -> Result<(), Failure> {
    let question = "Make this cluster writable? Primacy cannot fence the other site, which must be demoted or stopped already.";
    let (leader, end) = change_role(args, Value::Null, question).await?;
    print_line(&format!("the cluster is promoted: {leader} is the primary{end}"))?;
    print_line("the other site is not fenced: unless it is demoted or stopped, both sites now accept writes")
}

pub async fn demote(args: &DemoteArgs) -> Result<(), Failure> {
    // Other tools expect a single port to be a number.
    let port = args.port.as_ref().map(|text| text.parse::<u16>().map_or_else(|_| json!(text), Value::from));
    let section = json!({ "host": args.host, "port": port, "restore_command": args.restore_command,
        "primary_slot_name": args.primary_slot_name,
    });
    let upstream = StandbyCluster::parse(&section).map_err(Failure::not_done)?;
    let upstream =
        upstream.ok_or_else(|| Failure::not_done("--host or --restore-command must not be empty"))?;
    let question = format!(
        "Stop all writes, drop any permanent logical slots, and replicate from {}?",
        upstream.describe()
    );
    let (leader, end) = change_role(&args.common, section, &question).await?;
    print_line(&format!("the cluster is demoted: {leader} is the standby leader{end}"))?;
    if let Some(slot) = &upstream.slot {
        print_line(&format!("the slot {slot} must exist on the upstream; Primacy does not create it"))?;
    }
    Ok(())
}

/// Writes the `standby_cluster` section, and waits for its effect. Returns the leader, and a description of its WAL position.
async fn change_role(
    args: &PromoteArgs,
    section: Value,
    question: &str,
) -> Result<(String, String), Failure> {
    let (settings, source, standby) = (settings(&args.cluster)?, source(&args.cluster), !section.is_null());
    check_state(&read_cluster(&settings).await?, standby)?;
    if !args.force && !confirmed(question) {
        return Err(Failure::unconfirmed("--force"));
    }
    let patch = Section::from_iter([("standby_cluster".to_owned(), section)]);
    let validate = |before, after| validate_dynamic(&source, before, after);
    change(&store_client(&settings)?, Change::Patch(patch), validate).await?;
    wait_for_leader(&settings, standby, Duration::from_secs(args.timeout.into())).await
}

fn check_state(snapshot: &Snapshot, standby: bool) -> Result<(), Failure> {
    let dynamic = snapshot.contents.dynamic.borrow();
    let section =
        dynamic.as_ref().and_then(|stored| stored.section.get("standby_cluster")).unwrap_or(&Value::Null);
    let is_configured = StandbyCluster::parse(section).is_ok_and(|cluster| cluster.is_some() == standby);
    let refusal = if is_configured && is_standby_cluster(&snapshot.view) == standby {
        match standby {
            true => "this is a standby cluster already; change its upstream with `primacy edit-config`",
            false => "this is not a standby cluster",
        }
    } else if dynamic.as_ref().is_some_and(|stored| pause::details(&stored.section).is_some()) {
        "the cluster is in maintenance mode; run `primacy resume` first"
    } else if snapshot.contents.leader.is_none() {
        "the cluster has no leader; start its agents, or run `primacy failover`"
    } else {
        return Ok(());
    };
    Err(Failure::not_done(refusal))
}

async fn wait_for_leader(
    settings: &Settings,
    standby: bool,
    limit: Duration,
) -> Result<(String, String), Failure> {
    let (deadline, role) = (Instant::now() + limit, if standby { "standby_leader" } else { "primary" });
    while Instant::now() < deadline {
        // The change is stored, so an etcd outage now is no reason to report a failure.
        if let Ok(Snapshot { contents, view, .. }) = read_cluster(settings).await
            && let Some(lease) = view.reign.as_ref().filter(|_| is_standby_cluster(&view) == standby)
            && let Some(leader) = contents.members.get(lease.holder.as_str())
            && (leader.role.as_str(), leader.state.as_str()) == (role, "running")
        {
            let end = match view.epochs.get(&lease.epoch).and_then(|record| record.fork) {
                Some(fork) if !standby => Some(format!("; timeline {} branched at {fork}", lease.epoch)),
                _ => view.beat.as_ref().map(|heartbeat| format!("; its WAL ends at {}", heartbeat.end)),
            };
            return Ok((lease.holder.to_string(), end.unwrap_or_default()));
        }
        sleep(POLL_INTERVAL).await;
    }
    let message = format!(
        "the configuration is changed, but no member has the role {role} yet; see `primacy list` and the leader's log"
    );
    Err(Failure(Code::Unknown, message))
}
