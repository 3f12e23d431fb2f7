//! States which settings of a cluster the worlds have, and the bounds that they share.

use super::{bounds, settings};
use crate::step::catch_panic;
use primacy_core::{Config, Span};
use primacy_sim::cluster::Cluster;
use primacy_sim::world::event::name;
use serde::Serialize;
use std::fmt::{self, Display, Formatter};

/// The settings that have no effect on the worlds.
const NOT_MODELLED: [&str; 6] = [
    "round-trip times",
    "durations of operations",
    "retry_timeout",
    "maximum_lag_on_syncnode",
    "primacy.health_age",
    "failover instead of crash recovery",
];

/// A cluster as the model checker sees it.
#[derive(Clone, Serialize)]
pub(crate) struct Description {
    members: Vec<Member>,
    etcd_voters: Vec<SiteVoters>,
    synchronous_mode: &'static str,
    synchronous_node_count: usize,
    /// `None` if the key is absent, and the layout of the cluster decides.
    synchronous_mode_strict: Option<bool>,
    failsafe_mode: bool,
    times: Vec<Time>,
    bounds: Vec<&'static str>,
    not_modelled: &'static [&'static str],
    notes: Vec<String>,
}

#[derive(Clone, Serialize)]
struct Member {
    name: String,
    /// The member's name in traces.
    host: char,
    site: String,
    primary: bool,
    failover_priority: u32,
    sync_priority: u32,
    replicatefrom: Option<String>,
    early_failover: bool,
}

#[derive(Clone, Serialize)]
struct SiteVoters {
    site: String,
    voters: usize,
}

/// A time setting of the primary, and the number of ticks that stands for it.
#[derive(Clone, Serialize)]
struct Time {
    name: &'static str,
    seconds: f64,
    ticks: u64,
}

impl Description {
    /// Describes the worlds that [`worlds`](super::worlds) derives from this cluster.
    pub(crate) fn of(cluster: &Cluster) -> Description {
        let members = (0..).zip(&cluster.members).map(|(host, member)| Member {
            name: member.name().to_owned(),
            host: name(host),
            site: cluster.sites[member.site].clone(),
            primary: usize::from(host) == cluster.primary,
            failover_priority: member.config.priority,
            sync_priority: member.config.sync_priority,
            replicatefrom: member.replicate_from.map(|upstream| cluster.members[upstream].name().to_owned()),
            early_failover: settings::has_early_failover(&member.config),
        });
        let voters = cluster.sites.iter().enumerate().map(|(at, site)| SiteVoters {
            site: site.clone(),
            voters: cluster.etcd.iter().filter(|voter| voter.site == at).count(),
        });
        let real = &cluster.members[cluster.primary].config;
        let liveness =
            settings::liveness_obstacle(cluster).map(|why| format!("liveness is not checked: {why}"));
        Description {
            members: members.collect(),
            etcd_voters: voters.collect(),
            synchronous_mode: match (real.acks, real.chosen) {
                (0, _) => "off",
                (_, true) => "on",
                (_, false) => "quorum",
            },
            synchronous_node_count: real.acks,
            synchronous_mode_strict: real.strict.into(),
            failsafe_mode: real.failsafe,
            times: times(real, &settings::configs(cluster)[cluster.primary]),
            bounds: bounds::describe(cluster.members.len()),
            not_modelled: &NOT_MODELLED,
            notes: cluster
                .notes
                .iter()
                .cloned()
                .chain(liveness)
                .chain(first_sync_standbys(cluster))
                .collect(),
        }
    }
}

/// Names the fixed synchronous standbys with which every world begins, if the primary has a choice.
fn first_sync_standbys(cluster: &Cluster) -> Option<String> {
    let config = &cluster.members[cluster.primary].config;
    if !config.chosen || config.acks == 0 || config.acks + 1 >= cluster.members.len() {
        return None;
    }
    let first = catch_panic(|| super::worlds(cluster)[0].initial_state()).ok()?;
    let hosts =
        first.hosts[cluster.primary].postgres.acks.members.iter().filter_map(|name| first.setup.host(name));
    let names: Vec<_> = hosts.map(|host| cluster.members[usize::from(host)].name()).collect();
    Some(format!(
        "every world begins with the synchronous standby(s) {}; to check another choice, raise that member's sync_priority",
        names.join(", ")
    ))
}

fn times(real: &Config, model: &Config) -> Vec<Time> {
    let time = |name, setting: fn(&Config) -> Span| Time {
        name,
        seconds: setting(real).0 as f64 / Span::secs(1).0 as f64,
        ticks: setting(model).0,
    };
    let times = [
        time("ttl", |config| config.ttl),
        time("early failover timeout", |config| config.suspect_after),
        time("kill budget", |config| config.stop_budget),
        time("clock drift margin", |config| config.drift),
        time("etcd request timeout", |config| config.store_timeout),
        time("election window", |config| config.election_window),
    ];
    times.into_iter().filter(|time| time.ticks > 0).collect()
}

impl Display for Description {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "members, with their letters in traces:")?;
        self.members.iter().try_for_each(|member| writeln!(f, "    {member}"))?;
        let voters: Vec<_> =
            self.etcd_voters.iter().map(|it| format!("{} at {}", it.voters, it.site)).collect();
        writeln!(f, "etcd voters: {}", voters.join(", "))?;
        write!(f, "settings: synchronous_mode {}, ", self.synchronous_mode)?;
        if let count @ 1.. = self.synchronous_node_count {
            write!(
                f,
                "synchronous_node_count {count}, synchronous_mode_strict {}, ",
                self.synchronous_mode_strict.map_or("automatic".to_owned(), |strict| strict.to_string())
            )?;
        }
        writeln!(f, "failsafe_mode {}", self.failsafe_mode)?;
        writeln!(f, "times are replaced by whole ticks, so the results say nothing about durations:")?;
        for Time { name, seconds, ticks } in &self.times {
            writeln!(f, "    {name}: {seconds} s becomes {ticks}")?;
        }
        writeln!(f, "bounds of every world:")?;
        self.bounds.iter().try_for_each(|bound| writeln!(f, "    {bound}"))?;
        writeln!(f, "not modelled: {}", self.not_modelled.join(", "))?;
        // A note can quote a file, whose control characters must not reach the terminal.
        self.notes
            .iter()
            .try_for_each(|note| writeln!(f, "note: {}", note.replace(char::is_control, "?")))?;
        writeln!(f)
    }
}

impl Display for Member {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Member { name, host, site, failover_priority, sync_priority, .. } = self;
        write!(
            f,
            "{host} = {name} at {site}: failover_priority {failover_priority}, sync_priority {sync_priority}"
        )?;
        self.replicatefrom.iter().try_for_each(|upstream| write!(f, ", replicatefrom {upstream}"))?;
        let flags = [(self.early_failover, ", early failover"), (self.primary, ", primary")];
        flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, text)| f.write_str(text))
    }
}
