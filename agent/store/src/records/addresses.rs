//! The members of a cluster and their last known addresses.
//!
//! A member key expires soon after its agent has stopped or lost contact with the store, while its PostgreSQL may still run.
//! Each member therefore also publishes its addresses in a note, and keeps a copy of everyone's in its run directory.

use super::directory::Contents;
use primacy_core::store::View;
use primacy_member::host::directories::locate_run_dir;
use primacy_member::settings::{Address, Settings};
use primacy_member::status::routing::MemberUrls;
use primacy_os::format;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The file in the run directory that has the copy.
pub const FILE: &str = "member-addresses.json";

/// The members by name, with their addresses if those are known.
pub type Addresses = BTreeMap<String, Option<MemberUrls>>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Saved {
    urls: Addresses,
    /// Older agents saved only the host of each member.
    members: BTreeMap<String, SavedHost>,
}

#[derive(Deserialize)]
struct SavedHost {
    host: String,
}

/// The name and value of the note in which a member publishes its addresses.
pub fn note(settings: &Settings) -> (String, Value) {
    note_of(settings.name.as_str(), &urls_at(settings, None))
}

/// Like [`note`], for any member.
pub(crate) fn note_of(name: &str, urls: &MemberUrls) -> (String, Value) {
    (format!("addresses/{name}"), serde_json::to_value(format::versioned(urls)).unwrap_or_default())
}

/// This member's addresses, or the same ports on another `host`.
pub fn urls_at(settings: &Settings, host: Option<&str>) -> MemberUrls {
    let at = |own: &Address| Address { host: host.unwrap_or(&own.host).to_owned(), port: own.port };
    let scheme = if settings.rest.tls.is_some() { "https" } else { "http" };
    MemberUrls {
        api_url: format!("{scheme}://{}/patroni", at(&settings.rest.connect)),
        conn_url: format!("postgres://{}/", at(&settings.postgres.connect)),
    }
}

/// Every member of which the store has a trace, except those that `primacy forget` has recorded as removed.
pub fn in_store(contents: &Contents, view: &View) -> Addresses {
    let mut all: Addresses = view.members.keys().map(|name| (name.to_string(), None)).collect();
    all.extend(view.lease.iter().map(|lease| (lease.holder.to_string(), None)));
    all.extend(contents.last_seen.iter().map(|(name, key)| (name.clone(), Some(key.urls()))));
    for (key, value) in &contents.notes {
        if let Some(name) =
            key.strip_prefix("addresses/").filter(|name| !contents.members.contains_key(*name))
        {
            all.insert(name.to_owned(), MemberUrls::deserialize(value).ok());
        }
    }
    all.retain(|name, _| !name.is_empty() && !is_removed(contents, name));
    all
}

/// The members that `primacy forget` or the removal of their host has recorded, and that have not returned.
pub fn removed(contents: &Contents) -> impl Iterator<Item = &str> {
    let marked = contents.notes.keys().filter_map(|key| key.strip_prefix("removed/"));
    marked.filter(|name| is_removed(contents, name))
}

fn is_removed(contents: &Contents, name: &str) -> bool {
    !contents.members.contains_key(name) && contents.notes.contains_key(&format!("removed/{name}"))
}

/// Adds the members in `older` to `newer`, and their addresses where `newer` has none.
pub fn merge(mut newer: Addresses, older: Addresses) -> Addresses {
    for (name, urls) in older {
        let known = newer.entry(name).or_default();
        *known = known.take().or(urls);
    }
    newer
}

/// The members that the store or this host knows, including the member of `settings`. Without a store, pass empty values.
pub fn known(settings: &Settings, contents: &Contents, view: &View) -> Addresses {
    let mut all = in_store(contents, view);
    if settings.client_only {
        return all;
    }
    if !settings.witness {
        all.insert(settings.name.to_string(), Some(urls_at(settings, None)));
    }
    let run_dir = locate_run_dir(&settings.postgres.data_dir, settings.postgres.run_dir.as_deref());
    let mut saved = decode(settings, &std::fs::read(run_dir.join(FILE)).unwrap_or_default());
    saved.retain(|name, _| !is_removed(contents, name));
    merge(all, saved)
}

/// Whether this host has a readable [`FILE`], which shows that it knows the members even if it names none.
pub fn has_file(settings: &Settings) -> bool {
    let file = std::fs::read(settings.postgres.run_dir().join(FILE));
    file.is_ok_and(|file| format::decode::<Saved>(&file).is_ok())
}

/// Reads the contents of [`FILE`]. A member of which only the host is known is expected at this member's ports.
pub fn decode(settings: &Settings, file: &[u8]) -> Addresses {
    let Saved { urls, members } = format::decode(file).unwrap_or_default();
    let guess = |(name, SavedHost { host })| {
        (name, (host != settings.postgres.connect.host).then(|| urls_at(settings, Some(&host))))
    };
    merge(urls, members.into_iter().map(guess).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        let file = "scope: x\nname: a\nrestapi: {listen: '127.0.0.1:8008'}\netcd3: {host: '127.0.0.1'}\npostgresql:\n  \
                    listen: 127.0.0.1:5432\n  data_dir: /data\n";
        Settings::parse(file).expect("a valid file")
    }

    #[test]
    fn a_member_is_known_after_its_key_has_expired_until_it_is_removed() {
        let mut contents = Contents::default();
        let (key, value) = note(&settings());
        contents.update_note(&key, value.to_string().as_bytes());
        let found = in_store(&contents, &View::default());
        assert_eq!(found["a"].as_ref().expect("addresses").conn_url, "postgres://127.0.0.1:5432/");
        contents.update_note("removed/a", br#"{"name": "a"}"#);
        assert!(in_store(&contents, &View::default()).is_empty());
        contents.update_member("a", br#"{"conn_url": "postgres://127.0.0.2:5432/postgres"}"#);
        let found = in_store(&contents, &View::default());
        assert_eq!(found["a"].as_ref().expect("addresses").conn_url, "postgres://127.0.0.2:5432/postgres");
    }

    #[test]
    fn reads_the_released_file() {
        let file = primacy_member::fixtures::init_fixture(&format!("data.run/{FILE}"));
        assert_eq!(decode(&settings(), file.as_bytes()).keys().collect::<Vec<_>>(), ["db1", "db3"]);
        let file = primacy_member::fixtures::release_fixture(&format!("data.run/{FILE}"));
        assert_eq!(decode(&settings(), file.as_bytes()).into_values().flatten().count(), 2);
    }

    #[test]
    fn the_file_of_an_older_agent_names_its_members() {
        let file = br#"{"members": {"b": {"host": "127.0.0.2"}, "c": {"host": "127.0.0.1"}}}"#;
        let found = decode(&settings(), file);
        assert_eq!(found["b"].as_ref().expect("addresses").api_url, "http://127.0.0.2:8008/patroni");
        assert_eq!(found["c"], None, "a member on this host has other ports");
    }
}
