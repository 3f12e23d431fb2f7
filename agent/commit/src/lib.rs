//! The commit library as a file. The agent loads it into PostgreSQL with `LD_PRELOAD`, and the packages install a copy.
//!
//! Its source is in `library/`, and `build.rs` compiles it.
#![forbid(unsafe_code)]

mod names;

pub use names::{CHECK_ANSWER, CHECK_VARIABLE, ENFORCE_PARAMETER};

/// The shared object; empty on an architecture that it does not support.
pub static LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/library.so"));

/// The name of its file.
pub const FILE_NAME: &str = "libprimacy_commit.so";

/// The directory of the packaged copy, below the prefix that also has `bin/primacy`.
pub const PACKAGE_DIR: &str = "lib/primacy";
