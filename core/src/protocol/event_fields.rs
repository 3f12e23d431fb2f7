//! The stable names of events, and their structured log fields.

use super::event::{Eligibility, Event, FieldValue};
use crate::types::{Epoch, Span};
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
            Event::Lapsed { .. } => "lapsed",
            Event::SawRelease { .. } => "saw_release",
            Event::HolderIsSilent { .. } => "holder_is_silent",
            Event::Stands { .. } => "stands",
            Event::NotBest { .. } => "not_best",
            Event::TooFarBehind { .. } => "too_far_behind",
            Event::LacksPledges { .. } => "lacks_pledges",
            Event::HolderIsBack { .. } => "holder_is_back",
            Event::Took { .. } => "took",
            Event::LostElection { .. } => "lost_election",
            Event::Resumed { .. } => "resumed",
            Event::Leads { .. } => "leads",
            Event::Follows { .. } => "follows",
            Event::BeatMissed { .. } => "beat_missed",
            Event::LivesOnPromises => "lives_on_promises",
            Event::LeaseEnds { .. } => "lease_ends",
            Event::LostLease { .. } => "lost_lease",
            Event::PrimaryDied { .. } => "primary_died",
            Event::PrimaryGivenUp => "primary_given_up",
            Event::LacksRoom { .. } => "lacks_room",
            Event::PrimaryHangs { .. } => "primary_hangs",
            Event::GuardLost => "guard_lost",
            Event::UnorderedPromotion { .. } => "unordered_promotion",
            Event::WrongTimeline { .. } => "wrong_timeline",
            Event::HandsOver { .. } => "hands_over",
            Event::SwitchoverRefused { .. } => "switchover_refused",
            Event::Released { .. } => "released",
            Event::NotContained { .. } => "not_contained",
            Event::Rewinds { .. } => "rewinds",
            Event::Rewound { .. } => "rewound",
            Event::Starved { .. } => "starved",
            Event::Reinitializes { .. } => "reinitializes",
            Event::Restarts => "restarts",
            Event::Failed { .. } => "failed",
            Event::Froze { .. } => "froze",
            Event::LetGoOfFence => "let_go_of_fence",
            Event::FencedAgain => "fenced_again",
            Event::LeftAlone => "left_alone",
            Event::Deserted { .. } => "deserted",
            Event::Went => "went",
            Event::Stopped => "stopped",
        }
    }

    /// The event's values as flat fields for plain-text logs.
    pub fn fields(&self) -> Vec<(&'static str, FieldValue)> {
        match self {
            Event::Consented { ours, published } => {
                vec![text("lsn", ours.lsn), text("leader_lsn", published.lsn)]
            }
            Event::Lapsed { holder, after } => {
                vec![text("leader", holder), millis("heartbeat_age_ms", *after)]
            }
            Event::SawRelease { holder }
            | Event::HolderIsSilent { holder }
            | Event::HolderIsBack { holder }
            | Event::Deserted { holder } => vec![text("leader", holder)],
            Event::Stands { epoch, right, position } => {
                vec![timeline(*epoch), text("eligibility", eligibility(*right)), text("lsn", position.lsn)]
            }
            Event::NotBest { best, theirs, ours } => {
                vec![text("candidate", best), text("candidate_lsn", theirs.lsn), text("lsn", ours.lsn)]
            }
            Event::TooFarBehind { behind, bound } => {
                vec![number("lag_bytes", *behind), number("max_lag_bytes", *bound)]
            }
            Event::LacksPledges { have, needed } => {
                vec![number("members", *have as u64), number("members_needed", *needed as u64)]
            }
            Event::Took { epoch, fence_in } => vec![timeline(*epoch), millis("kill_deadline_ms", *fence_in)],
            Event::LostElection { to } | Event::LostLease { to: Some(to) } => vec![text("leader", to)],
            Event::Resumed { epoch } | Event::Rewound { epoch } => vec![timeline(*epoch)],
            Event::Leads { epoch, fork } => vec![timeline(*epoch), text("switch_lsn", fork.lsn)],
            Event::Follows { source, epoch } => vec![text("leader", source), timeline(*epoch)],
            Event::BeatMissed { authority_left } => vec![millis("lease_left_ms", *authority_left)],
            Event::LeaseEnds { fence_in } => vec![millis("kill_deadline_ms", *fence_in)],
            Event::PrimaryDied { restart } => vec![number("attempt", u64::from(*restart))],
            Event::LacksRoom { to } | Event::HandsOver { to: Some(to) } => vec![text("candidate", to)],
            Event::PrimaryHangs { unproved } => vec![millis("unresponsive_ms", *unproved)],
            Event::UnorderedPromotion { position } => {
                vec![timeline(position.epoch), text("lsn", position.lsn)]
            }
            Event::WrongTimeline { found, wanted } => {
                vec![timeline(*found), number("expected_timeline", wanted.0.into())]
            }
            Event::Released { clean } => vec![("clean", FieldValue::Flag(*clean))],
            Event::NotContained { position, left, .. } => {
                let diverged = left.map(|left| text("diverged_lsn", left.lsn));
                [text("lsn", position.lsn)].into_iter().chain(diverged).collect()
            }
            Event::Rewinds { to, left, position } => {
                vec![text("leader", to), text("lsn", position.lsn), text("diverged_lsn", left.lsn)]
            }
            Event::Starved { source, position } | Event::Reinitializes { source, position } => {
                vec![text("leader", source), text("lsn", position.lsn)]
            }
            Event::ClaimedBootstrap
            | Event::LivesOnPromises
            | Event::LostLease { to: None }
            | Event::PrimaryGivenUp
            | Event::GuardLost
            | Event::HandsOver { to: None }
            | Event::SwitchoverRefused { .. }
            | Event::Restarts
            | Event::Failed { .. }
            | Event::Froze { .. }
            | Event::LetGoOfFence
            | Event::FencedAgain
            | Event::LeftAlone
            | Event::Went
            | Event::Stopped => Vec::new(),
        }
    }
}

fn eligibility(eligibility: Eligibility) -> &'static str {
    match eligibility {
        Eligibility::Leader => "previous_leader",
        Eligibility::Listed => "listed",
        Eligibility::Complete => "complete",
        Eligibility::Pledged => "synchronous",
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
