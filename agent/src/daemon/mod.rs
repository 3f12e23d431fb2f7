//! The `primacy agent` command: builds the agent's components, connects them and runs the event loop.

mod callbacks;
pub mod checks;
mod cluster_mode;
pub mod formats;
mod io;
mod reload;
mod rename;
mod run;
mod signals;
mod startup;
mod unique_name;
pub mod upgrade;
mod witness;

pub use run::main;
