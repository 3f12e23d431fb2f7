//! Creates the files of a new member for `primacy init`, `primacy join` and `primacy playground`, and those of a proxy
//! for `primacy setup-proxy`.
//!
//! Every check comes before the first write, and the configuration file is written last. A command that is interrupted
//! earlier has started nothing and begins again; one that is interrupted later only has to start the agent.

/// Tells the operator about a step or a choice, on stderr.
macro_rules! note {
    ($($format:tt)*) => {
        primacy_member::host::escape::notify(&format!($($format)*))
    };
}

mod address;
pub mod admission;
pub mod bootstrap_method;
mod client;
pub mod connection_string;
mod document;
pub mod from_backup;
mod huge_pages;
pub mod init;
mod install;
pub mod join;
mod member;
pub mod playground;
pub mod pooler;
mod ports;
mod programs;
pub mod protocol;
pub mod proxy;
mod render;
pub mod restore_files;
pub mod service;
mod sizing;

pub use huge_pages::HugePages;
pub use install::Installed;
pub use member::Options;
pub use sizing::Sizing;
