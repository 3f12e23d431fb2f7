//! Predicts the outage and the data loss that each kind of fault causes in a user's [cluster](crate::cluster).
//!
//! Each figure comes from seeded runs of the real core, with the invariants checked after every step.

mod cases;
mod fault;
mod html;
mod json;
mod plot;
mod prediction;
mod report;
#[cfg(test)]
mod tests;
mod text;
mod trial;

pub use cases::cases;
pub use fault::Fault;
pub use html::html;
pub use json::json;
pub use prediction::{Distribution, Effect, Point, predict, replay};
pub use report::{Limits, Report};
pub use text::{printable, sample_text, text};
pub use trial::{Intervention, Sample};
