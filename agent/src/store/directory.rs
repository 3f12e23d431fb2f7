//! What the keys that other tools know say just now: where members are, who leads, how it came to be.

use super::dynamic::{Section, Stored};
use crate::control::switchover::ScheduledSwitchover;
use crate::status::Notes;
use primacy_core::{Epoch, Name};
use primacy_postgres::Upstream;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, watch};

/// Shared by everything that looks at it.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<Contents>>);

/// See [`Directory`].
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The members that are there, by name.
    pub members: BTreeMap<String, Member>,
    /// Notified when a member key is written.
    pub member_changed: Arc<Notify>,
    /// Where members have last been, also those that have gone.
    pub last_seen: BTreeMap<String, Member>,
    /// The value and the lease of the `leader` key.
    pub leader: Option<(String, Option<i64>)>,
    /// Patroni's `history`.
    pub history: Vec<Value>,
    /// The dynamic configuration, as far as it makes sense. Changes can be waited for.
    pub dynamic: watch::Sender<Option<Stored>>,
    /// The last one that was there.
    pub last_dynamic: Option<Section>,
    /// See [`ScheduledSwitchover`].
    pub planned: Option<ScheduledSwitchover>,
    /// Told when that key was written.
    pub planned_anew: Arc<Notify>,
    /// What members say to people, by key below `primacy/`.
    pub notes: Notes,
    /// When the store last answered, in seconds since 1970.
    pub answered: u64,
}

/// A member as it describes itself to other tools. Fields that aren't known here are kept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// `postgres://HOST:PORT/DATABASE`
    pub conn_url: String,
    /// `http://HOST:PORT/patroni`
    pub api_url: String,
    /// `running`, `stopped` and so on.
    pub state: String,
    /// `primary`, `replica`, `uninitialized`.
    pub role: String,
    /// Everything else.
    #[serde(flatten)]
    pub more: serde_json::Map<String, Value>,
}

impl Member {
    /// Host and port of its PostgreSQL.
    pub fn address(&self) -> Option<(String, u16)> {
        host_and_port(&self.conn_url)
    }

    /// `host:port` of its REST interface, after `https://` if it wants TLS.
    pub fn api_address(&self) -> Option<String> {
        let (host, port) = host_and_port(&self.api_url)?;
        let scheme = if self.api_url.starts_with("https://") { "https://" } else { "" };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Some(format!("{scheme}{host}:{port}"))
    }

    /// Host and port of its REST interface.
    pub fn agent_address(&self) -> Option<(String, u16)> {
        host_and_port(&self.api_url)
    }

    /// The host that its agent runs on.
    pub fn host(&self) -> Option<String> {
        Some(self.agent_address()?.0)
    }

    /// A number among the other fields.
    pub fn number(&self, field: &str) -> Option<u64> {
        self.more.get(field).and_then(Value::as_u64)
    }

    /// A text among the other fields.
    pub fn text(&self, field: &str) -> Option<&str> {
        self.more.get(field).and_then(Value::as_str)
    }
}

/// `scheme://host:port/…`
fn host_and_port(url: &str) -> Option<(String, u16)> {
    let rest = url.split_once("://")?.1;
    let authority = rest.split(['/', '?']).next()?;
    let authority = authority.rsplit_once('@').map_or(authority, |(_, after)| after);
    let (host, port) = authority.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']').to_owned(), port.parse().ok()?))
}

