//! The agent's management of the local PostgreSQL instance.
//!
//! This crate is a layer of the `primacy` program.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests start their own programs"))]
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "only the agent uses this crate")]

pub mod instance;

use primacy_base::{config, host, status, telemetry};
use primacy_store::{peer, store};
