//! `primacy rebuild-store`: recreates the cluster's records after the store was wiped or restored from a backup.

use super::args::RebuildArgs;
use super::cluster::{read_store, settings};
use super::failure::Failure;
use super::offline::{check_agent_stopped, write_records};
use super::terminal::{confirm_loss, print};
use crate::host::random;
use crate::instance::offline;
use primacy_core::{Nonce, rebuild};

pub async fn run(args: &RebuildArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let instance = offline::inspect(settings.clone()).await?;
    let snapshot = read_store(&settings).await?;
    let (view, me, saved, data) = (&snapshot.view, &settings.name, &instance.saved, &instance.data);
    let stored = view.highest_epoch();
    let has_current_lease = view.reign.as_ref().is_some_and(|lease| lease.epoch >= stored);
    if stored >= saved.highest && has_current_lease && view.rule.is_some() {
        return Err(Failure::not_done(format!(
            "nothing to rebuild: etcd has the records of epoch {stored}, and {me} has seen no later epoch"
        )));
    }
    for (name, member) in &snapshot.contents.members {
        check_agent_stopped(name, member).await?;
    }
    let warning = format!(
        "The WAL of {me} ends at {}. It has seen epoch {}, and the highest epoch in etcd is {stored}. Transactions that \
         only other members have will be lost, so compare their positions first. The agents of all members must be stopped",
        data.position, saved.highest
    );
    confirm_loss(args.accept_loss, &warning, "Rebuild the cluster's keys from this data directory?")?;
    let records = rebuild::records(view, me, saved, data, settings.core.ttl, Nonce(random::nonzero_u64()?)).ok_or_else(|| {
        Failure::not_done(
            "this data directory was promoted manually or never belonged to a cluster, so its timelines cannot be \
             verified; run rebuild-store on another member",
        )
    })?;
    instance.keep_identity().await?;
    write_records(&settings, &snapshot, &records).await?;
    print(&format!("rebuilt the cluster's keys in etcd; start the agent of {me} first, then the others"))
}
