//! The agent's part of a switchover: the checks before the core's, the schedule, and the wording of the answer.

pub mod execution;
pub mod losses;
pub mod patient;
