//! The agent's access to the store and to other members, and Patroni's documents.
//!
//! This crate is a layer of the `primacy` program. Each module imports only modules from the rows below it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`peer`] | requests to other members |
//! | [`patroni`] | Patroni's documents and metrics |
//! | [`store`] | the cluster's records |
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

pub mod patroni;
pub mod peer;
pub mod store;

use primacy_base::{config, host, http, status, telemetry};
