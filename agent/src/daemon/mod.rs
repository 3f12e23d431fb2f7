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
mod unique_name;
mod witness;

pub(crate) use run::main;

use crate::config::Settings;
use crate::status::Overview;
use crate::store::directory::Member;
use crate::store::releases::with_features;
use primacy_core::Time;

/// This member's key.
fn member_key(snapshot: &Overview, settings: &Settings, now: Time) -> Member {
    with_features(crate::patroni::member(snapshot, settings, now))
}
