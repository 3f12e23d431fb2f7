//! Derives bounded worlds from a user's cluster, as [`primacy_sim::cluster`] reads it.

mod bounds;
mod derive;
mod description;
mod outage;
mod settings;
#[cfg(test)]
mod tests;

pub(crate) use derive::{FAILOVER, LOSS, NO_COPY, outage_names, worlds};
pub(crate) use description::Description;
