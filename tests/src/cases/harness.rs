//! The interface that cases are written against.

pub use crate::cluster::{Cluster, Node, TIMEOUT, member_config};
pub use crate::lab::backup::{Archive, Tool};
pub use crate::lab::shell::{Job, Output, Shell, wait_for, wait_until};
pub use crate::system::processes::{Signal, Target};

/// One regression case. It fails by returning an error or by panicking.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// The case's name on the command line.
    pub name: &'static str,
    /// Whether the default `cargo verify` runs it.
    pub quick: bool,
    pub(super) run: fn(&Cluster) -> anyhow::Result<()>,
}

impl Case {
    /// A case for every `cargo verify`.
    pub const fn quick(name: &'static str, run: fn(&Cluster) -> anyhow::Result<()>) -> Case {
        Case { name, quick: true, run }
    }

    /// A case for `cargo verify --full` only.
    pub const fn full(name: &'static str, run: fn(&Cluster) -> anyhow::Result<()>) -> Case {
        Case { name, quick: false, run }
    }
}
