//! Publishes this member for Patroni's tools: `members/NAME` and, on the leader, `leader`, `sync` and a missing `config`.
//!
//! The first two keys are attached to the member's store lease, so they expire after the agent has stopped. No
//! failover decision depends on them.

use super::lease::SharedLease;
use crate::backend::{Backend, Cause, LeaseId, StoreError, Write};
use crate::records::directory::{Directory, Member};
use crate::records::member_key::field;
use crate::records::patroni_keys::{self, Published};
use crate::records::transaction::unchanged;
use crate::records::{dynamic_config, hosts};
use primacy_core::store::{Key, QuorumRecord, Versioned};
use primacy_core::{Name, Revision, Span};
use primacy_member::host::clock::{duration, sleep, span};
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Endpoint, StoreKind, pause};
use primacy_member::status::Notes;
use primacy_member::status::progress::ProgressReport;
use rustix::process::{Signal, getpid, kill_process};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(400);

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The minimum interval between writes of the member key while only WAL positions or progress counters change.
const POSITION_INTERVAL: Duration = Duration::from_secs(3);

/// How long writes wait for a change of the leader. On Kubernetes all keys are in one object, so they would delay the new leader's.
const YIELD_TIME: Duration = Duration::from_millis(1_500);

/// The fields of the member key that change continuously.
const POSITION_FIELDS: [&str; 4] =
    [field::XLOG_LOCATION.name(), field::RECEIVE_LSN.name(), field::REPLAY_LSN.name(), field::ARCHIVE.name()];

/// Reduces a member key to the fields whose changes are published immediately.
fn without_positions(mut member: Member) -> Member {
    POSITION_FIELDS.iter().for_each(|field| drop(member.more.shift_remove(*field)));
    // Keep the name of the running operation, but not its progress.
    let operation = member.get(field::PROGRESS).known().map(|progress| progress.what);
    member.set(field::PROGRESS, operation.map(|what| ProgressReport { what, ..ProgressReport::default() }));
    member
}

/// The REST endpoint in `stored` if it differs from our own, which means that another agent uses this member's name.
fn duplicate_agent(own: &Member, stored: Option<&Member>) -> Option<Endpoint> {
    stored?
        .api_endpoint()
        .filter(|endpoint| own.api_endpoint().is_none_or(|own| own.address != endpoint.address))
}

/// The task that publishes one member.
pub(crate) struct Publisher<B> {
    client: B,
    settings: LiveSettings,
    me: Name,
    directory: Directory,
    lease: SharedLease,
    /// The lifetime with which the current lease was granted.
    lease_ttl: Duration,
    /// The last [`Published::ttl`].
    node_ttl: Span,
    renewed_at: Instant,
    last_write: Option<MemberWrite>,
    written_notes: Notes,
    /// The revision of the quorum record for which `sync` was last written, and whether a synchronous mode was configured.
    written_sync: Option<(Revision, bool)>,
    reported_duplicate: Option<(Endpoint, std::time::Instant)>,
    /// When a failure that needs an operator was last logged.
    reported_failure: Option<Instant>,
}

/// A completed write of the member key.
struct MemberWrite {
    member: Member,
    lease: LeaseId,
    at: Instant,
}

impl<B: Backend> Publisher<B> {
    pub(crate) fn new(client: B, settings: LiveSettings, directory: Directory, lease: SharedLease) -> Self {
        let current = settings.get();
        Publisher {
            client,
            settings,
            me: current.name.clone(),
            directory,
            lease,
            lease_ttl: duration(current.core.ttl),
            node_ttl: Span::ZERO,
            renewed_at: Instant::now(),
            last_write: None,
            written_notes: Notes::new(),
            written_sync: None,
            reported_duplicate: None,
            reported_failure: None,
        }
    }

    /// Runs until the sender of `state` is dropped.
    pub(crate) async fn run(mut self, mut state: watch::Receiver<Published>) {
        let mut settings = self.settings.subscribe();
        let yields = matches!(self.settings.get().store.kind, StoreKind::Kubernetes(_));
        let mut has_waited = true;
        let change = self.directory.leader_change.clone();
        loop {
            if yields && !has_waited {
                let _ = timeout(YIELD_TIME, state.wait_for(|_| !change.get().is_in_progress)).await;
            }
            has_waited = change.get().is_in_progress;
            let desired = state.borrow_and_update().clone();
            self.node_ttl = desired.ttl;
            if self.last_write.is_some() {
                self.report_duplicate_agent(&desired.member).await;
            }
            let mut delay = match self.publish(&desired).await {
                Ok(()) => (self.renewed_at + self.lease_ttl / 2).saturating_duration_since(Instant::now()),
                Err(error) => {
                    self.note_failure(&error);
                    RETRY_DELAY
                }
            };
            if self.last_write.as_ref().is_some_and(|write| write.member != state.borrow().member) {
                delay = delay.min(POSITION_INTERVAL);
            }
            tokio::select! {
                () = sleep(span(delay.max(Duration::from_millis(10)))) => {}
                _ = settings.changed() => {}
                changed = state.changed() => if changed.is_err() { break },
            }
        }
        if let Some(lease) = self.lease.get() {
            let last = state.borrow().member.clone();
            // If this write fails, the outdated key still expires with the lease.
            let _ = self.put_member(&last, lease).await;
        }
    }

