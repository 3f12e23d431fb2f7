//! Proves the properties of the abstract model in `sim/src/spec` with Z3; see `docs/development/proof.md`.

mod clocks;
mod command;
mod encode;
mod examples;
mod induction;
mod query;
mod solver;
mod source;
#[cfg(test)]
mod tests;

pub(crate) use command::{Options, Proof};
