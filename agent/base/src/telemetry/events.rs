//! Logs the core's events.

use super::format::push_field;
use super::log::is_json;
use primacy_core::{Event, Name, Notice};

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

/// Logs a notice like an event.
pub fn log_notice(notice: &Notice) {
    let name =
        if is_json() { serde_json::to_string(notice).unwrap_or_default() } else { notice.name().to_owned() };
    match notice {
        Notice::CrashRecovery { .. }
        | Notice::AwaitsStandby { .. }
        | Notice::LeftSync
        | Notice::CommitsReachOtherSite
        | Notice::PrimaryResumed
        | Notice::SlotRestart { postponed: false } => tracing::info!(event = name, "{notice}"),
        Notice::NoSuccessor { live_standbys } => {
            let live_standbys = live_standbys.iter().map(Name::as_str).collect::<Vec<_>>().join(",");
            tracing::warn!(event = name, live_standbys, "{notice}");
        }
        _ => tracing::warn!(event = name, "{notice}"),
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
        | Event::LacksPledges { .. }
        | Event::BeatMissed { .. }
        | Event::LivesOnPromises
        | Event::LeaseEnds { .. }
        | Event::LostLease { .. }
        | Event::PrimaryDied { .. }
        | Event::PrimaryGivenUp
        | Event::PrimaryHangs { .. }
        | Event::LacksRoom { .. }
        | Event::GuardLost
        | Event::UnorderedPromotion { .. }
        | Event::WrongTimeline { .. }
        | Event::SwitchoverRefused { .. }
        | Event::NotContained { .. }
        | Event::Rewinds { .. }
        | Event::Starved { .. }
        | Event::Reinitializes { .. }
        | Event::Failed { .. }
        | Event::LeftAlone
        | Event::Deserted { .. }
        | Event::Froze { .. } => true,
        Event::ClaimedBootstrap
        | Event::Lapsed { .. }
        | Event::SawRelease { .. }
        | Event::HolderIsSilent { .. }
        | Event::Stands { .. }
        | Event::NotBest { .. }
        | Event::HolderIsBack { .. }
        | Event::Took { .. }
        | Event::LostElection { .. }
        | Event::Resumed { .. }
        | Event::Leads { .. }
        | Event::Follows { .. }
        | Event::Rewound { .. }
        | Event::Restarts
        | Event::HandsOver { .. }
        | Event::Released { .. }
        | Event::LetGoOfFence
        | Event::FencedAgain
        | Event::Went
        | Event::Stopped => false,
    }
}