    fn note_failure(&mut self, error: &StoreError) {
        if error.cause == Some(Cause::LeaseExpired) {
            self.lease.clear(self.lease.get());
        }
        let is_due = self.reported_failure.is_none_or(|at| at.elapsed().as_secs() >= 60);
        if error.cause == Some(Cause::Lasting) && is_due {
            self.reported_failure = Some(Instant::now());
            tracing::error!("could not publish this member's state: {error}");
        } else {
            tracing::debug!(%error, "could not publish this member's state; retrying");
        }
    }

    /// Logs an error if another agent overwrites this member's key. If that one has replaced this host, the agent stops: its standby
    /// would acknowledge commits under a name that elections attribute to the other data directory.
    async fn report_duplicate_agent(&mut self, own: &Member) {
        let other = duplicate_agent(own, self.directory.get().members.get(self.me.as_str()));
        let recent = self.reported_duplicate.as_ref().filter(|(_, at)| at.elapsed().as_secs() < 60);
        if let Some(other) = other.filter(|other| recent.is_none_or(|(reported, _)| reported != other))
            && self.is_overwritten(own).await
        {
            let claim = hosts::claim_in(&self.directory.get().notes, self.me.as_str());
            if claim.is_some_and(|claim| claim.address == other.address.to_string()) {
                tracing::error!(
                    name = %self.me,
                    "the host at {other} has joined under this member's name; stopping PostgreSQL and the agent. To use this \
                     host again, join it under another name"
                );
                let _ = kill_process(getpid(), Signal::TERM);
            } else {
                tracing::error!(
                    name = %self.me,
                    "another agent, at {other}, runs under this member's name; stop one of the two, or give it its own \
                     name and data directory"
                );
            }
            self.reported_duplicate = Some((other, std::time::Instant::now()));
        }
    }

    /// Reads the member key from the store. The cache can still have the one from before a change of this host's address.
    async fn is_overwritten(&self, own: &Member) -> bool {
        let key = self.client.paths().patroni(&format!("members/{}", self.me));
        let entry = self.client.get(key, REQUEST_TIMEOUT * 5).await.ok().flatten();
        duplicate_agent(own, entry.and_then(|it| serde_json::from_slice(&it.value).ok()).as_ref()).is_some()
    }

    async fn publish(&mut self, desired: &Published) -> Result<(), StoreError> {
        let lease = self.renew_lease().await;
        if lease.as_ref().is_err_and(|error| error.cause == Some(Cause::Lasting)) {
            // The notes have this member's address, at which commands find it without a member key.
            self.put_notes(&desired.notes).await?;
        }
        let lease = lease?;
        if let Some(lease_revision) = desired.lease_revision {
            self.restore_leader_key(lease_revision, lease).await?;
            self.restore_dynamic_config(desired.member.role == "standby_leader").await?;
        }
        let due = self.last_write.as_ref().is_none_or(|write| {
            let changed =
                without_positions(write.member.clone()) != without_positions(desired.member.clone());
            let positions_due = write.at.elapsed() >= POSITION_INTERVAL && write.member != desired.member;
            write.lease != lease || changed || positions_due
        });
        if due {
            self.put_member(&desired.member, lease).await?;
            self.last_write = Some(MemberWrite { member: desired.member.clone(), lease, at: Instant::now() });
        }
        if let Some(record) = &desired.quorum {
            self.put_sync(record).await?;
        }
        self.put_notes(&desired.notes).await
    }

    /// Creates or deletes the `sync` key of a leader without synchronous standbys. The key is written together with each
    /// quorum record, but that record stays the same if the mode changes while no standby is streaming.
    async fn put_sync(&mut self, record: &Versioned<QuorumRecord>) -> Result<(), StoreError> {
        let configured = self.settings.get().core.acks > 0;
        if record.quorum.acks > 0 || self.written_sync == Some((record.revision, configured)) {
            return Ok(());
        }
        let write = patroni_keys::sync_key(self.client.paths(), record, configured);
        // A refusal needs no retry, because the newer record causes another call.
        self.write(Some((Key::Quorum, record.revision)), write).await?;
        self.written_sync = Some((record.revision, configured));
        Ok(())
    }

    /// Returns a live lease. A store cannot change the lifetime of a lease, so a changed `ttl` needs a new one; the keys
    /// then move to it, and the old lease expires unused.
    async fn renew_lease(&mut self) -> Result<LeaseId, StoreError> {
        let now = Instant::now();
        let ttl = duration(self.settings.get().core.ttl.max(self.node_ttl));
        if let Some(lease) = self.lease.get().filter(|_| self.lease_ttl == ttl) {
            if self.renewed_at.elapsed() < ttl / 2 - Duration::from_millis(50) {
                return Ok(lease);
            }
            if self.client.renew_lease(lease, REQUEST_TIMEOUT).await? {
                self.renewed_at = now;
                return Ok(lease);
            }
            self.lease.clear(Some(lease));
        }
        let lease = self.client.grant_lease(ttl, REQUEST_TIMEOUT).await?;
        self.lease.set(lease);
        self.renewed_at = now;
        self.lease_ttl = ttl;
        Ok(lease)
    }

