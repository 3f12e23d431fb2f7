//! Logs the core's events.

use super::format::push_field;
use super::subscriber::is_json;
use primacy_core::Event;

/// Logs an event with its name and fields. Events that need an operator's attention are warnings.
pub fn log_event(event: &Event, message: &str) {
    // In JSON logs, `event` holds the whole serialized event; log processors depend on that.
    let (name, fields) = if is_json() {
        (serde_json::to_string(event).unwrap_or_default(), None)
    } else {
        (event.name().to_owned(), Some(plain_fields(event)))
    };
    if is_warning(event) {
        tracing::warn!(event = name, preformatted = fields, "{message}");
    } else {
        tracing::info!(event = name, preformatted = fields, "{message}");
    }
}

fn plain_fields(event: &Event) -> String {
    let mut fields = String::new();
    for (key, value) in event.fields() {
        push_field(&mut fields, key, &value.to_string());
    }
    fields
}

fn is_warning(event: &Event) -> bool {
    match event {
        Event::Consented { .. }
        | Event::TooFarBehind { .. }
        | Event::LacksWalSeals { .. }
        | Event::HeartbeatMissed { .. }
        | Event::EnteredFailsafe
        | Event::LeaseEnds { .. }
        | Event::LostLease { .. }
        | Event::PrimaryDied { .. }
        | Event::PrimaryGivenUp
        | Event::PrimaryHangs { .. }
        | Event::DiskFull { .. }
        | Event::GuardLost
        | Event::UnorderedPromotion { .. }
        | Event::WrongTimeline { .. }
        | Event::SwitchoverRefused { .. }
        | Event::CannotRewind { .. }
        | Event::Rewinds { .. }
        | Event::WalMissing { .. }
        | Event::Reinitializes { .. }
        | Event::Failed { .. }
        | Event::LeaseLostInMaintenance
        | Event::LeaderMissing { .. }
        | Event::Halted { .. }
        | Event::CrashFailover { .. }
        | Event::NoSuccessor { .. }
        | Event::LimitsRestart
        | Event::StoppedForSpace
        | Event::AddressLost
        | Event::RevertedPrimary
        | Event::StorageFailed
        | Event::CutOff { .. }
        | Event::PrimaryUnfit { .. }
        | Event::TtlPending { .. }
        | Event::PrimarySuspended { .. }
        | Event::SwitchoverPostponed
        | Event::CommitsStayInSite { .. }
        | Event::CommitsAlone
        | Event::CommitsReplicated
        | Event::LacksWal { .. } => true,
        Event::SlotRestart { postponed } => *postponed,
        Event::ClaimedBootstrap
        | Event::LeaseExpired { .. }
        | Event::SawRelease { .. }
        | Event::LeaderUnresponsive { .. }
        | Event::ClaimsLease { .. }
        | Event::NotBest { .. }
        | Event::LeaderAlive { .. }
        | Event::Elected { .. }
        | Event::LostElection { .. }
        | Event::Resumed { .. }
        | Event::BecamePrimary { .. }
        | Event::Follows { .. }
        | Event::Rewound { .. }
        | Event::Restarts
        | Event::HandsOver { .. }
        | Event::Released { .. }
        | Event::FencingDisabled
        | Event::FencingEnabled
        | Event::Detached
        | Event::Stopped
        | Event::CrashRecovery { .. }
        | Event::LeftSync
        | Event::AwaitsStandby { .. }
        | Event::PrimaryResumed
        | Event::CommitsReachOtherSite => false,
    }
}
