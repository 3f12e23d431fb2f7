//! The interface that cases are written against.

pub use crate::cluster::{Cluster, Node, TIMEOUT, member_config};
pub use crate::lab::backup::{Archive, Tool};
pub use crate::lab::shell::{Job, Output, Shell, wait_for, wait_until};
pub use crate::system::processes::{Signal, Target};
pub use crate::system::stores::Store;

/// One regression case. It fails by returning an error or by panicking.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// The case's name on the command line.
    pub name: &'static str,
    /// Whether `cargo verify --ci` runs it.
    pub quick: bool,
    /// The store that it needs, if it does not use the lab's.
    pub(super) store: Option<Store>,
    /// Whether it needs the [spare hosts](crate::network::SPARES).
    pub(super) has_spares: bool,
    pub(super) run: fn(&Cluster) -> anyhow::Result<()>,
}

impl Case {
    /// A case for `cargo verify --ci` and `--full`.
    pub const fn quick(name: &'static str, run: fn(&Cluster) -> anyhow::Result<()>) -> Case {
        Case { name, quick: true, store: None, has_spares: false, run }
    }

    /// A case for `cargo verify --full` only.
    pub const fn full(name: &'static str, run: fn(&Cluster) -> anyhow::Result<()>) -> Case {
        Case { name, quick: false, store: None, has_spares: false, run }
    }

    /// Gives the lab its spare hosts.
    pub(crate) const fn with_spares(self) -> Case {
        Case { has_spares: true, ..self }
    }

    /// Runs the case on `store`.
    pub const fn on(self, store: Store) -> Case {
        Case { store: Some(store), ..self }
    }
}
