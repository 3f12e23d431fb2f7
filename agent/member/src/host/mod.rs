//! The agent's clock, tasks, directories and user on its host.

pub mod account;
pub mod clock;
pub mod directories;
pub mod escape;
pub mod init;
pub mod machine;
pub mod majors;
pub mod priority;
pub mod program_names;
pub mod secret;
pub mod service_user;
pub mod tasks;
