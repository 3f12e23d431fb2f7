//! The stable names of events, and their structured log fields.

use super::event::{Eligibility, Event, FieldValue};
use crate::types::{Epoch, Name, Span};
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

type Field = (&'static str, FieldValue);

impl Event {
    /// The name of the event in logs, journals and `/events`. Names never change between releases.
    pub fn name(&self) -> &'static str {
        match self {
            Event::ClaimedBootstrap => "claimed_bootstrap",
            Event::Consented { .. } => "consented",
            Event::LeaseExpired { .. } => "lapsed",
            Event::SawRelease { .. } => "saw_release",
            Event::LeaderUnresponsive { .. } => "holder_is_silent",
            Event::ClaimsLease { .. } => "stands",
            Event::NotBest { .. } => "not_best",
            Event::TooFarBehind { .. } => "too_far_behind",
            Event::LacksWalSeals { .. } => "lacks_pledges",
            Event::LeaderAlive { .. } => "holder_is_back",
            Event::Elected { .. } => "took",
            Event::LostElection { .. } => "lost_election",
            Event::Resumed { .. } => "resumed",
            Event::BecamePrimary { .. } => "leads",
            Event::Follows { .. } => "follows",
            Event::HeartbeatMissed { .. } => "beat_missed",
            Event::EnteredFailsafe => "lives_on_promises",
            Event::LeaseEnds { .. } => "lease_ends",
            Event::LostLease { .. } => "lost_lease",
            Event::PrimaryDied { .. } => "primary_died",
            Event::PrimaryGivenUp => "primary_given_up",
            Event::DiskFull { .. } => "lacks_room",
            Event::PrimaryHangs { .. } => "primary_hangs",
            Event::GuardLost => "guard_lost",
            Event::UnorderedPromotion { .. } => "unordered_promotion",
            Event::WrongTimeline { .. } => "wrong_timeline",
            Event::HandsOver { .. } => "hands_over",
            Event::SwitchoverRefused { .. } => "switchover_refused",
            Event::Released { .. } => "released",
            Event::CannotRewind { .. } => "not_contained",
            Event::Rewinds { .. } => "rewinds",
            Event::Rewound { .. } => "rewound",
            Event::WalMissing { .. } => "starved",
            Event::Reinitializes { .. } => "reinitializes",
            Event::Restarts => "restarts",
            Event::Failed { .. } => "failed",
            Event::Halted { .. } => "froze",
            Event::FencingDisabled => "let_go_of_fence",
            Event::FencingEnabled => "fenced_again",
            Event::LeaseLostInMaintenance => "left_alone",
            Event::LeaderMissing { .. } => "deserted",
            Event::Detached => "went",
            Event::Stopped => "stopped",
            Event::CrashFailover { .. } => "crash_failover",
            Event::CrashRecovery { .. } => "crash_recovery",
            Event::NoSuccessor { .. } => "no_successor",
            Event::LeftSync => "left_sync",
            Event::SlotRestart { .. } => "slot_restart",
            Event::LimitsRestart => "limits_restart",
            Event::StoppedForSpace => "stopped_for_space",
            Event::AwaitsStandby { .. } => "awaits_standby",
            Event::AddressLost => "address_lost",
            Event::RevertedPrimary => "reverted_primary",
            Event::StorageFailed => "storage_failed",
            Event::CutOff { .. } => "cut_off",
            Event::PrimaryUnfit { .. } => "primary_unfit",
            Event::TtlPending { .. } => "ttl_pending",
            Event::PrimarySuspended { .. } => "primary_suspended",
            Event::PrimaryResumed => "primary_resumed",
            Event::SwitchoverPostponed => "switchover_postponed",
            Event::CommitsStayInSite { .. } => "commits_stay_in_site",
            Event::CommitsReachOtherSite => "commits_reach_other_site",
            Event::CommitsAlone => "commits_alone",
            Event::CommitsReplicated => "commits_replicated",
            Event::LacksWal { .. } => "lacks_wal",
        }
    }

    /// The event's values as flat fields for plain-text logs.
    pub fn fields(&self) -> Vec<(&'static str, FieldValue)> {
        match self {
            Event::Consented { ours, published } => {
                vec![text("lsn", ours.lsn), text("leader_lsn", published.lsn)]
            }
            Event::LeaseExpired { holder, after } => {
                vec![text("leader", holder), millis("heartbeat_age_ms", *after)]
            }
            Event::SawRelease { holder }
            | Event::LeaderUnresponsive { holder }
            | Event::LeaderAlive { holder }
            | Event::LeaderMissing { holder } => vec![text("leader", holder)],
            Event::ClaimsLease { epoch, right, position } => {
                vec![timeline(*epoch), text("eligibility", eligibility(*right)), text("lsn", position.lsn)]
            }
            Event::NotBest { best, theirs, ours } => {
                vec![text("candidate", best), text("candidate_lsn", theirs.lsn), text("lsn", ours.lsn)]
            }
            Event::TooFarBehind { behind, bound } => {
                vec![number("lag_bytes", *behind), number("max_lag_bytes", *bound)]
            }
            Event::LacksWalSeals { have, needed } => {
                vec![number("members", *have as u64), number("members_needed", *needed as u64)]
            }
            Event::Elected { epoch, fence_in } => {
                vec![timeline(*epoch), millis("kill_deadline_ms", *fence_in)]
            }
            Event::LostElection { to } | Event::LostLease { to: Some(to) } => vec![text("leader", to)],
            Event::Resumed { epoch } | Event::Rewound { epoch } => vec![timeline(*epoch)],
            Event::BecamePrimary { epoch, fork } => vec![timeline(*epoch), text("switch_lsn", fork.lsn)],
            Event::Follows { source, epoch } => vec![text("leader", source), timeline(*epoch)],
            Event::HeartbeatMissed { authority_left } => vec![millis("lease_left_ms", *authority_left)],
            Event::LeaseEnds { fence_in } => vec![millis("kill_deadline_ms", *fence_in)],
            Event::PrimaryDied { restart } => vec![number("attempt", u64::from(*restart))],
            Event::DiskFull { to } | Event::PrimaryUnfit { to } | Event::HandsOver { to: Some(to) } => {
                vec![text("candidate", to)]
            }
            Event::PrimaryHangs { unproved } => vec![millis("unresponsive_ms", *unproved)],
            Event::UnorderedPromotion { position } => {
                vec![timeline(position.epoch), text("lsn", position.lsn)]
            }
            Event::WrongTimeline { found, wanted } => {
                vec![timeline(*found), number("expected_timeline", wanted.0.into())]
            }
            Event::Released { clean } => vec![("clean", FieldValue::Flag(*clean))],
            Event::CannotRewind { position, left, .. } => {
                let diverged = left.map(|left| text("diverged_lsn", left.lsn));
                [text("lsn", position.lsn)].into_iter().chain(diverged).collect()
            }
            Event::Rewinds { to, left, position } => {
                vec![text("leader", to), text("lsn", position.lsn), text("diverged_lsn", left.lsn)]
            }
            Event::WalMissing { source, position } | Event::Reinitializes { source, position } => {
                vec![text("leader", source), text("lsn", position.lsn)]
            }
            Event::NoSuccessor { live_standbys } => {
                let names: Vec<&str> = live_standbys.iter().map(Name::as_str).collect();
                vec![text("live_standbys", names.join(","))]
            }
            Event::ClaimedBootstrap
            | Event::EnteredFailsafe
            | Event::LostLease { to: None }
            | Event::PrimaryGivenUp
            | Event::GuardLost
            | Event::HandsOver { to: None }
            | Event::SwitchoverRefused { .. }
            | Event::Restarts
            | Event::Failed { .. }
            | Event::Halted { .. }
            | Event::FencingDisabled
            | Event::FencingEnabled
            | Event::LeaseLostInMaintenance
            | Event::Detached
            | Event::Stopped
            | Event::CrashFailover { .. }
            | Event::CrashRecovery { .. }
            | Event::LeftSync
            | Event::SlotRestart { .. }
            | Event::LimitsRestart
            | Event::StoppedForSpace
            | Event::AwaitsStandby { .. }
            | Event::AddressLost
            | Event::RevertedPrimary
            | Event::StorageFailed
            | Event::CutOff { .. }
            | Event::TtlPending { .. }
            | Event::PrimarySuspended { .. }
            | Event::PrimaryResumed
            | Event::SwitchoverPostponed
            | Event::CommitsStayInSite { .. }
            | Event::CommitsReachOtherSite
            | Event::CommitsAlone
            | Event::CommitsReplicated
            | Event::LacksWal { .. } => Vec::new(),
        }
    }
}

fn eligibility(eligibility: Eligibility) -> &'static str {
    match eligibility {
        Eligibility::Leader => "previous_leader",
        Eligibility::Listed => "listed",
        Eligibility::Complete => "complete",
        Eligibility::Sealed => "synchronous",
        Eligibility::HandedOver => "switchover",
        Eligibility::Consented => "manual",
    }
}

fn text(name: &'static str, value: impl fmt::Display) -> Field {
    (name, FieldValue::Text(value.to_string()))
}

fn number(name: &'static str, value: u64) -> Field {
    (name, FieldValue::Number(value))
}

fn millis(name: &'static str, value: Span) -> Field {
    number(name, value.0 / 1_000)
}

fn timeline(epoch: Epoch) -> Field {
    number("timeline", epoch.0.into())
}

impl fmt::Display for FieldValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FieldValue::Number(number) => number.fmt(f),
            FieldValue::Flag(flag) => flag.fmt(f),
            FieldValue::Text(text) => text.fmt(f),
        }
    }
}
