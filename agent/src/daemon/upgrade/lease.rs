//! Lengthens the leader lease for the time in which no agent renews it.
//!
//! This is an ordinary change of the node's configuration, so the node publishes the longer lease before it relies on it.

use crate::config::Settings;
use crate::config::live::LiveSettings;
use crate::daemon::reload::ConfigChange;
use primacy_core::{Config, Span};
use std::cell::Cell;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// By how much the lease exceeds the time needed. It covers the age of the last heartbeat.
const MARGIN: Span = Span::millis(4_500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Timing {
    ttl: Span,
    drift: Span,
    suspect_after: Span,
}

impl Timing {
    fn of(config: &Config) -> Timing {
        Timing { ttl: config.ttl, drift: config.drift, suspect_after: config.suspect_after }
    }

    /// A timing with which the kill deadline is more than `needed` away. It has no early failover, which on a slow host
    /// would depend on PostgreSQL answering a probe in time.
    fn extended(config: &Config, needed: Span) -> Timing {
        let ttl = config.ttl.max(needed + config.stop_budget + MARGIN);
        Timing { suspect_after: Span::ZERO, ..Timing::of(&Config::new(config.me.clone(), ttl)) }
    }

    fn apply_to(self, config: &mut Config) {
        (config.ttl, config.drift, config.suspect_after) = (self.ttl, self.drift, self.suspect_after);
    }
}

/// Switches between the configured lease timing and a longer one.
pub struct LeaseExtension {
    settings: LiveSettings,
    core: mpsc::UnboundedSender<ConfigChange>,
    /// The configured timing and the longer one.
    timings: Cell<Option<(Timing, Timing)>>,
}

impl LeaseExtension {
    /// Starts with the lease [extended](Self::set) by `needed`, if that is given.
    pub fn new(
        settings: LiveSettings,
        core: mpsc::UnboundedSender<ConfigChange>,
        needed: Option<Span>,
    ) -> LeaseExtension {
        let extension = LeaseExtension { settings, core, timings: Cell::new(None) };
        extension.set(needed);
        extension
    }

    /// Asks for a lease that lasts `needed` without a renewal, or with `None` for the configured one.
    pub(super) fn set(&self, needed: Option<Span>) {
        let mut settings = Settings::clone(&self.settings.get());
        let current = Timing::of(&settings.core);
        // A reload ends the extension, and its timing must not be undone.
        let extended = self.timings.take().filter(|(_, longer)| *longer == current);
        let configured = extended.map_or(current, |(configured, _)| configured);
        configured.apply_to(&mut settings.core);
        let wanted = needed.map_or(configured, |needed| Timing::extended(&settings.core, needed));
        self.timings.set(needed.map(|_| (configured, wanted)));
        if wanted != current {
            wanted.apply_to(&mut settings.core);
            let config = Arc::new(settings.core.clone());
            // The keys for Patroni's tools follow these settings, so they do not expire during the upgrade either.
            self.settings.replace(settings);
            // This fails only while the agent exits.
            let _ = self.core.send(ConfigChange { config, applied: oneshot::channel().0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(ttl: u64) -> Settings {
        let yaml = format!(
            "{{scope: s, name: n, restapi: {{listen: localhost}}, etcd3: {{host: localhost}}, \
             bootstrap: {{dcs: {{ttl: {ttl}, synchronous_mode: quorum}}}}, postgresql: {{listen: localhost, data_dir: /d}}}}"
        );
        Settings::parse(&yaml).expect("valid")
    }

    #[test]
    fn the_extension_is_valid_and_ends_with_the_configured_timing() {
        for ttl in [3, 5, 30, 600] {
            let (live, (core, mut changes)) = (LiveSettings::new(settings(ttl)), mpsc::unbounded_channel());
            let extension = LeaseExtension::new(live.clone(), core, Some(Span::secs(10)));
            extension.set(Some(Span::secs(10)));
            let longer = changes.try_recv().expect("a change").config;
            assert_eq!((longer.validate(), longer.ttl), (Ok(()), Span::secs(ttl.max(15))));
            extension.set(None);
            assert_eq!(*changes.try_recv().expect("a change").config, settings(ttl).core);
            assert_eq!(live.get().core, settings(ttl).core);
        }
    }

    #[test]
    fn the_end_of_the_extension_does_not_undo_a_reload() {
        let live = LiveSettings::new(settings(5));
        let extension = LeaseExtension::new(live.clone(), mpsc::unbounded_channel().0, Some(Span::secs(10)));
        live.replace(settings(8));
        extension.set(None);
        assert_eq!(live.get().core, settings(8).core);
    }
}
