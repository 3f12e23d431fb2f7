//! `primacy rebuild-store`: recreates the cluster's records after the store was wiped or restored from a backup.

use super::operator::Operator;
use crate::command::access::read_store;
use crate::command::failure::Failure;
use crate::offline::operator::write_records;
use crate::stopped_demotion::Request;
use primacy_core::instance::PersistentState;
use primacy_core::store::{Record, View};
use primacy_core::{Epoch, Nonce, Position, rebuild};
use primacy_instance::archive;
use primacy_instance::offline::{self, OfflineInstance};
use primacy_member::settings::{STORE, Settings, StandbyCluster, refuse};
use primacy_os::random;
use primacy_store::peer::contact::Contacts;
use primacy_store::records::addresses::{self, Addresses};
use primacy_store::records::dynamic_config::read_copy;
use primacy_store::records::restore_intent::Intent;
use primacy_store::records::snapshot::Snapshot;
use serde_json::Value;

pub async fn run(
    operator: &dyn Operator,
    settings: Settings,
    hosts: &[String],
    accept_loss: bool,
) -> Result<(), Failure> {
    // The cluster may still be intact in the other store.
    refuse(settings.unsupported.iter().filter(|it| ["consul", "zookeeper"].contains(&it.key.as_str())))?;
    let instance = offline::inspect(settings.clone()).await?;
    let snapshot = read_store(&settings).await?;
    let view = &snapshot.view;
    let me = &settings.name;
    let saved = &instance.saved;
    let data = &instance.data;
    if view.lease.is_none() && Intent::find(&snapshot.contents.notes).is_some() {
        return Err(Failure::not_done(
            "this cluster was removed for a restore, which a rebuild would undo. To continue the restore, move the old data and \
             run directories away on every host, and repeat `primacy remove --for-restore`. To return to the old data, run \
             `primacy remove` first; nothing was done",
        ));
    }
    let stored = view.highest_epoch();
    let has_current_lease = view.lease.as_ref().is_some_and(|lease| lease.epoch >= stored);
    let is_complete = stored >= saved.highest && has_current_lease && view.quorum_record.is_some();
    let is_restored = instance.last_seen.is_some_and(|seen| rebuild::is_restored(view, saved, &seen));
    if is_complete && !is_restored && !rebuild::corrects_last(view, saved, data) {
        return Err(Failure::not_done(format!(
            "nothing to rebuild: {STORE} has the records of epoch {stored}, and {me} has seen no later ones. Its WAL ends at \
             {}. If {STORE} was restored, run this command on the other members too; if none has anything to rebuild, start \
             the agents",
            data.position
        )));
    }
    let plan = Plan::new(operator, &settings, &instance, &snapshot, hosts).await?;
    // The agent writes this file also if it has no other member.
    if plan.others.is_empty() && hosts.is_empty() && !addresses::has_file(&settings) {
        return Err(unknown_members());
    }
    let warning = format!(
        "{}. It has seen epoch {}, and the highest epoch in {STORE} is {stored}",
        plan.warning, saved.highest
    );
    operator.confirm_loss(accept_loss, &warning, "Rebuild the cluster's keys from this data directory?")?;
    plan.check_again(&settings, accept_loss).await?;
    plan.prepare(&settings, &instance).await?;
    write_records(&settings, &snapshot, &plan.records).await?;
    operator.print(&format!(
        "rebuilt the cluster's keys in {STORE}; start the agent of {me} first, then the others"
    ))
}

/// The timeline number from which a rebuild skips ahead. A rebuild on another member skips equally far, so the archive may already
/// have the timeline that this one would begin.
async fn highest_used(instance: &OfflineInstance, view: &View) -> Epoch {
    let mut highest = instance.saved.highest.max(instance.data.position.epoch).max(view.highest_epoch());
    loop {
        let skipped_to = Epoch(highest.0.saturating_add(rebuild::MARGIN));
        match archive::highest_used(&instance.postgres, skipped_to).await {
            used if used > skipped_to => highest = used,
            _ => return highest,
        }
    }
}

/// A rebuild from the local data directory, for which no other member was found running.
pub struct Plan {
    pub records: Vec<Record>,
    /// The other members with a database.
    pub others: Addresses,
    /// What the operator has to confirm, without a final period.
    pub warning: String,
    /// The `standby_cluster` section that this member has last used, if the store lacks it.
    demotion: Option<Value>,
}

