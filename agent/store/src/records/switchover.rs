//! Patroni's `failover` key, which holds a scheduled switchover. Patroni's tools also show, write and delete it.

use crate::backend::{Backend, StoreError, Write};
use jiff::Timestamp;
use primacy_core::store::Target;
use serde_json::{Value, json};
use std::fmt;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

const KEY: &str = "failover";

/// A switchover that waits in the store for the leader to start it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledSwitchover {
    /// The member that must be the leader at that time; any member if `None`.
    pub leader: Option<String>,
    /// The member to promote; the best standby if `None`.
    pub candidate: Option<String>,
    /// The site whose best standby is promoted. A candidate takes precedence.
    pub site: Option<String>,
    /// When it is due. `None` means immediately: patronictl writes that when it cannot reach any agent.
    pub at: Option<Timestamp>,
    /// It may lose slots and the rows of unlogged tables.
    pub accepts_loss: bool,
    /// The revision of the key.
    pub revision: i64,
}

impl ScheduledSwitchover {
    /// Parses the key's value. Returns `None` if it is invalid or names no member, which is how Patroni clears it.
    pub fn decode(value: &[u8], revision: i64) -> Option<ScheduledSwitchover> {
        let value: Value = serde_json::from_slice(value).ok()?;
        let text = |field: &str| value[field].as_str().filter(|text| !text.is_empty());
        let at = text("scheduled_at").map(str::parse).transpose().ok()?;
        let leader = text("leader").map(str::to_owned);
        let candidate = text("member").map(str::to_owned);
        if leader.is_none() && candidate.is_none() {
            return None;
        }
        let site = text("site").map(str::to_owned);
        let accepts_loss = value["accept_loss"] == true;
        Some(ScheduledSwitchover { leader, candidate, site, at, accepts_loss, revision })
    }

    /// The members among which it chooses.
    pub fn target(&self) -> Target {
        target(self.candidate.as_deref(), self.site.as_deref())
    }
}

/// The target of a request. As in Patroni, a candidate overrides a site.
pub fn target(candidate: Option<&str>, site: Option<&str>) -> Target {
    match (candidate, site) {
        (Some(name), _) => Target::Member(name.into()),
        (None, Some(site)) => Target::Site { site: site.to_owned() },
        (None, None) => Target::Best,
    }
}

impl fmt::Display for ScheduledSwitchover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            Some(at) => write!(f, "the switchover scheduled for {at}"),
            None => f.write_str("the switchover requested through etcd"),
        }
    }
}

/// Schedules a switchover, replacing any earlier one.
///
/// # Errors
/// If the store did not confirm the write.
pub async fn schedule(
    store: &impl Backend,
    leader: &str,
    to: &Target,
    at: Timestamp,
    accepts_loss: bool,
) -> Result<(), StoreError> {
    let mut value = match to {
        Target::Site { site } => json!({"leader": leader, "site": site, "scheduled_at": at.to_string()}),
        Target::Member(_) | Target::Best => {
            json!({"leader": leader, "member": to.member(), "scheduled_at": at.to_string()})
        }
    };
    if accepts_loss {
        value["accept_loss"] = json!(true);
    }
    let put = Write::Put(store.paths().patroni(KEY), value.to_string().into_bytes());
    store.compare_and_swap(Vec::new(), vec![put], REQUEST_TIMEOUT).await.map(drop)
}

/// Reads the scheduled switchover, if there is one.
///
/// # Errors
/// If the store is unreachable.
pub async fn read(store: &impl Backend) -> Result<Option<ScheduledSwitchover>, StoreError> {
    let entry = store.get(store.paths().patroni(KEY), REQUEST_TIMEOUT).await?;
    Ok(entry.and_then(|entry| ScheduledSwitchover::decode(&entry.value, entry.revision)))
}

/// Deletes `scheduled`. Returns false if the key has been changed or deleted since it was read.
///
/// # Errors
/// If the store did not confirm the deletion.
pub async fn remove(store: &impl Backend, scheduled: &ScheduledSwitchover) -> Result<bool, StoreError> {
    let key = store.paths().patroni(KEY);
    let unchanged = vec![(key.clone(), scheduled.revision)];
    store.compare_and_swap(unchanged, vec![Write::Delete(key)], REQUEST_TIMEOUT).await
}
