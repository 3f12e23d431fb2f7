//! The interface that cases are written against.

mod cluster;
mod node;

pub use self::cluster::Cluster;
pub use self::node::Node;
pub use crate::backup::{Archive, Tool};
pub use crate::keeper::protocol::{Signal, Target};
pub use crate::shell::{Job, Output, Shell, wait_for, wait_until};

/// Seconds that the harness waits for a state change. Generous, so that a busy machine does not fail a case.
pub const TIMEOUT: u64 = 120;

/// One regression case. It fails by returning an error or by panicking.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Its name on the command line.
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
