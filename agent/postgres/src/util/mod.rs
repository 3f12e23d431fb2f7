//! Utilities that know nothing about the state of an instance.

pub(crate) mod bytes;
pub(crate) mod child_process;
pub(crate) mod dirs;
pub(crate) mod files;
pub(crate) mod hostaddr;
pub mod layout;
pub(crate) mod parser;
pub(crate) mod password;
pub mod programs;
pub(crate) mod progress;
pub(crate) mod quoting;
pub(crate) mod shared;
pub(crate) mod syncfs;
