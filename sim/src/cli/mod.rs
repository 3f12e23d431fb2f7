//! The command line of `cargo sim`. These modules belong to the binary, not to the library.

pub(crate) mod args;
pub(crate) mod bench;
pub(crate) mod predict;
pub(crate) mod seeds;
pub(crate) mod single;
pub(crate) mod sweep;
pub(crate) mod verdict;
