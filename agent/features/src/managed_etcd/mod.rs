//! Managed etcd: the agent runs one etcd member on its host.
//!
//! The decisions are made by [`primacy_core::policy::etcd`]. These modules observe the cluster and carry them out.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `handle` | the supervisor's thread, and its connection to the agent |
//! | `launch`, `upkeep` | the supervisor while etcd is stopped, and while it runs |
//! | `supervisor`, `sampler` | the state that those two share; latency measurements |
//! | `commands`, `recovery` | the operations behind `primacy etcd` |
//! | `observer`, `comparison`, `rivals`, `lock`, `snapshots` | requests to the cluster |
//! | `versions`, `trial` | whether this host can run a member |
//! | `process`, `command_line`, `program`, `local` | the etcd process and its files |

mod command_line;
mod commands;
mod compaction;
mod comparison;
mod handle;
mod launch;
mod local;
mod lock;
mod metrics;
mod observer;
mod process;
mod program;
mod recovery;
pub mod report;
mod restart;
mod rivals;
mod sampler;
mod snapshots;
mod supervisor;
mod trial;
mod upkeep;
mod versions;

pub use commands::{
    Error, check_host, check_ports, check_restart, defragment, leave, preview_removal, remove,
    running_timing, save_snapshot, stop,
};
pub use comparison::{DAMAGE_HINT, differing_members};
pub use handle::Supervision;
pub use metrics::metrics;
pub use program::Program;
pub use recovery::Recovery;
pub use restart::restart;
pub use rivals::split_members;
