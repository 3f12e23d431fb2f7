//! Rules for the CPU time that each agent gets.

use super::subjects::each_host;
use crate::doctor::facts::{Facts, Scheduling};
use crate::doctor::outcome::Outcome;
use primacy_member::settings::STORE;

fn each_agent(facts: &Facts, rule: fn(&Scheduling) -> Outcome) -> Vec<Outcome> {
    each_host(facts, |report| {
        vec![report.scheduling.as_ref().map_or_else(|| Outcome::skipped("no running agent reports it"), rule)]
    })
}

/// A host without protection gets no warning: most never run enough sessions to need it, and [`delay`] finds those that do.
pub(super) fn priority(facts: &Facts) -> Vec<Outcome> {
    each_agent(facts, |host| match protection(host) {
        (message, Some(remedy)) if host.throttled_periods > Some(0) => Outcome::warning(message, remedy),
        (message, _) => Outcome::ok(message),
    })
}

/// The protection that is in effect, and the step that improves it.
fn protection(host: &Scheduling) -> (String, Option<&'static str>) {
    let agent = host.agent_nice;
    let values = match host.postgres_nice {
        Some(postgres) => format!("the agent runs at nice {agent} and PostgreSQL at nice {postgres}"),
        None => format!("the agent runs at nice {agent}"),
    };
    if let Some(periods) = host.throttled_periods {
        let message = format!(
            "{values}, under a CPU limit that has stopped both in {periods} periods, and can cost a primary its lease"
        );
        (
            message,
            Some("remove the CPU limit (resources.limits.cpu or CPUQuota), and set only a request or weight"),
        )
    } else if host.is_in_container && (host.has_autogroups || agent >= 0) {
        (format!("{values}, in a container"), Some("raise the container's CPU request"))
    } else if host.has_autogroups {
        let message = format!(
            "{values}, without effect: outside a CPU cgroup, the kernel's autogroups give each session the agent's share"
        );
        (message, Some("run the agent under the packaged unit, or set CPUWeight=100 in its own"))
    } else if host.postgres_nice.is_some_and(|postgres| postgres <= agent.max(0) && postgres < 19) {
        (
            format!("{values}, because an earlier release started it"),
            Some("restart PostgreSQL with `primacy restart`"),
        )
    } else if agent >= 0 {
        (format!("{values}; it may not lower its own value"), Some("set LimitNICE=-10 in the agent's unit"))
    } else {
        (values, None)
    }
}

/// A leader is kept while its requests succeed within a quarter of `ttl`.
pub(super) fn delay(facts: &Facts) -> Vec<Outcome> {
    each_agent(facts, |host| {
        let longest = host.wake_up_delay_ms.max(host.write_latency_ms);
        let limit = host.ttl_ms / 4;
        let message = format!(
            "the agent has recently waited up to {} ms to run and {} ms for a write to {STORE}; a ttl of {} s allows {limit} ms",
            host.wake_up_delay_ms,
            host.write_latency_ms,
            host.ttl_ms / 1_000
        );
        if longest <= limit {
            return Outcome::ok(message);
        }
        let first = protection(host)
            .1
            .map_or_else(|| format!("reduce the load on this host and on {STORE}"), str::to_owned);
        let ttl = (longest * 4).div_ceil(1_000);
        Outcome::warning(message, format!("{first}, or run `primacy edit-config --set ttl={ttl}`"))
    })
}
