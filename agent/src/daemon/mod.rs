//! The `primacy agent` command: builds the agent's components, connects them and runs the event loop.

mod callbacks;
pub(crate) mod checks;
mod cluster_mode;
pub(crate) mod formats;
mod io;
pub(crate) mod live_upgrade;
mod node_site;
mod reload;
mod rename;
mod run;
mod signals;
mod startup;
mod suspension;
mod unique_name;
mod witness;

pub(crate) use run::main;

use primacy_core::Time;
use primacy_member::settings::Settings;
use primacy_member::status::Overview;
use primacy_store::records::directory::Member;
use primacy_store::records::releases::with_features;

/// This member's key.
fn member_key(snapshot: &Overview, settings: &Settings, now: Time) -> Member {
    with_features(primacy_api::patroni::member(snapshot, settings, now))
}
