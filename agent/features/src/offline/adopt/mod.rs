//! `primacy adopt`: takes over a cluster from another manager, or a standalone server. The decisions are in
//! [`primacy_core::policy::adopt`].

mod access;
pub mod debian;
pub mod dns;
mod first;
mod members;
mod report;
pub mod revert;
pub mod running;
mod source;
pub mod stopped;

pub use report::Report;
pub use source::Adoption;
