//! Facilities of the local host.

pub mod account;
pub mod clock;
pub mod directories;
pub mod escape;
pub mod files;
pub mod init;
pub mod machine;
pub mod majors;
pub mod memory;
pub mod open_files;
pub mod page_cache;
pub mod priority;
pub mod process;
pub mod program_names;
pub mod random;
pub mod secret;
pub mod service_user;
pub mod systemd;
pub mod tasks;
