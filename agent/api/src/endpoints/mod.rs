//! The handlers. `routes` gives each its path, and declares who may call it.

pub(crate) mod backup;
pub(crate) mod diagnostics;
pub(crate) mod dynamic;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod failsafe;
pub(crate) mod health;
pub(crate) mod join;
pub(crate) mod pooler;
pub(crate) mod reinitialize;
pub(crate) mod reload;
pub(crate) mod restart;
pub(crate) mod rotation;
pub(crate) mod routing;
pub(crate) mod status;
pub(crate) mod switchover;
pub(crate) mod upgrade;
pub(crate) mod wal;
pub(crate) mod warming;

/// Passes `body` to each parser of request bodies, and returns the status codes of those that reject it.
#[cfg(test)]
pub(crate) fn refusals(body: &[u8]) -> impl Iterator<Item = u16> {
    let refusals = [
        switchover::parse(body).err(),
        failover::parse(body).err(),
        reinitialize::parse(body).err(),
        restart::parse(body).err(),
        failsafe::parse(body).err(),
    ];
    refusals.into_iter().flatten().map(|response| response.code.as_u16())
}
