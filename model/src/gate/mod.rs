//! Judges a user's cluster by the results of its worlds: the table of outages, and `--require`.

mod impact;
mod judge;
#[cfg(test)]
mod tests;

pub(crate) use judge::{applies, outages};