impl Plan {
    /// Contacts the members that `snapshot` or this host knows, and those on `hosts`, and prints their answers.
    pub async fn new(
        operator: &dyn Operator,
        settings: &Settings,
        instance: &OfflineInstance,
        snapshot: &Snapshot,
        hosts: &[String],
    ) -> Result<Plan, Failure> {
        let view = &snapshot.view;
        let me = &settings.name;
        let data = &instance.data;
        let nonce = Nonce(random::nonzero_u64()?);
        let saved = PersistentState { highest: highest_used(instance, view).await, ..instance.saved.clone() };
        let records = rebuild::records(view, me, &saved, data, settings.core.ttl, nonce).ok_or_else(|| {
            Failure::not_done(
                "this data directory was promoted manually or never belonged to a cluster, so its timelines cannot be \
                 verified; run the command on another member",
            )
        })?;
        let mut others = addresses::known(settings, &snapshot.contents, view);
        others.remove(me.as_str());
        let hosts = hosts.iter().filter(|host| **host != settings.postgres.connect.host);
        others.extend(hosts.map(|host| (host.clone(), Some(addresses::urls_at(settings, Some(host))))));
        let contacts = operator.contact(settings, others.clone()).await;
        require_none_running(&contacts)?;
        let unreached: Vec<_> =
            contacts.0.iter().filter(|it| !it.is_stopped()).map(|it| it.name.as_str()).collect();
        let unverified = match unreached.is_empty() {
            true => String::new(),
            false => format!(
                ". It could not be verified that the agent and PostgreSQL are stopped on {}; if they run, there can be a \
                 second primary",
                unreached.join(", ")
            ),
        };
        let (configuration, demotion) = compare_configuration(settings, snapshot);
        let excluded = match settings.core.priority {
            0 => {
                ". Only this member can lead next, so remove its tag nofailover or failover_priority: 0 before you start it"
            }
            _ => "",
        };
        let warning = format!(
            "The WAL of {me} ends at {}{}. The new primary will lack the transactions that only other members have, so \
             compare their positions first; such a member keeps its data until you accept the loss \
             there{unverified}{excluded}{configuration}",
            data.position,
            known_loss(view, data.position)
        );
        Ok(Plan { records, others, warning, demotion })
    }

    /// Writes this member's files, which must precede the records.
    pub async fn prepare(&self, settings: &Settings, instance: &OfflineInstance) -> Result<(), Failure> {
        if let Some(standby_cluster) = self.demotion.clone() {
            let epoch = instance.saved.highest.max(instance.data.position.epoch);
            Request { standby_cluster, epoch }.save(&settings.postgres.run_dir())?;
        }
        Ok(instance.keep_identity().await?)
    }

    /// Repeats the check after a question, which the operator may have taken a long time to answer.
    pub async fn check_again(&self, settings: &Settings, accept_loss: bool) -> Result<(), Failure> {
        if accept_loss {
            Ok(())
        } else {
            require_none_running(&Contacts::ask(settings, self.others.clone()).await)
        }
    }
}

/// Compares the dynamic configuration in `snapshot`, which may come from an old backup, with the one that this member has last used.
/// Returns the continuation of the warning, and the section that keeps a demoted cluster from becoming writable.
fn compare_configuration(settings: &Settings, snapshot: &Snapshot) -> (String, Option<Value>) {
    // Without a stored configuration, the agent uses its copy.
    let Some(stored) = snapshot.contents.section().cloned() else {
        return (String::new(), None);
    };
    let run_dir = settings.postgres.run_dir();
    let used = read_copy(&settings.prefix, &run_dir).unwrap_or_else(|| stored.clone());
    let [stored_upstream, used_upstream] = [&stored, &used].map(|section| {
        section.get("standby_cluster").filter(|it| !matches!(StandbyCluster::parse(it), Ok(None))).cloned()
    });
    let mut text = String::from(match stored_upstream.is_some() || used_upstream.is_some() {
        true => ". The cluster starts as a standby cluster",
        false => {
            ". The cluster will accept writes; if another site has taken over, run `primacy demote-cluster` before you start it"
        }
    });
    let keys = stored.keys().chain(used.keys().filter(|key| !stored.contains_key(*key)));
    let changed: Vec<_> = keys.filter(|key| stored.get(*key) != used.get(*key)).map(String::as_str).collect();
    if !changed.is_empty() {
        text += &format!(
            ". This member has last used other values for {}; to apply them again, save {} before you start the agent",
            changed.join(", "),
            run_dir.join("dynamic.json").display()
        );
    }
    (text, used_upstream.filter(|_| stored_upstream.is_none()))
}

fn require_none_running(contacts: &Contacts) -> Result<(), Failure> {
    contacts.require_none_running().map_err(|why| Failure::not_done(why + "; nothing was done"))
}

/// The refusal on a host that has no record of the other members.
pub fn unknown_members() -> Failure {
    Failure::not_done(
        "this host has no record of the cluster's members, so it cannot verify that they are stopped. Name all hosts \
         of the cluster, including this one, with --hosts; nothing was done",
    )
}

/// Compares `end` with the last heartbeat, which may itself be outdated.
fn known_loss(view: &View, end: Position) -> String {
    let last = view.heartbeat.as_ref().zip(view.quorum_record.as_ref());
    let Some((beat, active)) = last.filter(|(beat, _)| beat.epoch >= end.epoch && beat.end > end.lsn) else {
        return String::new();
    };
    format!(", at least {} bytes before that of the last primary, {}", beat.end.0 - end.lsn.0, active.leader)
}
