//! Injected bugs: deliberate defects that prove the simulator, the model checker and the core's tests effective.
//!
//! Each file in `sim/bugs` describes one bug as edits to function bodies; `sim/bugs/README.md` has the format. All
//! bugs are injected into one copy of the sources below `target/bugs`, which is built once. An environment variable
//! selects the active bug when a program of that copy runs. The shipped code contains none of this.
//!
//! A checker reports a violation with the line `caught by ID after COST: MESSAGE` on standard output. A checker that
//! takes `--seeds` also names the failing seed as `seed N` on standard error; the model checker ends `COST` with
//! `in world NAME`, and the replay of a saved plan with `of plan NAME`.

mod checker;
mod command;
mod definition;
mod inject;
mod repository;
mod results;
mod tokens;
mod workspace;

pub use checker::{Catch, Checker, RULES};
pub use command::{Options, command};
pub use definition::{Bug, Edit, all};
pub use repository::{commit, rotation};
