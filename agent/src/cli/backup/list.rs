//! `primacy backup list`.

use super::local::Local;
use crate::cli::args::Cluster;
use crate::cli::cluster::{read_cluster, settings};
use crate::cli::failure::Failure;
use crate::cli::provision::Format;
use crate::cli::terminal::{notify, print, table};
use primacy_features::backup::member::{self, NOT_SET_UP};
use primacy_features::backup::protocol::{Listing, NoPermit, Request};
use primacy_features::backup::target::time_text;
use primacy_member::settings::{Endpoint, Settings};
use primacy_postgres::Bytes;
use primacy_store::StoreClient;
use primacy_store::records::directory::Contents;
use primacy_store::records::snapshot::Snapshot;

/// A member that can be asked.
struct Agent {
    name: String,
    endpoint: Endpoint,
}

pub(super) async fn run(cluster: &Cluster, output: Format) -> Result<(), Failure> {
    let listing = fetch(cluster).await?;
    match output {
        Format::Json => print(&format!("{:#}", serde_json::json!(listing))),
        Format::Pretty => print(&listing_text(&listing)),
    }
}

/// Asks this host's agent, and then the others. Without REST authentication that needs the store, so during
/// its outage a member reads the repository itself.
async fn fetch(cluster: &Cluster) -> Result<Listing, Failure> {
    let settings = settings(cluster)?;
    let is_member = own_agent(&settings).is_some();
    let snapshot = match read_cluster(&settings).await {
        Ok(snapshot) if super::section(&snapshot.contents).is_null() => {
            return Err(Failure::not_done(NOT_SET_UP));
        }
        Ok(snapshot) => snapshot,
        Err(failure) if !is_member => return Err(failure),
        Err(_) if !settings.rest.authenticates() => return read_here(cluster, Snapshot::default()).await,
        Err(_) => Snapshot::default(),
    };
    for Agent { name, endpoint } in agents(&settings, &snapshot.contents) {
        let open_store = || StoreClient::for_command(&settings);
        match Request::List.send_to_any(&settings.rest, &endpoint, open_store).await {
            Ok(listing) => return Ok(listing),
            Err(error) if is_member && error.is::<NoPermit>() => return read_here(cluster, snapshot).await,
            Err(error) => notify(&format!("{name}: {error:#}")),
        }
    }
    Err(Failure::not_done("no member can read the repository"))
}

fn own_agent(settings: &Settings) -> Option<Agent> {
    let endpoint = settings.own_endpoint().filter(|_| !settings.witness)?;
    Some(Agent { name: settings.name.to_string(), endpoint })
}

/// This host's agent, and then the other running ones.
fn agents(settings: &Settings, contents: &Contents) -> Vec<Agent> {
    let mut agents = Vec::from_iter(own_agent(settings));
    for (name, key) in &contents.members {
        if let Some(endpoint) = key.api_endpoint()
            && agents.iter().all(|agent| agent.name != *name)
        {
            agents.push(Agent { name: name.clone(), endpoint });
        }
    }
    agents
}

async fn read_here(cluster: &Cluster, snapshot: Snapshot) -> Result<Listing, Failure> {
    let timeline = Some(snapshot.view.epoch().0).filter(|epoch| *epoch > 0);
    let local = Local::with(cluster, snapshot)?;
    if local.settings.backup.is_none() {
        return Err(Failure::not_done(format!(
            "the store is unavailable, and no settings for backups can be read in {}; if the cluster has \
             managed backups, run the command as root or as the agent's user",
            local.settings.postgres.run_dir().display()
        )));
    }
    let listing = member::list(&local.settings, timeline).await;
    listing.map_err(|error| {
        Failure::not_done(format!(
            "{error:#}\nThe store is unavailable, so the command has read the repository itself, which needs \
             root or the agent's user."
        ))
    })
}

fn listing_text(listing: &Listing) -> String {
    let rows = listing.backups.iter().map(|backup| {
        let kind =
            format!("{}{}", backup.kind, if backup.has_page_errors { ", checksum errors" } else { "" });
        let sizes = [backup.bytes, backup.stored_bytes].map(|bytes| Bytes(bytes).to_string());
        let took = format!("{} s", backup.ended - backup.began);
        [backup.label.clone(), kind, time_text(backup.ended), took, backup.timeline.to_string()]
            .into_iter()
            .chain(sizes)
            .collect()
    });
    let table = table(&["Backup", "Type", "Ended", "Took", "TL", "Data", "Stored"], rows);
    let mut lines = vec![format!("Stanza {} in {}", listing.stanza, listing.repository), table.to_string()];
    for range in &listing.recoverable {
        let gap = range.missing_segment.as_ref().map(|name| format!("; then segment {name} is missing"));
        lines.push(format!(
            "Recoverable from {} to {}{}",
            time_text(range.from),
            time_text(range.to),
            gap.unwrap_or_default()
        ));
    }
    if listing.recoverable.is_empty() {
        lines.push("Nothing can be restored; run `primacy backup run`".to_owned());
    }
    lines.join("\n")
}
