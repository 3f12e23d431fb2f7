//! The command line of `cargo sim`. These modules belong to the binary, not to the library.

pub mod args;
pub mod bench;
pub mod predict;
pub mod seeds;
pub mod single;
pub mod sweep;
pub mod verdict;
