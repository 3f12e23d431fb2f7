//! Delivers configuration changes to the nodes of a run.

use super::state::Run;
use crate::invariants::Violation;
use crate::plan::name;
use crate::reconfiguration::{Change, LABEL, Reconfiguration, check_delivery};
use crate::world::event::{HostId, Site};
use primacy_core::{Config, Node, Time};
use std::sync::Arc;

impl Run {
    /// Adds the configuration changes of `seed` to a run that has not started yet.
    pub(crate) fn with_config_changes(mut self, seed: u64) -> Run {
        let changes = Reconfiguration::new(seed, &self.plan.settings, self.plan.length_ms);
        if !self.world.setup.outside {
            self.configure_all(|config| config.retry_timeout = changes.retry_timeout);
        }
        self.reconfiguration = Some(changes);
        self
    }

    /// Edits the configuration files of all members, before their agents have started.
    pub(super) fn configure_all(&mut self, edit: impl Fn(&mut Config)) {
        let hosts = usize::from(self.hosts());
        for config in &mut Arc::make_mut(&mut self.world.setup).configs[..hosts] {
            edit(Arc::make_mut(config));
        }
    }

    /// Edits one configuration file if that is due before the next event, or lets one agent read its edited file. A frozen
    /// agent reads it when it resumes. Returns whether either happened.
    pub(super) fn apply_config_change(&mut self) -> bool {
        let hosts = self.hosts();
        let Some(changes) = &mut self.reconfiguration else { return false };
        let can_read = |host: &usize| changes.unread[*host] && self.world.hosts[*host].listens();
        if let Some(host) = (0..usize::from(hosts)).find(can_read) {
            changes.unread[host] = false;
            self.deliver_config(host as HostId);
            return true;
        }
        let next_event = self.schedule.next_at().map_or(self.until, |at| at.min(self.until));
        let Some((at, host, change)) = changes.pop_due(next_event) else { return false };
        changes.unread[usize::from(host)] = true;
        self.world.now = self.world.now.max(at);
        if matches!(change, Change::Replication { standbys: 0, .. }) {
            self.world.keep_rewinds_permitted(host);
        }
        let config = Arc::make_mut(&mut Arc::make_mut(&mut self.world.setup).configs[usize::from(host)]);
        change.apply(config, self.plan.settings.rate_ppm);
        config.validate().expect("the simulator's settings must be valid");
        let line = format_args!("  ! an operator configures {} with {change}", name(host));
        self.add_trace_line(Some(Site::Host(host)), line);
        true
    }

    fn deliver_config(&mut self, host: HostId) {
        let wanted = self.world.config_file(host);
        if self.world.setup.outside {
            return self.configs.push((host, wanted));
        }
        let (before, now) = (self.node_of(host), self.world.local(host));
        self.apply_external(self.world.now, |world, output| world.reload_config(host, output));
        self.check_reconfigured(before, host, &wanted, now);
    }

    /// Records that an externally driven node has applied the configuration `wanted`, at `now` on its own clock and at
    /// the true time `at`.
    pub(crate) fn reconfigured(&mut self, host: HostId, node: &Node, wanted: &Config, now: Time, at: u64) {
        let before = self.node_of(host);
        self.apply_external(at, |world, output| world.reconfigured(host, node, output));
        self.check_reconfigured(before, host, wanted, now);
    }

    fn node_of(&self, host: HostId) -> Option<Node> {
        self.world.hosts[usize::from(host)].node().cloned()
    }

    fn check_reconfigured(&mut self, before: Option<Node>, host: HostId, wanted: &Config, now: Time) {
        *self.counts.events.entry(LABEL).or_default() += 1;
        if let Some((before, after)) = before.zip(self.node_of(host)) {
            let boot = self.world.hosts[usize::from(host)].boot;
            let told = self.inquiries.as_ref().map(|inquiries| &inquiries.hosts[usize::from(host)].told);
            let check = |wanted: &Config| check_delivery(&before, &after, wanted, now);
            let result = match told {
                // The real event loop may take a configuration before a report that is already queued.
                Some(told) if self.world.setup.outside => check(&told.expected(boot, wanted))
                    .or_else(|_| check(&told.without_last().expected(boot, wanted))),
                Some(told) => check(&told.expected(boot, wanted)),
                None => check(wanted),
            };
            self.record_reconfiguration(result);
        }
    }

    /// Records the result of a check of invariant I27.
    pub(super) fn record_reconfiguration(&mut self, result: Result<(), String>) {
        if let Err(description) = result {
            self.record_violation(Violation { id: "I27", what: format!("reconfiguration: {description}") });
        }
    }
}
