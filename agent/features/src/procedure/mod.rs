//! Carries out [procedures](primacy_core::policy::procedure).
//!
//! | Module | Responsibility |
//! |---|---|
//! | `runner` | each agent's loop around [`next`](primacy_core::policy::procedure::next) |
//! | `work` | does the work that is due, and stores the member's report |
//! | [`rolling`], `restore`, `upgrade` | each goal's `Task`: the work of its stages |
//! | [`command`] | begins, follows and aborts a procedure from any host |

pub mod command;
mod restore;
pub mod rolling;
mod runner;
mod upgrade;
mod work;

pub use runner::run;
pub use upgrade::old_directories;
pub use work::Features;
