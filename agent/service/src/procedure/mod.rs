//! Carries out [procedures](primacy_core::policy::procedure).
//!
//! | Module | Responsibility |
//! |---|---|
//! | `runner` | each agent's loop around [`next`](primacy_core::policy::procedure::next) |
//! | [`rolling`], `restore`, `upgrade` | the work of each goal's stages |
//! | [`command`] | begins, follows and aborts a procedure from any host |

pub mod command;
mod restore;
pub mod rolling;
mod runner;
mod upgrade;

pub use runner::run;
pub use upgrade::old_directories;
