//! The [`Backend`](crate::backend::Backend) for stores whose keys cannot supply the core's revisions.
//!
//! The core's records are in one document, at the key `primacy/document`; see [`primacy_core::policy::document`]. Patroni's keys and
//! the members' reports stay separate keys, which change atomically with the document. Each has the store's own revision, which
//! orders only the versions of that key.

mod client;
mod layout;
mod native;

pub(crate) use client::DocumentClient;
pub(super) use layout::key;
pub(super) use native::{Listing, Native, Node};
