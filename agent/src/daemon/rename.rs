//! Notices at startup that this member's `name` has changed, and updates the store. See
//! [`primacy_core::policy::rename`].
//!
//! A clone of the whole machine also has the run directory, and may be started under a new name beside its
//! original or with older data. It differs in its address and its boot, so one of these must be unchanged.
//! Any other member joins as a copy.

use super::live_upgrade::Held;
use super::unique_name;
use anyhow::{Context, bail};
use primacy_core::policy::rename;
use primacy_core::{DataDirId, MachineId, Name};
use primacy_instance::state_file;
use primacy_member::host::machine;
use primacy_member::settings::{STORE, Settings};
use primacy_os::{files, format};
use primacy_store::StoreClient;
use primacy_store::backend::Backend as _;
use primacy_store::records::snapshot::Snapshot;
use primacy_store::records::{addresses, hosts};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The file in the run directory with the [`LastStart`].
const FILE_NAME: &str = "member.json";

/// How long a renamed member waits for the store.
const RENAME_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// An unreachable etcd must not delay the start of a member that is not known to be renamed.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(700);

/// How the agent last started on this run directory.
#[derive(PartialEq, Serialize, Deserialize)]
struct LastStart {
    name: Name,
    /// The address of the REST API.
    address: String,
    machine: MachineId,
}

/// Gives the records of this member's former name, if it has one, to the present name. Call it before the
/// node starts.
///
/// # Errors
/// If the member was renamed, and the store is unreachable or has another member of that name.
pub(super) async fn apply(client: &StoreClient, settings: &Settings, held: &Held) -> anyhow::Result<()> {
    let path = held.run_dir.join(FILE_NAME);
    let machine = machine::id(&held.run_dir)?;
    let this = LastStart { name: settings.name.clone(), address: settings.rest.connect.to_string(), machine };
    let last: Option<LastStart> = std::fs::read(&path).ok().and_then(|text| format::decode(&text).ok());
    let id = state_file::load(&held.data_dir, &held.run_dir)?.copy;
    let former = match &last {
        _ if id == DataDirId(0) => None,
        Some(last) => (last.machine == machine || last.address == this.address).then(|| last.name.clone()),
        None if held.predecessor.is_none() => leader_on(client, machine).await,
        None => None,
    };
    if let Some(former) = former.filter(|former| *former != this.name) {
        // A clone whose `connect_address` was not changed has the address of its original.
        unique_name::check(client, settings, held, &former).await?;
        transfer(client, &former, &this.name, id).await.with_context(|| {
            format!(
                "could not rename member {former} to {}; to start as before, set name to {former}",
                this.name
            )
        })?;
    }
    if last.as_ref() != Some(&this)
        && let Err(error) = files::replace(&path, &format::encode(&this)?)
    {
        tracing::warn!(%error, "could not record this member's name");
    }
    Ok(())
}

/// The name in a lease that was taken on this machine, by a release that wrote no [`LastStart`].
async fn leader_on(client: &StoreClient, machine: MachineId) -> Option<Name> {
    let snapshot = timeout(LOOKUP_TIMEOUT, Snapshot::read(&client.strict())).await.ok()?.ok()?;
    snapshot.view.lease.filter(|lease| lease.machine == machine).map(|lease| lease.holder.clone())
}

async fn transfer(client: &StoreClient, old: &Name, new: &Name, id: DataDirId) -> anyhow::Result<()> {
    let store = client.strict();
    let deadline = Instant::now() + RENAME_TIMEOUT;
    tracing::info!("this member was named {old}; renaming it to {new} in {STORE}");
    loop {
        match try_transfer(&store, old, new, id).await {
            Ok(()) => return Ok(()),
            Err(NotRenamed::Refused(reason)) => bail!(reason),
            Err(NotRenamed::Store(error)) if Instant::now() >= deadline => {
                bail!("{STORE} is needed for that: {error}");
            }
            Err(NotRenamed::Store(_)) => sleep(RETRY_INTERVAL).await,
        }
    }
}

enum NotRenamed {
    Refused(String),
    /// Another attempt may succeed.
    Store(String),
}

impl NotRenamed {
    fn store(error: impl ToString) -> NotRenamed {
        NotRenamed::Store(error.to_string())
    }
}

async fn try_transfer(store: &StoreClient, old: &Name, new: &Name, id: DataDirId) -> Result<(), NotRenamed> {
    let snapshot = Snapshot::read(store).await.map_err(NotRenamed::store)?;
    let Snapshot { contents, view, .. } = &snapshot;
    let has_other_owner = view.members.get(new).is_some_and(|member| member.copy != id);
    if has_other_owner && addresses::in_store(contents, view).contains_key(new.as_str()) {
        return Err(NotRenamed::Refused(format!(
            "the cluster has another member named {new}; if that is gone for good, run `primacy forget {new}`"
        )));
    }
    let Ok(records) = rename::records(view, old, new, id) else {
        return Err(NotRenamed::Refused(format!(
            "another member named {new} is the leader or can be elected; choose another name"
        )));
    };
    if !snapshot.write_records(store, &records).await.map_err(NotRenamed::store)? {
        return Err(NotRenamed::store("its records keep changing"));
    }
    // Without this mark, `doctor` would report the old name as a member that is down.
    if view.members.get(old).is_some_and(|member| member.copy == id) {
        hosts::mark_removed(store, old.as_str()).await.map_err(NotRenamed::store)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_released_file() {
        use primacy_member::fixtures::{release_fixture, round_trip};
        let last: LastStart = round_trip(&release_fixture(&format!("data.run/{FILE_NAME}")));
        assert_eq!(last.address, "192.0.2.2:8008");
    }
}
