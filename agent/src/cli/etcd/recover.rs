//! `primacy etcd recover`: replaces an etcd cluster that has lost its quorum.
//!
//! A surviving member or a snapshot may lack the last failover, so the command includes `rebuild-store` and has the same
//! conditions.

use crate::cli::failure::Failure;
use crate::cli::offline::{check_agent_stopped, is_listening};
use crate::cli::terminal::{confirm_loss, print};
use crate::config::Settings;
use crate::host::random;
use crate::instance::offline;
use crate::store::managed::Recovery;
use futures_util::future::join_all;
use primacy_core::{Nonce, rebuild};
use std::path::Path;

pub(super) async fn run(
    settings: &Settings,
    snapshot: Option<&Path>,
    accept_loss: bool,
) -> Result<(), Failure> {
    if settings.witness {
        return Err(Failure::not_done(
            "a witness cannot become the primary; run this on the member with the most recent PostgreSQL data",
        ));
    }
    let instance = offline::inspect(settings.clone()).await?;
    let recovery = Recovery::begin(settings)?;
    let absent = check_others_stopped(&recovery).await?;
    let old = recovery.read(snapshot).await?;
    let agents = old.cluster.contents.members.iter().map(|(name, member)| check_agent_stopped(name, member));
    join_all(agents).await.into_iter().collect::<Result<(), _>>()?;

    let (me, saved, data) = (&settings.name, &instance.saved, &instance.data);
    let records = rebuild::records(
        &old.cluster.view,
        me,
        saved,
        data,
        settings.core.ttl,
        Nonce(random::nonzero_u64()?),
    );
    let records = records.ok_or_else(|| {
        Failure::not_done(
            "this data directory was promoted manually or never belonged to a cluster, so its timelines cannot be \
             verified; run recover on another member",
        )
    })?;
    let keys = match &old.source {
        Some(source) => format!("The keys are taken from {}", source.display()),
        None => {
            "This host has no etcd data or snapshot, so the dynamic configuration and the history are lost"
                .to_owned()
        }
    };
    let warning = format!(
        "The WAL of {me} ends at {}. Transactions that only other members have will be lost, so compare their positions \
         first. {keys}. The other hosts{absent} must stay stopped until the agent of {me} is running and they can reach it: \
         a majority of the old etcd members could elect a second primary",
        data.position
    );
    confirm_loss(
        accept_loss,
        &warning,
        &format!("Create a new etcd cluster, with {me} as the next primary?"),
    )?;
    // The operator may have taken a long time to answer.
    check_others_stopped(&recovery).await?;
    recovery.create(&old, &records).await?;
    print(&format!(
        "created a new etcd cluster; start the agent of {me} first, then the others, which join by themselves"
    ))
}

/// Returns the names of the other members in parentheses. A member without a quorum may not answer requests, but its
/// port is open.
async fn check_others_stopped(recovery: &Recovery) -> Result<String, Failure> {
    let others = recovery.other_members();
    let listening = join_all(others.iter().map(|(_, address)| is_listening(address))).await;
    if let Some(((name, _), _)) = others.iter().zip(listening).find(|(_, is_listening)| *is_listening) {
        return Err(Failure::not_done(format!(
            "etcd member {name} is running; stop the agent and run `primacy etcd stop` on every host first"
        )));
    }
    let names: Vec<_> = others.into_iter().map(|(name, _)| name).collect();
    Ok(if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) })
}
