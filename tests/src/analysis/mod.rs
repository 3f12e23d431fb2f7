//! Pure functions that derive outages, data loss and split brain from the clients' history.

mod epoch_loss;
#[cfg(test)]
mod fixtures;
mod loss;
mod outage;
mod primaries;
mod writers;

pub use epoch_loss::{EpochLoss, epoch_losses};
pub use loss::{Loss, loss};
pub use outage::{Gap, MIN_OUTAGE_SECONDS, Outage, last_outage_end, outage, outages};
pub use primaries::{Overlap, PrimaryPeriod, last_unhealthy, overlaps, primary_periods};
pub use writers::{TwoWriters, Violation, two_writers};
