//! The REST API, with Patroni's paths, status codes and documents, and the checks of `primacy doctor`.
//!
//! Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `serve`, `routes`, [`witness`] | the table of paths, each with its handler and its rule of access |
//! | `dashboard` | the page at `/ui` |
//! | `endpoints` | one handler for each path |
//! | `access` | passwords, certificates, the allowlist and the audit log |
//! | [`doctor`] | the collection of facts, and the rules that judge them |
//! | [`patroni`], `metrics` | Patroni's documents; the metrics of the node and of PostgreSQL |
//! | `state`, `request`, `response` | the handle of each feature; what handlers share |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

mod access;
mod dashboard;
pub mod doctor;
mod endpoints;
#[cfg(test)]
mod fuzz;
mod metrics;
pub mod patroni;
mod request;
mod response;
mod routes;
mod serve;
mod state;
pub mod witness;

pub use endpoints::reload::NUMBERED;
pub use serve::start;
pub use state::Api;
