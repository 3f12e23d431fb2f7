//! The agent's settings, host facilities, status, log and HTTP client.
//!
//! This crate is a layer of the `primacy` program. Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`http`], [`telemetry`], [`status`] | the HTTP client; log and journal; state shared with the event loop |
//! | [`config`], [`host`] | settings; clocks, directories and systemd |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

pub mod config;
#[doc(hidden)]
pub mod fixtures;
pub mod host;
pub mod http;
pub mod metrics;
pub mod status;
pub mod telemetry;
