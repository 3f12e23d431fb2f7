//! Consul as a store, and the registration of members as its services.

mod api;
mod keys;
pub(crate) mod services;

pub(crate) use keys::ConsulKeys;
