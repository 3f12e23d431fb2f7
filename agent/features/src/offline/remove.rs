//! `primacy remove`: deletes a stopped cluster's keys from the store.

use super::former::{self, LastLeader};
use super::operator::Operator;
use crate::command::access::{read_cluster, store_client};
use crate::command::failure::{Code, Failure};
use primacy_member::settings::{STORE, Settings, pause};
use primacy_store::StoreClient;
use primacy_store::peer::contact::Contacts;
use primacy_store::records::addresses::Addresses;
use primacy_store::records::restore_intent::{Intent, Removals};
use primacy_store::records::snapshot::Snapshot;

/// An operator's request.
pub struct Removal {
    /// The cluster's name, which answers the question.
    pub confirm: Option<String>,
    pub for_restore: bool,
    /// The members that are off for good.
    pub exclude: Vec<String>,
}

pub async fn run(operator: &dyn Operator, settings: &Settings, args: &Removal) -> Result<(), Failure> {
    let snapshot = read_cluster(settings).await?;
    let keys = former::read_keys(settings, &snapshot).await?;
    let mut members = former::members(settings, &snapshot, &keys);
    if members.is_empty() && args.exclude.is_empty() {
        return Err(Failure::not_done(format!(
            "{STORE} names no member of this cluster, so it cannot be verified that they are stopped. Stop them, and confirm \
             that with --exclude NAME for each; nothing was done"
        )));
    }
    let require_stopped = |contacts: Contacts| {
        contacts.require_stopped(&args.exclude).map_err(|why| Failure::not_done(why + "; nothing was done"))
    };
    require_stopped(operator.contact(settings, members.clone()).await)?;
    let scope = &settings.scope;
    let prefix = &settings.prefix;
    let last = LastLeader::in_store(&snapshot, &keys);
    if let Some(last) = &last {
        operator.notify(&format!(
            "The most recent data is on {}, whose WAL has reached {}.",
            last.holder(),
            last.end
        ));
    }
    if !args.for_restore && snapshot.view.lease.is_none() && Intent::find(&snapshot.contents.notes).is_some()
    {
        operator.notify(
            "warning: this cancels a pending restore, and deletes the settings for archiving and synchronous replication that \
             were kept for it. To repeat the restore, pass --for-restore.",
        );
    }
    let warning = match args.for_restore {
        true => format!(
            "This deletes the history and election records of cluster {scope} below {prefix}. Data directories are kept, and so \
             is the dynamic configuration, which applies to the restored cluster. A restore gets only the WAL that has been \
             archived, so keep the data directories until you have checked it"
        ),
        false => format!(
            "This deletes all keys below {prefix}: the history, dynamic configuration and election records of cluster {scope}. \
             Data directories are kept"
        ),
    };
    let answer = args
        .confirm
        .clone()
        .or_else(|| operator.prompt(&format!("{warning}.\nType the cluster's name to confirm:")));
    if answer.as_ref() != Some(scope) {
        return Err(Failure::not_done(format!(
            "{warning}. Pass --confirm {scope} to proceed; nothing was done"
        )));
    }
    if args.confirm.is_some() {
        operator.notify(&format!("{warning}."));
    } else {
        // The operator may have taken a long time to answer.
        require_stopped(Contacts::ask(settings, members.clone()).await)?;
    }
    if let Some(Err(error)) = last.as_ref().map(|last| last.save(settings)) {
        operator.notify(&format!(
            "primacy: {error}; `primacy adopt` will not know which member has the most recent data"
        ));
    }
    let client = store_client(settings)?;
    if !snapshot.delete_cluster(&client).await.map_err(Failure::write_failed)? {
        return Err(Failure::not_done(
            "a leader has written a heartbeat meanwhile; stop all agents; nothing was done",
        ));
    }
    // etcd rejects a transaction that deletes and writes the same key.
    if args.for_restore {
        members.retain(|name, _| !args.exclude.contains(name));
        announce_restore(operator, &client, &snapshot, &members, last).await?;
    }
    Ok(())
}

async fn announce_restore(
    operator: &dyn Operator,
    client: &StoreClient,
    removed: &Snapshot,
    members: &Addresses,
    last: Option<LastLeader>,
) -> Result<(), Failure> {
    let view = &removed.view;
    let earlier = Intent::find(&removed.contents.notes).unwrap_or_default();
    let system = view.initialize.as_ref().and_then(|initialize| initialize.system);
    let elected =
        system.zip(view.quorum_record.as_ref().map(|record| record.epoch).filter(|epoch| epoch.0 > 0));
    let timeline = view.highest_epoch().max(earlier.timeline);
    let elected = elected.or(earlier.elected);
    let mut abandoned = earlier.abandoned;
    abandoned.extend(earlier.elected.filter(|it| Some(*it) != elected).map(|(_, timeline)| timeline));
    let end = last.map(|last| last.end).or(earlier.end);
    let intent = Intent { end, timeline, elected, abandoned, ..Intent::default() };
    let mut removals = Removals::find(&removed.contents.notes);
    if let Some((_, timeline)) = elected {
        removals.record(timeline);
    }
    if let Some(choice) = removals.timeline_choice(&intent, Default::default()) {
        operator.notify(&format!(
            "This cluster was restored before. To use a backup from before that, {choice}."
        ));
    }
    let dynamic = removed.contents.dynamic.clone().map(|stored| pause::without(stored.section));
    intent.announce(client, dynamic.as_ref(), members, &removals).await.map_err(|error| {
        let message = format!(
            "the cluster was removed, but the restore could not be recorded: {error}. Copy DATA_DIR.run/dynamic.json into \
             bootstrap.dcs of the restoring member, and start that member first"
        );
        Failure(Code::Unknown, message)
    })
}