impl Directory {
    /// A look at it. Never held over an await.
    pub fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contents {
    /// A member wrote its key; garbage counts as missing.
    pub fn see_member(&mut self, name: &str, value: &[u8]) {
        match serde_json::from_slice::<Member>(value) {
            Ok(member) => {
                self.member_changed.notify_one();
                self.last_seen.insert(name.to_owned(), member.clone());
                self.members.insert(name.to_owned(), member);
            }
            Err(_) => drop(self.members.remove(name)),
        }
    }

    /// A standby with `clonefrom` that streams in this reign, and so has nothing that was never elected: a new copy for `me` takes
    /// no time of the primary's. Members that begin at once are spread over them.
    pub fn to_copy_from(&self, me: &Name, reign: Epoch) -> Option<(String, Upstream)> {
        // A copy ends with what its source has replayed, and the primary has to have what follows.
        let is_close = |(received, replayed): (u64, u64)| received - received.min(replayed) <= 16 << 20;
        let offers = |(name, member): &(&String, &Member)| {
            name.as_str() != me.as_str()
                && member.more.get("tags").is_some_and(|tags| tags["clonefrom"] == true)
                && member.text("replication_state") == Some("streaming")
                && member.number("timeline") == Some(reign.0.into())
                && member.number("xlog_location").zip(member.number("replay_lsn")).is_some_and(is_close)
        };
        let there: Vec<_> = self.members.iter().filter(offers).collect();
        let turn = me.as_str().bytes().map(usize::from).sum::<usize>();
        let (name, member) = there.get(turn.checked_rem(there.len())?)?;
        let (host, port) = member.address()?;
        Some(((*name).clone(), Upstream { host, port }))
    }

    /// Garbage counts as missing.
    pub fn see_note(&mut self, name: &str, value: &[u8]) {
        match serde_json::from_slice(value) {
            Ok(value) => drop(self.notes.insert(name.to_owned(), value)),
            Err(_) => drop(self.notes.remove(name)),
        }
    }

    /// None if the key isn't there; garbage counts as that.
    pub fn see_dynamic(&mut self, stored: Option<Stored>) {
        if let Some(stored) = &stored {
            self.last_dynamic = Some(stored.section.clone());
        }
        self.dynamic.send_if_modified(|known| {
            let changed = *known != stored;
            *known = stored;
            changed
        });
    }

    /// The newest changes of timeline, as many as people want to be shown.
    pub fn shortened(&self, mut history: Vec<Value>) -> Vec<Value> {
        let most = self
            .dynamic
            .borrow()
            .as_ref()
            .and_then(|stored| stored.section.get("max_timelines_history")?.as_u64());
        let most = most.and_then(|most| usize::try_from(most).ok()).filter(|most| *most > 0);
        history.split_off(most.map_or(0, |most| history.len().saturating_sub(most)))
    }

    /// Garbage counts as missing.
    pub fn see_history(&mut self, value: &[u8]) {
        self.history = serde_json::from_slice(value).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_standby_that_offers_it_and_streams_in_this_reign_is_copied() {
        let mut contents = Contents::default();
        let key = |name: &str, offers: bool, state: &str, timeline: u32| {
            json!({"conn_url": format!("postgres://{name}:1/x"), "replication_state": state, "timeline": timeline,
                "tags": {"clonefrom": offers},
                "xlog_location": 9 << 20, "replay_lsn": 8 << 20})
            .to_string()
        };
        for (name, offers, state, timeline) in [
            ("a", true, "", 3),
            ("b", false, "streaming", 3),
            ("c", true, "streaming", 2),
            ("me", true, "streaming", 3),
        ] {
            contents.see_member(name, key(name, offers, state, timeline).as_bytes());
        }
        let source =
            |contents: &Contents| contents.to_copy_from(&"me".into(), Epoch(3)).map(|(name, _)| name);
        assert_eq!(source(&contents), None);
        let late = key("e", true, "streaming", 3).replace("9437184", "94371840");
        contents.see_member("e", late.as_bytes());
        assert_eq!(source(&contents), None, "it replays late");
        contents.see_member("d", key("d", true, "streaming", 3).as_bytes());
        assert_eq!(source(&contents).as_deref(), Some("d"));
    }

    #[test]
    fn addresses_are_taken_from_urls() {
        let cases = [
            ("postgres://127.0.0.1:5391/postgres", Some(("127.0.0.1", 5391))),
            ("postgres://u:p@[::1]:5432/postgres?x=y", Some(("::1", 5432))),
            ("http://a:8008", Some(("a", 8008))),
            ("a:1", None),
            ("http://a/patroni", None),
        ];
        for (url, expected) in cases {
            assert_eq!(host_and_port(url), expected.map(|(host, port)| (host.to_owned(), port)), "{url}");
        }
    }
}
