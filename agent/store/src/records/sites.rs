//! The sites of the members and witnesses.
//!
//! A member key has the site, as in Patroni, but expires with its agent. Each host therefore also publishes its site in a note.

use super::directory::{Contents, Member};
use super::member_key::field;
use primacy_core::Name;
use primacy_core::policy::sites::Sites;
use primacy_core::store::Target;
use primacy_member::settings::Settings;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The beginning of the notes' names.
pub const PREFIX: &str = "sites/";

#[derive(Serialize, Deserialize)]
struct Note {
    /// `None` if the host no longer has a site.
    site: Option<String>,
}

/// The name of a host's note.
pub fn note_name(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// The value of the note of a host in `site`.
pub fn note(site: Option<&str>) -> Value {
    serde_json::to_value(format::versioned(&Note { site: site.map(str::to_owned) })).unwrap_or_default()
}

/// The site in the value of a note.
pub fn site_in(note: &Value) -> Option<String> {
    Note::deserialize(note).ok()?.site
}

/// The site of each host that has one, including hosts that are down.
pub fn in_store(contents: &Contents) -> BTreeMap<Name, String> {
    let of_key = |key: &Member| key.get(field::SITE).known();
    let mut all: BTreeMap<&str, Option<String>> =
        contents.last_seen.iter().map(|(name, key)| (name.as_str(), of_key(key))).collect();
    all.extend(
        contents.notes.iter().filter_map(|(key, note)| Some((key.strip_prefix(PREFIX)?, site_in(note)))),
    );
    all.extend(contents.members.iter().map(|(name, key)| (name.as_str(), of_key(key))));
    all.into_iter().filter_map(|(name, site)| Some((name.into(), site?))).collect()
}

/// The sites that the member of `settings` knows; `None` if no host has one.
pub fn known(settings: &Settings, contents: &Contents) -> Option<Sites> {
    let mut members = in_store(contents);
    if !settings.client_only {
        members.remove(&settings.name);
        members.extend(settings.site.as_deref().map(|site| (settings.name.clone(), site.to_owned())));
    }
    (!members.is_empty()).then(|| Sites::new(settings.cross_site, members))
}

/// Whether a switchover to `target` may choose the member `name`, which has this `key`.
pub fn is_among(target: &Target, name: &str, key: &Member) -> bool {
    target.includes(name, key.get(field::SITE).known().as_deref())
}

/// Checks that a member runs in `site`.
///
/// # Errors
/// If none does. The text begins like Patroni's.
pub fn require_members(contents: &Contents, site: &str) -> Result<(), String> {
    let sites: BTreeSet<String> =
        contents.members.values().filter_map(|key| key.get(field::SITE).known()).collect();
    if sites.contains(site) {
        return Ok(());
    }
    let hint = if sites.is_empty() {
        "no running member has a site".to_owned()
    } else {
        format!("the running members are in {}", Vec::from_iter(sites).join(", "))
    };
    Err(format!("switchover is not possible: can not find members in site {site} ({hint})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_site_outlasts_the_member_key_and_a_running_member_overrides_it() {
        let mut contents = Contents::default();
        contents.update_note("sites/a", br#"{"site": "east"}"#);
        contents.update_note("sites/b", note(Some("east")).to_string().as_bytes());
        contents.update_note("sites/c", note(None).to_string().as_bytes());
        contents.update_note("sites/d", note(Some("east")).to_string().as_bytes());
        contents.update_member("b", br#"{"site": "west"}"#);
        contents.update_member("d", b"{}");
        assert_eq!(json!(in_store(&contents)), json!({"a": "east", "b": "west"}));
    }

    #[test]
    fn a_site_without_members_is_refused_with_the_known_ones() {
        let mut contents = Contents::default();
        for (name, site) in [("a", "west"), ("b", "west"), ("c", "east")] {
            contents.update_member(name, json!({"site": site}).to_string().as_bytes());
        }
        assert_eq!(require_members(&contents, "west"), Ok(()));
        assert!(require_members(&contents, "south").is_err_and(|why| why.ends_with("are in east, west)")));
    }
}
