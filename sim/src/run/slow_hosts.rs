//! Periods in which hosts are slow, so that their requests succeed only after they have been repeated.
//!
//! I45: a reachable leader is kept while all its requests succeed within a quarter of `ttl`, and within `retry_timeout` if an operator
//! has set that. A run checks this in a phase of its own. Among the other faults, requests can also take longer.

use super::inquiries::Inquiries;
use super::state::{Phase, Run};
use crate::invariants::{Violation, quiescence};
use crate::plan::name;
use crate::schedule::SlowPeriod;
use crate::world::event::HostId;
use primacy_core::Event;

/// The length of that phase, in multiples of `ttl`.
const PHASE_TTLS: u64 = 3;

impl Run {
    /// Now and then slows down one host or all of them during the fault phase.
    pub(super) fn add_slow_period(&mut self, inquiries: &mut Inquiries) {
        let (now, ttl, rng) = (self.world.now, self.plan.settings.ttl_ms * 1_000, &mut inquiries.rng);
        if now < inquiries.slow_at || self.phase != Phase::Faults {
            return;
        }
        let until = (now + rng.between(ttl / 2, 3 * ttl)).min(self.until);
        inquiries.slow_at = until + rng.between(10_000_000, 120_000_000);
        let host = rng.permille(700).then(|| rng.between(0, u64::from(self.hosts()) - 1) as HostId);
        self.begin_slow_period(SlowPeriod { host, until, delay: (0, rng.between(ttl / 20, ttl / 3)) });
    }

    /// Slows down all hosts of a quiet cluster, and returns for how many microseconds.
    pub(super) fn begin_slow_phase(&mut self) -> Option<u64> {
        let rng = &mut self.inquiries.as_mut().filter(|it| self.quiet && it.adds_faults)?.rng;
        let nodes = || self.world.hosts.iter().filter_map(|machine| machine.node());
        let ttl = nodes().map(|node| node.config().ttl.0).min()?;
        let retry_timeout = nodes().filter_map(|node| node.config().retry_timeout).min();
        let request = retry_timeout.map_or(ttl / 4, |timeout| (ttl / 4).min(timeout.0 * 9 / 10));
        let (length, longest) = (PHASE_TTLS * ttl, request / 2);
        let delay = (if rng.permille(500) { longest * 9 / 10 } else { 0 }, longest);
        self.begin_slow_period(SlowPeriod { host: None, until: self.world.now + length, delay });
        Some(length)
    }

    fn begin_slow_period(&mut self, period: SlowPeriod) {
        let (who, longest) = (
            period.host.map_or("every host".to_owned(), |host| name(host).to_string()),
            period.delay.1 / 1_000,
        );
        let end = period.until as f64 / 1e6;
        self.add_trace_line(
            None,
            format_args!("  ! messages of {who} take up to {longest} ms until {end:.1} s"),
        );
        *self.counts.faults.entry("slow host").or_default() += 1;
        self.schedule.slow = Some(period);
    }

    /// Checks an event of the slow phase.
    pub(super) fn check_slow_phase(&mut self, host: HostId, event: &Event) {
        if !quiescence::is_quiet(event) && *event != Event::EnteredFailsafe {
            let what = format!(
                "slow hosts: {} reported \"{event}\" although every request succeeds within a quarter of ttl",
                name(host)
            );
            self.record_violation(Violation { id: "I45", what });
        }
    }
}
