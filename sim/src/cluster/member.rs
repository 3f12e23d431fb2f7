//! Reads one member's configuration file with the agent's parser.

use super::definition::Member;
use super::durability;
use anyhow::{Result, anyhow, bail};
use primacy_config::errors::Errors;
use primacy_config::parsed::{Parsed, member_name};
use primacy_config::section::Section;
use primacy_config::{core_config, files, sites, tags};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The file of a database member or a witness.
pub(super) struct MemberFile {
    pub path: PathBuf,
    pub name: String,
    pub site: usize,
    /// The value of its key `site`.
    pub configured_site: Option<String>,
    text: String,
    parsed: Parsed,
}

impl MemberFile {
    /// Reads a file or a directory of files. `name` replaces the name in it.
    pub(super) fn read(path: &Path, name: Option<&str>, site: usize) -> Result<MemberFile> {
        let text = files::text_at(path).map_err(|error| anyhow!(error))?;
        let mut parsed = Parsed::read(&text, None).map_err(|error| anyhow!("{}: {error}", path.display()))?;
        parsed.file.name = name.map(str::to_owned).or(parsed.file.name.take());
        if parsed.file.name.is_none() && parsed.file.postgresql.name.is_none() {
            bail!(
                "{}: name: missing. If the environment sets it, list the member in a topology file as \
                 {{file: FILE, name: NAME}}. If this is a topology file, it needs the key sites",
                path.display()
            );
        }
        let mut errors = Errors::default();
        let name = member_name(&parsed.file, &mut errors);
        let configured_site = sites::site(&parsed.file, &mut errors);
        let file = MemberFile { path: path.to_owned(), name, site, configured_site, text, parsed };
        if file.is_witness() && !file.runs_etcd() {
            errors.push("primacy.witness: a witness only runs etcd, so it needs primacy.etcd.data_dir");
        }
        file.check(&errors)?;
        Ok(file)
    }

    fn check(&self, errors: &Errors) -> Result<()> {
        let lines: Vec<_> =
            errors.0.iter().map(|error| format!("{}: {error}", self.path.display())).collect();
        if lines.is_empty() { Ok(()) } else { bail!(lines.join("\n")) }
    }

    pub(super) fn is_witness(&self) -> bool {
        self.parsed.file.primacy.witness == Some(true)
    }

    pub(super) fn runs_etcd(&self) -> bool {
        self.parsed.file.primacy.etcd.is_some()
    }

    /// The failover priority with which the member is simulated.
    pub(super) fn priority(&self) -> u32 {
        let config = core_config::config(&self.name, &self.parsed.file, &mut Errors::default());
        if lagging_setting(&self.parsed.document).is_some() { 0 } else { config.priority }
    }

    pub(super) fn namespace(&self) -> String {
        self.parsed.file.namespace().trim_matches('/').to_owned()
    }

    pub(super) fn scope(&self) -> Option<&str> {
        self.parsed.file.scope.as_deref()
    }

    /// The file's `bootstrap.dcs`, unless it is empty.
    pub(super) fn dynamic(&self) -> Option<&Section> {
        self.parsed.written["bootstrap"]["dcs"].as_object().filter(|section| !section.is_empty())
    }

    /// The host names of the etcd endpoints.
    pub(super) fn etcd_hosts(&self) -> Vec<String> {
        let lists = [&self.parsed.file.etcd3, &self.parsed.file.etcd].map(|section| section.hosts());
        let endpoints = lists.into_iter().find(|list| !list.is_empty()).unwrap_or_default();
        endpoints.iter().map(|endpoint| host_of(endpoint).to_owned()).collect()
    }

    /// Whether other members reach this one at `host`.
    pub(super) fn has_host(&self, host: &str) -> bool {
        let (rest, postgres) = (&self.parsed.file.restapi, &self.parsed.file.postgresql);
        let addresses =
            [(&rest.connect_address, &rest.listen), (&postgres.connect_address, &postgres.listen)];
        let mut addresses =
            addresses.into_iter().filter_map(|(connect, listen)| connect.as_ref().or(listen.as_ref()));
        self.name == host || addresses.any(|address| host_of(address) == host)
    }

