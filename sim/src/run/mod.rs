//! Executes a plan. Safety invariants are checked after every step. When the fault phase ends, all faults are
//! repaired and the cluster must become healthy.
//!
//! A [`Run`] knows when its next step is due, and the caller decides what happens in between: [`finish`]
//! skips ahead, while the madsim engine runs the agents' driver loops.

mod answers;
mod bias;
mod biased_fault;
mod cascade;
mod disturbance;
mod drain_phase;
mod excuses;
mod external;
mod handover_phase;
mod inquiries;
mod labels;
mod left_out;
mod losses;
mod lost_address;
mod lost_wal_phase;
mod merged_updates;
mod outcome;
mod phases;
mod procedure;
mod procedure_phase;
mod reads_phase;
mod reconfigure;
mod restore_fault;
mod restores;
mod rewritten;
mod rollback_phase;
mod routine;
mod setup;
mod sites;
mod slow_hosts;
mod stalled_standbys;
mod state;
mod step;
mod transitions;
mod unfit_phase;
mod watch_lag;

pub(crate) use answers::CRASH_FAILOVER;
pub use labels::event_label;
pub use outcome::{Counts, Outcome};
pub(crate) use phases::panic_message;
pub use phases::{finish, run};
pub use restores::{RESTORE_SEEDS, restore_seed};
pub(crate) use setup::validate;
pub use state::Run;
