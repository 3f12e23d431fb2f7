//! I11: without faults or operator requests, no role changes and no server restarts.

use primacy_core::Event;

/// Whether a node in a healthy, undisturbed cluster may emit this event.
pub fn is_quiet(event: &Event) -> bool {
    matches!(event, Event::Follows { .. } | Event::HeartbeatMissed { .. })
}

#[cfg(test)]
mod tests {
    use super::is_quiet;
    use primacy_core::{Epoch, Event};

    #[test]
    fn an_election_is_not_quiet() {
        assert!(!is_quiet(&Event::Resumed { epoch: Epoch(1) }));
        assert!(is_quiet(&Event::Follows { source: "a".into(), epoch: Epoch(1) }));
    }
}
