//! The names of a cluster's keys.
//!
//! Primacy's records are below `PREFIX/primacy/`. Patroni's keys are directly below `PREFIX/`.

use primacy_core::store::Key;
use primacy_core::{Epoch, Name};

/// Builds and classifies the keys of one cluster.
#[derive(Clone, Debug)]
pub struct Paths {
    /// `/NAMESPACE/SCOPE/`, with both slashes.
    pub prefix: String,
}

/// The kind of data that a key holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// A record of the core.
    Record(Key),
    /// Patroni's `initialize`.
    Initialized,
    /// Patroni's `members/NAME`.
    Member(String),
    /// Patroni's `history`.
    History,
    /// Patroni's `config`: the dynamic configuration.
    Dynamic,
    /// Patroni's `failover`: a scheduled switchover.
    ScheduledSwitchover,
    /// A member's report to operators (elections, data loss, volume state, addresses), named by its key below `primacy/`.
    Note(String),
    /// A key that Primacy does not use.
    Other,
}

impl Paths {
    /// The key of a record.
    pub fn of(&self, key: &Key) -> String {
        let prefix = &self.prefix;
        match key {
            Key::Initialize => format!("{prefix}primacy/initialize"),
            Key::Lease => format!("{prefix}primacy/reign"),
            Key::Heartbeat => format!("{prefix}primacy/beat"),
            Key::Quorum => format!("{prefix}primacy/rule"),
            Key::Switchover => format!("{prefix}primacy/switchover"),
            Key::Leader => format!("{prefix}leader"),
            Key::Epoch(epoch) => format!("{prefix}primacy/epochs/{epoch}"),
            Key::WalSeal(name) => format!("{prefix}primacy/pledge/{name}"),
            Key::Member(name) => format!("{prefix}primacy/members/{name}"),
        }
    }

    /// The key of a report to operators.
    pub fn note(&self, name: &str) -> String {
        format!("{}primacy/{name}", self.prefix)
    }

    /// The full name of one of Patroni's keys, such as `config`.
    pub fn patroni(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Classifies a full key.
    pub fn meaning(&self, key: &[u8]) -> Meaning {
        let key = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix(&self.prefix));
        let Some(key) = key else { return Meaning::Other };
        let Some(relative) = key.strip_prefix("primacy/") else { return patroni_key(key) };
        let record = match relative.split_once('/') {
            None => match relative {
                "initialize" => Some(Key::Initialize),
                "reign" => Some(Key::Lease),
                "beat" => Some(Key::Heartbeat),
                "rule" => Some(Key::Quorum),
                "switchover" => Some(Key::Switchover),
                "procedure" | "tokens" => return Meaning::Note(relative.to_owned()),
                _ => None,
            },
            Some(("epochs", epoch)) => epoch.parse().ok().map(|epoch| Key::Epoch(Epoch(epoch))),
            Some(("pledge", name)) => Some(Key::WalSeal(Name::from(name))),
            Some(("members", name)) => Some(Key::Member(Name::from(name))),
            Some((
                "addresses" | "bootstrap" | "elections" | "generations" | "hosts" | "jobs" | "losses"
                | "removed" | "sites" | "split" | "volumes",
                _,
            )) => {
                return Meaning::Note(relative.to_owned());
            }
            Some(_) => None,
        };
        record.map_or(Meaning::Other, Meaning::Record)
    }
}

fn patroni_key(key: &str) -> Meaning {
    match key {
        "leader" => Meaning::Record(Key::Leader),
        "initialize" => Meaning::Initialized,
        "history" => Meaning::History,
        "config" => Meaning::Dynamic,
        "failover" => Meaning::ScheduledSwitchover,
        _ => match key.strip_prefix("members/") {
            Some(name) => Meaning::Member(name.to_owned()),
            None => Meaning::Other,
        },
    }
}
