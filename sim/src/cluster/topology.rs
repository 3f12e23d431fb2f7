//! The topology file as it is written, and its round-trip times.

use super::hardware::{Durations, Workload, parse_span};
use anyhow::{Result, anyhow, bail, ensure};
use primacy_config::parsed::is_member_name;
use primacy_config::section::Section;
use primacy_config::yaml;
use primacy_core::Span;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The round-trip time within a site, unless the file gives one.
const LOCAL_RTT: Span = Span(500);

/// The round-trip time between sites that only the members' files name.
pub(super) const ZONE_RTT: Span = Span::millis(2);

const RTT_MAX: Span = Span::secs(2);

/// The name of the only site of a cluster without a topology file.
const DEFAULT_SITE: &str = "default";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Topology {
    pub sites: BTreeMap<String, Site>,
    /// For each member of an external etcd, the database member whose host it shares, or its site.
    pub etcd: Option<Vec<String>>,
    pub primary: Option<String>,
    /// Changes to the members' `bootstrap.dcs`.
    pub dcs: Section,
    pub durations: Durations,
    pub workload: Workload,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Site {
    pub members: Vec<Entry>,
    rtt: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a file name, or {file: FILE, name: NAME}")]
pub(super) enum Entry {
    File(PathBuf),
    /// The name replaces the one in the file, as `PATRONI_NAME` does.
    Named {
        file: PathBuf,
        name: String,
    },
}

impl Topology {
    /// One site with these members, and defaults for everything else.
    pub(super) fn single_site(files: &[PathBuf]) -> Topology {
        let site = Site { members: files.iter().cloned().map(Entry::File).collect(), ..Site::default() };
        Topology { sites: BTreeMap::from([(DEFAULT_SITE.to_owned(), site)]), ..Topology::default() }
    }

    /// The member of each file in the site with the same index, and defaults for everything else.
    pub(super) fn of_sites(files: &[PathBuf], sites: &[String]) -> Topology {
        let mut topology = Topology::default();
        for (file, name) in files.iter().zip(sites) {
            let site = topology.sites.entry(name.clone()).or_default();
            site.members.push(Entry::File(file.clone()));
            let others = sites.iter().filter(|other| *other != name);
            site.rtt = others.map(|other| (other.clone(), format!("{}us", ZONE_RTT.0))).collect();
        }
        topology
    }

    pub(super) fn parse(text: &str) -> Result<Topology> {
        // Unlike a member's file, this file may not repeat a key.
        yaml::document(text).map_err(|error| anyhow!(error))?;
        let topology: Topology = yaml::read(text)?;
        if let Some(name) = topology.sites.keys().find(|name| !is_member_name(name)) {
            bail!("sites: {name:?} is not a valid name; use 1 to 63 characters of A-Z, a-z, 0-9, _, . and -");
        }
        let Workload { commits_per_second, wal_bytes_per_commit, .. } = topology.workload;
        ensure!(
            (1..=1_000_000).contains(&commits_per_second),
            "workload.commits_per_second: must be 1 to 1000000"
        );
        ensure!(
            (1..=1 << 30).contains(&wal_bytes_per_commit),
            "workload.wal_bytes_per_commit: must be 1 to 2^30"
        );
        Ok(topology)
    }

    /// The round-trip time of each pair of sites. Either site of a pair may give it.
    pub(super) fn round_trips(&self) -> Result<Vec<Vec<Span>>> {
        let names: Vec<&str> = self.sites.keys().map(String::as_str).collect();
        let mut given = BTreeMap::new();
        for (from, site) in &self.sites {
            for (to, text) in &site.rtt {
                let key = format!("sites.{from}.rtt.{}", to.escape_debug());
                ensure!(
                    self.sites.contains_key(to),
                    "{key}: no such site; the sites are {}",
                    names.join(", ")
                );
                let rtt = parse_span(text).map_err(|error| anyhow!("{key}: {error}"))?;
                ensure!(rtt <= RTT_MAX, "{key}: must be at most 2s; check the unit");
                let other = given.insert((from.min(to), from.max(to)), rtt);
                ensure!(
                    other.is_none_or(|other| other == rtt),
                    "{key}: differs from sites.{to}.rtt.{from}; a round trip has one duration, so remove one of them"
                );
            }
        }
        let between = |from: &String, to: &String| {
            let rtt = given.get(&(from.min(to), from.max(to))).copied().or((from == to).then_some(LOCAL_RTT));
            rtt.ok_or_else(|| {
                anyhow!(
                    "sites.{from}.rtt.{to}: missing; add the round-trip time, such as `rtt: {{{to}: 20ms}}`"
                )
            })
        };
        self.sites.keys().map(|from| self.sites.keys().map(|to| between(from, to)).collect()).collect()
    }
}
