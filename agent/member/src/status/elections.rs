//! Records why the leader changed, for `primacy history` and the dashboard.
//!
//! The new leader writes the note `elections/N`. The former leader of epoch N adds `elections/N/end` if it knows why its
//! lease ended, and `elections/N/rejoin` if it follows its successor without discarding WAL. The switch of a restore
//! or a major upgrade writes the note for the timeline of the new data.

use super::{Notes, StatusHandle};
use crate::host::clock::calendar_now;
use primacy_core::event::Eligibility;
use primacy_core::instance::Instance;
use primacy_core::policy::restore::awaited_source;
use primacy_core::{DataDirId, Epoch, Event, Node, rebuild};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::RefCell;

/// The [`Election::cause`] of the timeline that a major upgrade has begun.
pub const UPGRADE: &str = "upgrade";

/// The [`Election::cause`] of the timeline that a restore of the whole cluster has begun.
pub const RESTORE: &str = "restore";

/// The note of a successful election. Earlier releases wrote only `cause`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Election {
    /// `switchover`, `failover`, `manual failover`, `leader returned`, `recovery`, [`UPGRADE`] or [`RESTORE`].
    pub cause: Option<String>,
    /// The winner.
    pub leader: Option<String>,
    /// When it acquired the lease.
    pub at: Option<String>,
    /// The grounds on which it was elected.
    pub grounds: Option<Eligibility>,
    /// How it saw the previous lease end: `expired`, `unresponsive` or `released`.
    pub trigger: Option<String>,
    /// The last active leader.
    pub from: Option<String>,
    /// The data directory with which that member led.
    pub from_data_dir: Option<DataDirId>,
    /// The winner became a standby leader, and began no timeline.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby_cluster: bool,
}

impl Election {
    /// Whether it replaced a leader that did not hand over.
    pub fn is_failover(&self) -> bool {
        matches!(self.cause.as_deref(), Some("failover" | "manual failover"))
    }
}

/// Turns the core's events into notes.
#[derive(Default)]
pub struct Elections(RefCell<Seen>);

#[derive(Default)]
struct Seen {
    trigger: Option<&'static str>,
    claim: Option<(Epoch, Election)>,
    /// The epoch that this member is giving up, and its reason.
    ending: Option<(Epoch, &'static str)>,
    /// This member has discarded WAL since it last led.
    has_diverged: bool,
}

impl Elections {
    /// Publishes the note that `event` completes, if any.
    pub fn observe(&self, event: &Event, status: &StatusHandle) {
        let mut seen = self.0.borrow_mut();
        let node = status.node();
        if matches!(
            event,
            Event::AddressLost | Event::StorageFailed | Event::CutOff { .. } | Event::PrimaryUnfit { .. }
        ) {
            seen.ending = node.as_ref().map(|node| (node.view().epoch(), event.name()));
        }
        seen.remember(event, node.as_deref());
        if let Some((key, note)) = seen.complete(event, node.as_deref()) {
            status.note(key, note);
        }
        if let Event::BecamePrimary { epoch, .. } | Event::Resumed { epoch } = event
            && status.notes.get().contains_key(&end_key(*epoch))
        {
            status.note(end_key(*epoch), json!({}));
        }
    }
}

impl Seen {
    fn remember(&mut self, event: &Event, node: Option<&Node>) {
        let ends = |reason| Some((node?.view().epoch(), reason));
        match event {
            Event::LeaseExpired { .. } => self.trigger = Some("expired"),
            Event::LeaderUnresponsive { .. } => self.trigger = Some("unresponsive"),
            Event::SawRelease { .. } => self.trigger = Some("released"),
            Event::LeaderAlive { .. } | Event::LostElection { .. } => self.trigger = None,
            Event::ClaimsLease { epoch, right, .. } => {
                self.claim = Some((*epoch, self.election(*right, node)))
            }
            Event::HandsOver { .. } => self.ending = self.ending.or(ends("requested")),
            Event::DiskFull { .. } => self.ending = ends("disk_full"),
            Event::PrimaryHangs { .. } => self.ending = ends("postgres_hung"),
            Event::PrimaryGivenUp => self.ending = self.ending.or(ends("postgres_failed")),
            Event::LeaseEnds { .. } => self.ending = ends("lease_not_renewed"),
            Event::Rewinds { .. } | Event::CannotRewind { .. } => self.has_diverged = true,
            Event::SwitchoverRefused { .. } | Event::Resumed { .. } => self.ending = None,
            Event::BecamePrimary { .. } => *self = Seen::default(),
            _ => {}
        }
    }

