//! The REST API, with Patroni's paths, status codes and documents.
//!
//! `serve` accepts connections, `routes` maps requests to handlers, and `access` enforces the rule that each route
//! declares. `ui` is the dashboard.

mod access;
mod audit;
mod auth;
mod backup;
mod diagnostics;
mod dynamic;
mod error_texts;
mod events;
mod failover;
mod failsafe;
mod health;
mod join;
mod origin;
pub(crate) mod pooler;
mod reinitialize;
mod reload;
mod request;
mod response;
mod restart;
mod rotation;
mod routes;
mod routing;
mod serve;
mod state;
mod status;
mod switchover;
mod ui;
mod upgrade;
mod wal;
mod warming;
pub mod witness;

pub use reload::NUMBERED;
pub use serve::start;
pub use state::Api;

/// Passes `body` to each parser of request bodies, and returns the status codes of those that reject it.
#[cfg(test)]
pub fn refusals(body: &[u8]) -> impl Iterator<Item = u16> {
    let refusals = [
        switchover::parse(body).err(),
        failover::parse(body).err(),
        reinitialize::parse(body).err(),
        restart::parse(body).err(),
        failsafe::parse(body).err(),
    ];
    refusals.into_iter().flatten().map(|response| response.code.as_u16())
}
