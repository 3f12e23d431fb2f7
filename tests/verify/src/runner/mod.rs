//! `cargo verify`: runs all checks of the repository.
//!
//! The table of steps, which is the place to tune what runs by default, is in `steps.rs`.

mod clients;
mod execute;
mod failures;
mod fuzz;
mod installed;
mod javascript;
mod manual;
mod output;
mod progress;
mod results;
mod schedule;
mod scripts;
mod steps;

pub use schedule::{resume, run};
pub use steps::{QUICK_STEPS, Step, select, with_build};
