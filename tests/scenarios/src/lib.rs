//! Fault scenarios as text files. The simulator runs each one and compares its trace with the file, line by line. The
//! lab runs those whose faults it can inject into real processes.
//!
//! ```text
//! # A primary whose host dies is replaced and rejoins as a standby.
//! ttl 5s
//! synchronous standbys 1
//! without failsafe
//! lasts 40s
//! 8s host dies primary for 12s
//! expect another primary
//! expect return by rewind
//! ----
//! the simulator's trace, from the first fault on
//! ```
//!
//! A fault is written as the report of a failing seed prints it. A host is named by its letter, or by its role at the
//! time of the fault: `primary`, `standby` (the first other host) or `other` (the remaining host).

mod aliases;
mod scenario;

pub use aliases::with_current_name;
pub use scenario::{Expect, ROLES, RejoinMethod, Scenario, Step, all, parse, read};
