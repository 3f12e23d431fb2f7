//! Access to the real machine: clock, paths, processes, packages and PostgreSQL installations.

pub mod build;
pub mod command;
pub mod drivers;
pub mod packages;
pub mod paths;
pub mod postgres;
pub mod processes;
pub mod released;
pub mod stores;
pub mod time;
