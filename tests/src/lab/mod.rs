//! Control of a running lab from outside: its hosts, commands on them, a WAL archive, and the agents' logs.

pub mod backup;
mod etcd_options;
mod handle;
pub mod interrupt;
pub mod journals;
pub mod logs;
pub mod program;
pub(crate) mod provision;
pub mod shell;

pub use etcd_options::EtcdOptions;
pub use handle::{Lab, Options, rerun_as_root, run_internal_process};
