//! What every part of a member's agent uses. Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`http`], [`metrics`] | the HTTP client and server; the Prometheus format |
//! | [`log`], [`journal`] | the log; the record of the node's inputs and events |
//! | [`status`] | the state of the node and of PostgreSQL, which the event loop shares with the rest of the agent |
//! | [`settings`], [`host`] | the validated configuration; the clock, directories and user of the agent |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

#[doc(hidden)]
pub mod fixtures;
pub mod host;
pub mod http;
pub mod journal;
pub mod log;
pub mod metrics;
pub mod settings;
pub mod status;
