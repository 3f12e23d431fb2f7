//! `primacy forget`: records that members have been removed for good.

use super::args::Members;
use super::cluster::{read_cluster, settings_and_names, store_client};
use super::failure::Failure;
use super::terminal::print_line;
use primacy_member::settings::STORE;
use primacy_store::records::hosts;

pub(super) async fn run(args: &Members) -> Result<(), Failure> {
    let (settings, names) = settings_and_names(args)?;
    if names.is_empty() {
        return Err(Failure::not_done("name the members that have been removed"));
    }
    let snapshot = read_cluster(&settings).await?;
    for name in &names {
        if snapshot.contents.members.contains_key(name) {
            return Err(Failure::not_done(format!(
                "{name} is still registered in {STORE}; stop its agent, and wait until `primacy list` no longer shows it"
            )));
        }
        if !snapshot.view.members.keys().any(|known| known.as_str() == name) {
            return Err(Failure::not_done(format!(
                "cluster {} has had no database named {name:?}; `primacy doctor` names the members that are down",
                settings.scope
            )));
        }
    }
    let store = store_client(&settings)?;
    for name in &names {
        hosts::mark_removed(&store, name).await.map_err(Failure::write_failed)?;
        print_line(&format!("{name} is recorded as removed"))?;
    }
    Ok(())
}
