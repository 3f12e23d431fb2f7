//! Consul as a store, and the registration of members as its services.

mod api;
mod keys;
pub(super) mod services;

pub(super) use keys::ConsulKeys;
