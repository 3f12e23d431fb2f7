//! Short forms of events and replies, for a run's counts, fingerprint and trace.

use crate::world::event::Event;
use primacy_core::instance::Op;
use primacy_core::output::Reply;

/// The label under which a core event is counted.
pub fn event_label(event: &primacy_core::Event) -> &'static str {
    use primacy_core::Event as E;
    match event {
        E::ClaimedBootstrap => "claimed bootstrap",
        E::Consented { .. } => "loss accepted",
        E::LeaseExpired { .. } => "lease expiry seen",
        E::SawRelease { .. } => "lease release seen",
        E::LeaderUnresponsive { .. } => "leader unresponsive",
        E::ClaimsLease { .. } => "candidacy",
        E::NotBest { .. } => "yielded to a better candidate",
        E::TooFarBehind { .. } => "too far behind",
        E::LacksWalSeals { .. } => "WAL seals missing",
        E::LeaderAlive { .. } => "leader responsive again",
        E::Elected { .. } => "takeover",
        E::LostElection { .. } => "election lost",
        E::Resumed { .. } => "resumed",
        E::BecamePrimary { .. } => "became primary",
        E::Follows { .. } => "followed",
        E::HeartbeatMissed { .. } => "heartbeat missed",
        E::EnteredFailsafe => "lease extended by failsafe",
        E::LeaseEnds { .. } => "orderly demotion",
        E::LostLease { .. } => "lease lost",
        E::PrimaryDied { .. } => "restart in place",
        E::PrimaryGivenUp => "primary given up",
        E::PrimaryHangs { .. } => "primary hung",
        E::DiskFull { .. } => "disk full",
        E::GuardLost => "guard lost",
        E::UnorderedPromotion { .. } => "unordered promotion",
        E::WrongTimeline { .. } => "wrong timeline",
        E::HandsOver { .. } => "handed over",
        E::SwitchoverRefused { .. } => "switchover refused",
        E::Released { .. } => "released",
        E::CannotRewind { .. } => "data directory quarantined",
        E::Rewinds { .. } => "rewind begun",
        E::Rewound { .. } => "rewound",
        E::WalMissing { .. } => "WAL gone",
        E::Reinitializes { .. } => "reinit begun",
        E::Restarts => "restart begun",
        E::Failed { op: Op::Rewind(_), .. } => "rewind failed",
        E::Failed { .. } => "operation failed",
        E::Halted { .. } => "operator needed",
        E::FencingDisabled => "fencing suspended",
        E::FencingEnabled => "fencing resumed",
        E::LeaseLostInMaintenance => "postgres left unmanaged",
        E::LeaderMissing { .. } => "unfenced leader lost",
        E::Detached => "agent exited in maintenance",
        E::Stopped => "stopped",
        explanation => explanation.name(),
    }
}

/// An event's kind as a number, for the fingerprint.
pub(super) fn event_code(event: &Event) -> u64 {
    match event {
        Event::Advance(_) => 1,
        Event::AdvanceBut(_) => 2,
        Event::Wake(host) => 0x100 + u64::from(*host),
        Event::Deliver(id) => 0x1_0000 + u64::from(*id),
        Event::Lose(id) => 0x2_0000_0000 + u64::from(*id),
        Event::Stall(id) => 0x3_0000_0000 + u64::from(*id),
        Event::Expire(host, _) => 0x200 + u64::from(*host),
        Event::Perform(host, _) => 0x300 + u64::from(*host),
        Event::Fail(host, _) => 0x400 + u64::from(*host),
        Event::GuardFires(host) => 0x500 + u64::from(*host),
        Event::Probe(host) => 0x600 + u64::from(*host),
        Event::Replicate(host) => 0x700 + u64::from(*host),
        Event::Replayed(host) => 0xe00 + u64::from(*host),
        Event::Commit(host) => 0x800 + u64::from(*host),
        Event::Contact(host, _) => 0xf00 + u64::from(*host),
        Event::OrphansEnd(host) => 0x900 + u64::from(*host),
        Event::Fault(_) => 0xa00,
        Event::Operate(host, _) => 0xb00 + u64::from(*host),
        Event::ProbeFails(host) => 0xd00 + u64::from(*host),
        Event::Unheard(host, _) => 0xc00 + u64::from(*host),
    }
}

/// Describes a node's reply to an operator, for the trace.
pub(super) fn reply_text(reply: &Reply) -> String {
    match reply {
        Reply::SwitchedTo(primary) => format!("{primary} is now the primary"),
        Reply::Refused(refusal) => format!("refused: {refusal}"),
        Reply::Postponed(_) => "postponed".into(),
        Reply::NoPrimary => "there is no primary".into(),
        Reply::AlreadyPrimary => "that member is already the primary".into(),
        Reply::Busy => "busy with another operation".into(),
        Reply::NoStore => "the store is unreachable".into(),
        Reply::Unknown => "the outcome is unknown".into(),
        Reply::MayLose { ours, published } => format!("refused: WAL from {ours} to {published} may be lost"),
        Reply::Restarted => "PostgreSQL was restarted".into(),
        Reply::NotStarted(failure) => format!("PostgreSQL did not start: {failure}"),
        Reply::Reinitializes => "re-cloning from the primary".into(),
        Reply::LeaderAlive => "refused: the leader is alive".into(),
        Reply::Granted(true) => "failsafe request granted".into(),
        Reply::Granted(false) => "failsafe request denied".into(),
    }
}
