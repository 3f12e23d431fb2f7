//! Configuration keys, and their changes at run time.

pub(super) mod config;
pub(super) mod keys;
pub(super) mod reconfigure;
