//! Translates the members' settings into those of a model, in which time advances in ticks.

use crate::worlds::ticks;
use primacy_core::{Config, Span};
use primacy_sim::cluster::{Cluster, Member};
use primacy_sim::world::event::{HostId, name};

/// The configuration of each host. Hosts are named by letters in the members' order, so ties in an election break as they
/// would in the real cluster.
pub(super) fn configs(cluster: &Cluster) -> Vec<Config> {
    (0..).zip(&cluster.members).map(|(host, member)| config(cluster, host, member)).collect()
}

fn config(cluster: &Cluster, host: HostId, member: &Member) -> Config {
    let real = &member.config;
    let model = ticks(&name(host).to_string());
    let (ttl, suspect_after) = match has_early_failover(real) {
        // With this lease, the first failsafe grant is shorter than the others. It would make larger clusters too slow to check.
        true if real.failsafe && cluster.members.len() <= 3 => (Span(8), Span(3)),
        true => (Span(6), Span(3)),
        false => (model.ttl, Span::ZERO),
    };
    Config {
        ttl,
        suspect_after,
        acks: real.acks,
        chosen: real.chosen,
        strict: real.strict,
        failsafe: real.failsafe,
        rewind: real.rewind,
        priority: real.priority,
        sync_priority: real.sync_priority,
        restarts_max: real.restarts_max.min(model.restarts_max),
        lag_bytes_max: real.lag_bytes_max.min(model.lag_bytes_max),
        ..model
    }
}

pub(super) fn has_early_failover(config: &Config) -> bool {
    config.acks > 0 && config.suspect_after > Span::ZERO
}

/// Why the liveness check cannot recognize this cluster as healthy, if that is so. It expects the configured number of
/// synchronous standbys under any primary, and every cascaded standby of an asynchronous cluster to be electable.
pub(super) fn liveness_obstacle(cluster: &Cluster) -> Option<String> {
    let members = || cluster.members.iter().enumerate();
    members().filter(|(_, primary)| primary.config.priority > 0).find_map(|(at, primary)| {
        let standbys = || members().filter(move |(other, _)| *other != at).map(|(_, standby)| standby);
        let is_direct = |standby: &Member| standby.replicate_from.is_none_or(|upstream| upstream == at);
        let can_acknowledge = |it: &&Member| {
            is_direct(it)
                && cluster.site_permits(primary, it)
                && it.config.priority > 0
                && it.config.sync_priority > 0
        };
        if standbys().filter(can_acknowledge).count() < primary.config.acks {
            return Some(format!(
                "as the primary, {} would have too few synchronous standbys",
                primary.name()
            ));
        }
        let cascaded = standbys().find(|standby| !is_direct(standby) && standby.config.priority == 0);
        cascaded.map(|standby| format!("the cascaded standby {} cannot be promoted", standby.name()))
    })
}
