//! The servers to which the entries of `[databases]` lead.

use super::commands::Destinations;
use super::console::Row;
use primacy_member::settings::Address;
use primacy_store::records::directory::Directory;
use std::collections::BTreeMap;

/// Makes a `*` entry visible in `SHOW DATABASES`, which lists only the names in use. It fails if there is no such entry.
pub(crate) const REVEAL_WILDCARD: &str = "RECONNECT primacy_probe";

/// The address of each member's PostgreSQL.
pub struct Members(BTreeMap<String, Address>);

impl Members {
    /// Includes the members that are down.
    pub fn known_to(directory: &Directory) -> Members {
        let contents = directory.get();
        let members = contents.last_seen.iter().chain(&contents.members);
        Members(members.filter_map(|(name, member)| Some((name.clone(), member.address()?))).collect())
    }

    /// Checks the entries of the files of `primary` and `candidate`. Entries that are the same in both serve other purposes. If the
    /// first file has the primary's published address, the second must have the candidate's; otherwise PgBouncer may know any other.
    pub(super) fn follow(&self, primary: (&str, &Destinations), candidate: (&str, &Destinations)) -> bool {
        candidate.1.iter().any(|(name, to)| {
            let from = primary.1.get(name);
            // A member on PgBouncer's own host may be reached through loopback or its socket.
            let is_local = to.0.is_empty()
                || to.0.starts_with(['/', '@'])
                || ["localhost", "127.0.0.1", "::1"].contains(&to.0.as_str());
            match (from.and_then(|from| self.at(from)), self.at(to)) {
                _ if from == Some(to) => false,
                (Some(old), _) if old != primary.0 => false,
                (_, Some(new)) => new == candidate.0,
                (Some(_), None) => {
                    is_local && self.0.get(candidate.0).is_some_and(|it| u64::from(it.port) == to.1)
                }
                (None, None) => true,
            }
        })
    }

    /// The member that has published this address.
    pub(super) fn at(&self, (host, port): &(String, u64)) -> Option<&str> {
        let mut members = self.0.iter();
        members.find(|(_, it)| it.host == *host && u64::from(it.port) == *port).map(|(name, _)| name.as_str())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_must_move_to_the_candidate() {
        let members =
            Members(["a", "b", "c"].map(|it| (it.into(), Address { host: it.into(), port: 5432 })).into());
        let file = |host: &str, port| {
            Destinations::from([("app".into(), (host.into(), port)), ("reports".into(), ("b".into(), 5432))])
        };
        for (from, to, port, follows) in [
            ("a", "b", 5432, true),
            ("a", "/run/postgresql", 5432, true),
            ("a.example", "b.example", 5432, true),
            ("a", "a", 5432, false),
            ("a.example", "a.example", 5432, false),
            ("a", "c", 5432, false),
            ("a", "b", 5423, false),
            ("a", "bb", 5432, false),
        ] {
            assert_eq!(
                members.follow(("a", &file(from, 5432)), ("b", &file(to, port))),
                follows,
                "{to}:{port}"
            );
        }
    }
}
