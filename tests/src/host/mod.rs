//! A simulated host: its init process, services and files.
//!
//! A host has its own PID, mount, IPC, UTS and network namespaces. Its [`init`] process is the service
//! manager. When init exits, the kernel kills every other process on the host at once. This simulates the
//! loss of a machine, and ensures that no process outlives the lab.

pub mod init;
pub mod managed_etcd;
mod service;
pub mod settings;
pub mod store;
pub mod volume;

pub use service::{InitCommand, Service, Unit};