    fn election(&self, grounds: Eligibility, node: Option<&Node>) -> Election {
        let last = node.and_then(|node| node.view().quorum_record.as_ref());
        let stays_standby = |node: &Node| {
            node.cluster().standby_cluster && !matches!(node.instance(), Instance::Primary { .. })
        };
        let is_recovered = |node: &Node| {
            node.view().epoch() > Epoch(0) && node.view().epoch() == rebuild::last_epoch(node.view())
                || awaited_source(node.view()).is_some()
        };
        Election {
            cause: Some(
                if node.is_some_and(is_recovered) { "recovery" } else { describe(grounds) }.to_owned(),
            ),
            leader: node.map(|node| node.config().me.to_string()),
            at: None,
            grounds: Some(grounds),
            trigger: self.trigger.map(str::to_owned),
            from: last.map(|record| record.leader.to_string()),
            from_data_dir: last.map(|record| record.leader_copy),
            standby_cluster: node.is_some_and(stays_standby),
        }
    }

    fn complete(&mut self, event: &Event, node: Option<&Node>) -> Option<(String, Value)> {
        match event {
            Event::Elected { epoch, .. } => {
                let (_, election) = self.claim.take().filter(|(claimed, _)| claimed == epoch)?;
                self.trigger = None;
                self.ending = None;
                Some((key(*epoch), json!(Election { at: Some(calendar_now()), ..election })))
            }
            Event::Released { .. } | Event::LeaseEnds { .. } => {
                self.ending.take().map(|(epoch, reason)| (end_key(epoch), json!({"reason": reason})))
            }
            Event::Follows { epoch, .. } if !self.has_diverged => {
                let (node, led) =
                    node.and_then(|node| Some((node, node.instance().data()?.position.epoch)))?;
                let has_led = led < *epoch && node.view().epochs.get(&led)?.holder == node.config().me;
                has_led.then(|| (rejoin_key(led), json!({"data_dir": node.persistent_state().copy})))
            }
            _ => None,
        }
    }
}

/// The reason why `epoch` began, if its leader has recorded one.
pub fn cause(notes: &Notes, epoch: Epoch) -> Option<&str> {
    notes.get(&key(epoch))?["cause"].as_str()
}

/// The election that began `epoch`, if its leader has recorded it.
pub fn find(notes: &Notes, epoch: Epoch) -> Option<Election> {
    Election::deserialize(notes.get(&key(epoch))?).ok()
}

/// The timeline that the last major upgrade has begun.
pub fn last_upgrade(notes: &Notes) -> Option<Epoch> {
    let notes = notes.iter().filter(|(_, note)| note["cause"] == UPGRADE);
    notes.filter_map(|(key, _)| key.strip_prefix("elections/")?.parse().ok().map(Epoch)).max()
}

/// The epochs whose election made a standby leader.
pub fn in_standby_cluster(notes: &Notes) -> impl Iterator<Item = Epoch> {
    let notes = notes.iter().filter(|(_, note)| note["standby_cluster"] == true);
    notes.filter_map(|(key, _)| key.strip_prefix("elections/")?.parse().ok().map(Epoch))
}

/// Why the leader of `epoch` gave up its lease: `requested`, `disk_full`, `postgres_hung`, `postgres_failed`,
/// `address_lost`, `storage_failed`, `cut_off`, `primary_unfit` or `lease_not_renewed`.
pub fn end_reason(notes: &Notes, epoch: Epoch) -> Option<&str> {
    notes.get(&end_key(epoch))?["reason"].as_str()
}

/// Whether the leader of `epoch` has followed the winner of `election` with the data directory that it led with, and without
/// discarding WAL.
pub fn rejoined_intact(notes: &Notes, epoch: Epoch, election: &Election) -> bool {
    let rejoined_with = notes.get(&rejoin_key(epoch)).and_then(|note| note["data_dir"].as_u64());
    election.from_data_dir.is_some_and(|led_with| rejoined_with == Some(led_with.0))
}

/// The name of the note about the beginning of `epoch`.
pub fn key(epoch: Epoch) -> String {
    format!("elections/{epoch}")
}

fn end_key(epoch: Epoch) -> String {
    format!("elections/{epoch}/end")
}

fn rejoin_key(epoch: Epoch) -> String {
    format!("elections/{epoch}/rejoin")
}

fn describe(grounds: Eligibility) -> &'static str {
    match grounds {
        Eligibility::HandedOver => "switchover",
        Eligibility::Listed | Eligibility::Sealed | Eligibility::Complete => "failover",
        Eligibility::Consented => "manual failover",
        Eligibility::Leader => "leader returned",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Position, Span};

    #[test]
    fn only_a_successful_claim_is_recorded() {
        let elections = Elections::default();
        let (status, _commands) = StatusHandle::new();
        let claim =
            |epoch, right| Event::ClaimsLease { epoch: Epoch(epoch), right, position: Position::default() };
        let silent = Event::LeaderUnresponsive { holder: "a".into() };
        let won = Event::Elected { epoch: Epoch(3), fence_in: Span::ZERO };
        for event in [claim(2, Eligibility::HandedOver), silent, claim(3, Eligibility::Listed), won] {
            elections.observe(&event, &status);
        }
        let notes = status.notes.get();
        assert_eq!([2, 3].map(|epoch| cause(&notes, Epoch(epoch))), [None, Some("failover")]);
        assert_eq!(
            find(&notes, Epoch(3)).and_then(|election| election.trigger).as_deref(),
            Some("unresponsive")
        );
    }
}