    /// The keys and tags that the agent would ignore with a warning. `names` are those of all database members.
    pub(super) fn mistakes(&self, names: &[&str]) -> Vec<String> {
        let given = &self.parsed.written["tags"];
        let upstream = tags::member_name(&given["replicatefrom"]).filter(|it| !names.contains(&it.as_str()));
        let upstream =
            upstream.map(|_| format!("tags.replicatefrom: no such member; use one of {}", names.join(", ")));
        let unknown = self.parsed.unknown_as_written.iter().map(ToString::to_string);
        let all = unknown.chain(tags::problems(given)).chain(upstream);
        all.map(|mistake| format!("{}: {mistake}", self.path.display())).collect()
    }

    /// The parameters with which this member can lose commits. One that is never promoted acknowledges none.
    pub(super) fn lowered_durability(&self, dynamic: &Section) -> Vec<String> {
        let parsed = Parsed::read(&self.text, Some(dynamic)).ok().filter(|_| self.priority() > 0);
        parsed.map(|it| durability::lowered(&it.file, &self.path.to_string_lossy())).unwrap_or_default()
    }

    /// The member's settings under the cluster's dynamic configuration. `names` are the sorted names of all members.
    pub(super) fn member(
        &self,
        dynamic: &Section,
        names: &[&str],
        configured_sites: &[&str],
        notes: &mut Vec<String>,
    ) -> Result<Member> {
        let path = self.path.display();
        let Parsed { file, document, unknown, .. } =
            Parsed::read(&self.text, Some(dynamic)).map_err(|error| anyhow!("{path}: {error}"))?;
        let mut errors = Errors::default();
        let mut config = core_config::config(&self.name, &file, &mut errors);
        self.check(&errors)?;
        // Mistakes in the dynamic configuration are the same for all members, and are reported once.
        let mistakes = unknown.iter().filter(|key| key.is_mistake && !key.key.starts_with("bootstrap.dcs."));
        let problems = [file.tags.contradictions(), tags::problems(&document["tags"])].concat();
        notes.extend(mistakes.map(ToString::to_string).chain(problems).map(|note| format!("{path}: {note}")));
        if let Some(key) = lagging_setting(&document) {
            (config.priority, config.sync_priority) = (0, 0);
            notes.push(format!("{path}: {key} is simulated as nofailover and nosync"));
        }
        config.paused = false;
        let upstream = tags::member_name(&document["tags"]["replicatefrom"]);
        let replicate_from = upstream.and_then(|upstream| {
            let found = names.iter().position(|name| *name == upstream.as_str() && *name != self.name);
            let note = format!("{path}: tags.replicatefrom names no other member, so it has no effect");
            notes.extend(found.is_none().then_some(note));
            found
        });
        Ok(Member {
            config,
            replicate_from,
            site: self.site,
            configured_site: configured_sites
                .iter()
                .position(|site| Some(*site) == self.configured_site.as_deref()),
        })
    }
}

/// The setting that keeps this standby behind on purpose, if there is one.
fn lagging_setting(document: &Value) -> Option<&'static str> {
    const DELAY: &str = "recovery_min_apply_delay";
    let is_delay = |value: &Value| value.to_string().contains(|c: char| ('1'..='9').contains(&c));
    let sections = ["recovery_conf", "parameters", "parameters_replica"];
    if sections.iter().any(|section| is_delay(&document["postgresql"][section][DELAY])) {
        return Some(DELAY);
    }
    tags::is_true(&document["tags"]["nostream"]).then_some("tags.nostream")
}

/// The host of `HOST`, `HOST:PORT` or a URL.
fn host_of(address: &str) -> &str {
    let address = address.trim().rsplit("://").next().unwrap_or_default().trim_end_matches('/');
    let without_port = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    without_port.map_or(address, |(host, _)| host)
}
