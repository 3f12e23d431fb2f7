//! The sites of the members and witnesses.
//!
//! A member key has the site, as in Patroni, but expires with its agent. Each host therefore also publishes its site in a note.

use super::directory::{Contents, Member};
use super::member_key::field;
use crate::config::Settings;
use primacy_core::Name;
use primacy_core::policy::sites::Sites;
use primacy_core::store::View;
use primacy_postgres::format;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The beginning of the notes' names.
pub(super) const PREFIX: &str = "sites/";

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
pub(super) fn site_in(note: &Value) -> Option<String> {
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

/// The standby that a switchover to `site` promotes: an electable one if possible, then by priority and by WAL position.
///
/// # Errors
/// If no standby there can be promoted. The text begins like Patroni's.
pub fn switchover_target(
    contents: &Contents,
    view: &View,
    leader: &str,
    site: &str,
) -> Result<String, String> {
    let in_site =
        || contents.members.iter().filter(|(_, key)| key.get(field::SITE).known().as_deref() == Some(site));
    if in_site().next().is_none() {
        let mut sites: Vec<String> =
            contents.members.values().filter_map(|key| key.get(field::SITE).known()).collect();
        sites.sort();
        sites.dedup();
        let hint = if sites.is_empty() {
            "no running member has a site".to_owned()
        } else {
            format!("the running members are in {}", sites.join(", "))
        };
        return Err(format!("switchover is not possible: can not find members in site {site} ({hint})"));
    }
    let ranked =
        in_site().filter(|(name, key)| *name != leader && key.is_streaming()).filter_map(|(name, key)| {
            let record = view.members.get(&name.as_str().into()).filter(|record| record.priority > 0)?;
            let is_listed = view
                .quorum_record
                .as_ref()
                .is_some_and(|rule| rule.quorum.members.contains_key(&record.name));
            let is_direct = key.tags().replicate_from().is_none() && !key.is_set(field::DELAYED_REPLAY);
            Some((
                is_listed,
                is_direct && record.may_acknowledge(),
                record.priority,
                key.get(field::XLOG_LOCATION).known(),
                Reverse(name),
            ))
        });
    let best = ranked.max().map(|(.., Reverse(name))| name.clone());
    best.ok_or_else(|| format!("switchover is not possible: no good candidates have been found (no streaming standby in site {site} can be promoted)"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::store::Record;
    use primacy_core::{Config, Span};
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
    fn a_switchover_to_a_site_takes_its_best_standby() {
        let mut contents = Contents::default();
        let mut view = View::default();
        for (name, site, priority, state) in [
            ("a", "east", 1, ""),
            ("b", "west", 1, "streaming"),
            ("c", "west", 2, "streaming"),
            ("d", "west", 9, ""),
            ("e", "north", 0, "streaming"),
        ] {
            contents.update_member(
                name,
                json!({"site": site, "replication_state": state}).to_string().as_bytes(),
            );
            let defaults = Config::new(name.into(), Span::secs(5));
            let record = json!({"name": name, "copy": 1, "priority": priority, "sync_priority": defaults.sync_priority});
            view.put(
                Record::Member(serde_json::from_value(record).expect("a member record")),
                primacy_core::Revision(1),
            );
        }
        let target = |site| switchover_target(&contents, &view, "a", site);
        assert_eq!(target("west").as_deref(), Ok("c"));
        assert!(target("north").is_err_and(|why| why.contains("no streaming standby in site north")));
        assert!(target("east").is_err());
        assert!(target("south").is_err_and(|why| why.ends_with("are in east, north, west)")));
    }
}
