//! The event loop around the core: it waits for the next input, passes it to the [`Node`](primacy_core::Node) and
//! executes the resulting effects.
//!
//! The driver makes no decisions and depends on no async runtime. It reaches the outside through four traits, which the
//! agent implements with etcd, PostgreSQL and the guard, and the simulator with models of them.
//!
//! Regardless of these implementations, the driver guarantees the following to the core:
//!
//! - **Every request completes.** A store request is answered by its deadline, with an unknown outcome if necessary, and a
//!   late response is dropped. A PostgreSQL operation ends at most [`OPERATION_GRACE`] after its deadline. The guard has
//!   [`ARM_TIMEOUT`] to acknowledge a kill deadline. An inquiry is cancelled when the node closes it.
//! - **One operation runs at a time.** Starting an operation drops the future of the previous one, which cancels it.
//! - **Observations are not stale.** PostgreSQL is not probed during an operation. A probe that began earlier is dropped,
//!   because it could report the state before the operation.
//! - **The polling order is fixed**: configuration changes, the guard, store responses, operation results, the timer, then
//!   all other inputs. Simulated runs are therefore reproducible.
//!
//! Everything runs in the task that awaits [`run()`], so futures need not be `Send`.

#![forbid(unsafe_code)]

mod ports;
mod run;
mod tasks;
#[cfg(test)]
mod tests;
mod timeout;

pub use ports::{ARM_TIMEOUT, Clock, ExternalIo, OPERATION_GRACE, Postgres, Store};
pub use run::{Exit, run};
