//! Inspects and signals the server's processes without SQL.

pub(crate) mod activity;
pub(crate) mod children;
pub(crate) mod exit;
pub(crate) mod log;
pub(crate) mod ping;
pub(crate) mod postmaster;
pub(crate) mod restore_command;
pub(crate) mod silence;

pub(crate) use postmaster::Postmaster;
