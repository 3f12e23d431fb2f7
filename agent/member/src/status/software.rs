//! How well this host's locales and libraries suit the databases.

use std::collections::BTreeSet;

/// The state of the fitness watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SoftwareStatus {
    /// The mismatches with which a leader last served clients; `None` until one is known. A member that has only those answers
    /// as well as that leader.
    pub accepted: Option<BTreeSet<String>>,
    /// Clients are kept off this primary.
    pub holds_clients: bool,
    /// What this primary is doing about a changed collation, or why it cannot finish.
    pub repair: Option<String>,
    /// For a standby with other collation versions: the size of the indexes that it would have to verify before it admits clients.
    pub unverified_bytes: u64,
}