    /// Writes the `leader` key if it is missing or attached to another lease, provided that this member's lease record
    /// is still the current one.
    async fn restore_leader_key(&self, lease_revision: Revision, lease: LeaseId) -> Result<(), StoreError> {
        let expected = Some((self.me.to_string(), Some(lease)));
        if self.directory.get().leader == expected {
            return Ok(());
        }
        let write = patroni_keys::leader(self.client.paths(), &self.me, lease);
        if self.write(Some((Key::Lease, lease_revision)), write).await? {
            self.directory.update(|contents| contents.leader = expected);
        }
        Ok(())
    }

    /// Writes a missing `config` key: its last known value or, in a new cluster, `bootstrap.dcs` from the file.
    async fn restore_dynamic_config(&self, is_standby_leader: bool) -> Result<(), StoreError> {
        if self.directory.get().dynamic.is_some() {
            return Ok(());
        }
        let last = self.directory.get().last_dynamic.clone();
        let section = last.clone().unwrap_or_else(|| pause::without(self.settings.get().dynamic.clone()));
        if is_standby_leader && !section.contains_key("standby_cluster") {
            // A file from before the demotion must not promote the cluster.
            return Ok(());
        }
        if dynamic_config::put(&self.client, &section, None).await? && last.is_some() {
            tracing::warn!(
                "the config key in {} was deleted or invalid; restored the last dynamic configuration",
                self.settings.get().store.name()
            );
        }
        Ok(())
    }

    async fn put_member(&self, member: &Member, lease: LeaseId) -> Result<(), StoreError> {
        let key = self.client.paths().patroni(&format!("members/{}", self.me));
        let value = serde_json::to_vec(member).unwrap_or_default();
        self.write(None, Write::PutExpiring(key, value, lease)).await.map(drop)
    }

    /// Returns false if the record in `condition` no longer has that revision.
    async fn write(&self, condition: Option<(Key, Revision)>, write: Write) -> Result<bool, StoreError> {
        let expected = condition.map(|(key, revision)| unchanged(self.client.paths(), &key, revision));
        self.client.compare_and_swap(expected.into_iter().collect(), vec![write], REQUEST_TIMEOUT).await
    }

    /// Writes each version of a report once, so that a key that an operator deletes stays deleted.
    async fn put_notes(&mut self, notes: &Notes) -> Result<(), StoreError> {
        self.written_notes.retain(|name, _| notes.contains_key(name));
        for (name, value) in notes {
            if self.written_notes.get(name) == Some(value) {
                continue;
            }
            let key = self.client.paths().note(name);
            let stored = self.directory.get().notes.get(name).cloned();
            if let Some(Err(newer)) =
                stored.as_ref().map(|note| primacy_os::format::check(note.to_string().as_bytes()))
            {
                tracing::warn!("not updating {key}: {newer}");
            } else if stored.as_ref() != Some(value) {
                self.write(None, Write::Put(key, value.to_string().into())).await?;
            }
            self.written_notes.insert(name.clone(), value.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn detects_duplicate_agent_by_address() {
        let at = |url: &str| serde_json::from_value::<Member>(json!({"api_url": url})).expect("a member");
        let own = at("http://10.0.0.1:8008/patroni");
        let other = at("http://10.0.0.9:8008/patroni");
        assert_eq!(duplicate_agent(&own, Some(&other)).expect("a duplicate").to_string(), "10.0.0.9:8008");
        assert_eq!(duplicate_agent(&own, Some(&own)), None);
        assert_eq!(duplicate_agent(&own, None), None);
        let https = serde_json::to_string(&own).expect("JSON").replace("http://", "https://");
        let https: Member = serde_json::from_str(&https).expect("a member key");
        assert_ne!(https, own);
        assert_eq!(duplicate_agent(&https, Some(&own)), None, "a reload has turned TLS on");
        assert_eq!(duplicate_agent(&own, Some(&Member::default())), None, "the key has no address");
    }

    #[test]
    fn only_position_changes_are_delayed() {
        let member = |key: serde_json::Value| {
            without_positions(serde_json::from_value(key).expect("the key of a member"))
        };
        let cloning = |what: &str, percent: u64| {
            let progress =
                ProgressReport { what: what.to_owned(), percent: Some(percent), ..ProgressReport::default() };
            json!({"state": "creating replica", "xlog_location": percent, "progress": progress})
        };
        assert_eq!(member(cloning("copy", 1)), member(cloning("copy", 2)));
        assert_ne!(member(cloning("copy", 1)), member(cloning("rewind", 1)));
        assert_ne!(member(cloning("copy", 1)), member(json!({"state": "creating replica"})));
    }
}
