//! The servers to which the entries of `[databases]` lead.

use super::console::Row;
use crate::config::Address;
use crate::store::directory::Directory;
use std::collections::BTreeMap;

/// Makes a `*` entry visible in `SHOW DATABASES`, which lists only the names in use. It fails if there is no such entry.
pub const REVEAL_WILDCARD: &str = "RECONNECT primacy_probe";

/// The address of each member's PostgreSQL.
pub struct Members(BTreeMap<String, Address>);

impl Members {
    /// Includes the members that are down.
    pub fn known_to(directory: &Directory) -> Members {
        let contents = directory.lock();
        let addresses = contents.last_seen.iter().chain(&contents.members).filter_map(|(name, member)| {
            member.address().map(|(host, port)| (name.clone(), Address { host, port }))
        });
        Members(addresses.collect())
    }

    /// The entries that may lead to `member`. PgBouncer can know it by another address, so only the address of another
    /// member excludes an entry.
    pub(super) fn leading_to<'a>(
        &self,
        member: &str,
        entries: impl Iterator<Item = &'a Row>,
    ) -> Vec<&'a Row> {
        let has = |entry: &Row, it: &Address| {
            entry.text("host") == it.host && entry.number("port") == u64::from(it.port)
        };
        let is_own = |entry: &Row| self.0.get(member).is_some_and(|address| has(entry, address));
        let mut found: Vec<_> =
            entries.filter(|entry| is_own(entry) || !self.0.values().any(|it| has(entry, it))).collect();
        if found.iter().any(|entry| is_own(entry)) {
            found.retain(|entry| is_own(entry));
        }
        found
    }
}
