//! Reads a cluster's files and checks that they fit together.

use super::definition::{Cluster, MEMBERS_MAX, Member, Witness};
use super::etcd::Hosts;
use super::member::MemberFile;
use super::mistakes;
use super::topology::{Entry, Topology, ZONE_RTT};
use anyhow::{Context, Result, anyhow, bail, ensure};
use primacy_config::errors::Errors;
use primacy_config::parsed::Parsed;
use primacy_config::section::{Section, changed, patch};
use primacy_config::{core_config, files, sites, yaml};
use primacy_core::policy::sites::CrossSite;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const CROSS_SITE: &str = "synchronous_cross_site";

/// Reads one topology file, or the configuration files of the members, whose keys `site` then give the sites.
///
/// # Errors
/// Names the file, the line or key, and the remedy.
pub fn load(paths: &[PathBuf]) -> Result<Cluster> {
    for path in paths {
        let text = files::text_at(path).map_err(|error| anyhow!(error))?;
        let document: Value = yaml::read(&text).unwrap_or_default();
        if document.get("sites").is_some() {
            let name = path.display().to_string();
            ensure!(paths.len() == 1, "{name} is a topology file; give it alone, and list the members in it");
            ensure!(
                !path.is_dir(),
                "{name} is a directory with a topology file in it; give that file instead"
            );
            let directory = path.parent().unwrap_or(Path::new(""));
            return Topology::parse(&text).and_then(|topology| build(topology, directory)).context(name);
        }
    }
    let files = paths.iter().map(|path| MemberFile::read(path, None, 0)).collect::<Result<Vec<_>>>()?;
    let sites: Option<Vec<String>> = files.into_iter().map(|file| file.configured_site).collect();
    let Some(sites) = sites.filter(|sites| sites.iter().any(|site| *site != sites[0])) else {
        return build(Topology::single_site(paths), Path::new(""));
    };
    let mut cluster = build(Topology::of_sites(paths, &sites), Path::new(""))?;
    cluster.notes.push(format!(
        "the sites are assumed to be {} ms apart; set rtt in a topology file to change that",
        ZONE_RTT.0 / 1_000
    ));
    Ok(cluster)
}

fn build(topology: Topology, directory: &Path) -> Result<Cluster> {
    let rtt = topology.round_trips()?;
    let files = read_members(&topology, directory)?;
    let mut databases: Vec<_> = files.iter().filter(|file| !file.is_witness()).collect();
    ensure!(
        (1..=MEMBERS_MAX).contains(&databases.len()),
        "found {} members with a database; list the files of 1 to {MEMBERS_MAX}",
        databases.len()
    );
    let mut notes = Vec::new();
    let listed: Vec<&str> = databases.iter().map(|file| file.name.as_str()).collect();
    let preferred = databases.iter().rev().max_by_key(|file| file.priority()).map(|file| file.name.as_str());
    let first = topology.primary.as_deref().or(preferred).unwrap_or_default();
    let dynamic = dynamic_configuration(&databases, first, &topology, &mut notes)?;
    databases.sort_by_key(|file| &file.name);
    let names: Vec<&str> = databases.iter().map(|file| file.name.as_str()).collect();
    let configured: BTreeSet<&str> =
        files.iter().filter_map(|file| file.configured_site.as_deref()).collect();
    let configured = Vec::from_iter(configured);
    let dcs = Parsed::read("", Some(&dynamic))?.file.bootstrap.dcs;
    let cross_site = if dcs.synchronous_cross_site.is_none() && configured.is_empty() {
        CrossSite::Any
    } else {
        sites::cross_site(&dcs, &mut Errors::default())
    };
    notes.extend(site_notes(&files, cross_site));
    let members = databases.iter().map(|file| file.member(&dynamic, &names, &configured, &mut notes));
    let members = members.collect::<Result<Vec<_>>>()?;
    let primary = primary(&members, first, &listed)?;
    let is_changed = topology.dcs.keys().any(|key| key.starts_with("synchronous_"));
    check_synchronous(&members, primary, if is_changed { "dcs" } else { "bootstrap.dcs" }, &mut notes)?;
    let sites: Vec<String> = topology.sites.keys().cloned().collect();
    let hosts = Hosts { files: &files, members: &names, sites: &sites };
    let etcd = hosts.place(topology.etcd.as_deref(), names[primary], &mut notes)?;
    let is_used = |site| files.iter().any(|file| file.site == site) || etcd.iter().any(|it| it.site == site);
    if let Some(site) = (0..sites.len()).find(|site| !is_used(*site)) {
        bail!("sites.{}: has no member and no etcd; add one, or remove the site", sites[site]);
    }
    let witnesses = files.iter().filter(|file| file.is_witness());
    let lowered: BTreeSet<_> = databases.iter().flat_map(|file| file.lowered_durability(&dynamic)).collect();
    notes.extend(
        lowered.iter().map(|setting| format!("{setting}, which can lose commits and is not simulated")),
    );
    Ok(Cluster {
        members,
        witnesses: witnesses.map(|file| Witness { name: file.name.clone(), site: file.site }).collect(),
        primary,
        sites,
        rtt,
        etcd,
        managed_etcd: files.iter().any(MemberFile::runs_etcd),
        durations: topology.durations,
        workload: topology.workload,
        notes,
        mistakes: mistakes::find(&files, &names, &topology.dcs, &dynamic),
        lowered_durability: lowered.into_iter().collect(),
        paused: is_paused(&dynamic),
        cross_site,
    })
}

/// Reports keys `site` that are missing, or that group the members differently than the topology does.
fn site_notes(files: &[MemberFile], mode: CrossSite) -> Vec<String> {
    let has_sites = files.iter().any(|file| file.configured_site.is_some());
    if !has_sites {
        return Vec::from_iter(
            (mode != CrossSite::Any)
                .then(|| format!("{CROSS_SITE} has no effect, because no member has a site")),
        );
    }
    let note = |file: &MemberFile| {
        let path = file.path.display();
        let Some(site) = &file.configured_site else {
            return Some(format!(
                "{path}: site: missing, so {} never counts as a member of another site",
                file.name
            ));
        };
        let differs =
            |other: &&MemberFile| other.configured_site.as_ref() == Some(site) && other.site < file.site;
        Some(format!(
            "{path}: site: {site} is also that of {}, which the topology has elsewhere",
            files.iter().find(differs)?.name
        ))
    };
    files.iter().filter_map(note).collect()
}

fn read_members(topology: &Topology, directory: &Path) -> Result<Vec<MemberFile>> {
    let mut files: Vec<MemberFile> = Vec::new();
    for (site, entries) in topology.sites.values().map(|site| &site.members).enumerate() {
        for entry in entries {
            let file = match entry {
                Entry::File(file) => MemberFile::read(&directory.join(file), None, site)?,
                Entry::Named { file, name } => MemberFile::read(&directory.join(file), Some(name), site)?,
            };
            for other in &files {
                let (path, other_path) = (file.path.display(), other.path.display());
                ensure!(
                    !other.name.eq_ignore_ascii_case(&file.name),
                    "{path}: name: {} is also the name in {other_path}; each member needs its own",
                    file.name
                );
                ensure!(
                    other.scope().zip(file.scope()).is_none_or(|(theirs, own)| theirs == own),
                    "{path}: scope: differs from the scope in {other_path}; list the members of one cluster"
                );
            }
            files.push(file);
        }
    }
    Ok(files)
}

/// The settings that all members share: the first `bootstrap.dcs`, beginning with the primary's, changed by the key `dcs`.
fn dynamic_configuration(
    files: &[&MemberFile],
    primary: &str,
    topology: &Topology,
    notes: &mut Vec<String>,
) -> Result<Section> {
    let mut given: Vec<_> = files.iter().filter_map(|file| Some((file, file.dynamic()?))).collect();
    given.sort_by_key(|(file, _)| file.name != primary);
    if given.is_empty() && topology.dcs.is_empty() {
        notes.push(
            "no file has bootstrap.dcs, so the default settings are used; set dcs in a topology file"
                .to_owned(),
        );
    }
    let mut dynamic = Section::new();
    if let Some((first, section)) = given.first() {
        let origin = format!("{}: bootstrap.dcs", first.path.display());
        dynamic = (*section).clone();
        notes.extend(check_dynamic(&dynamic, &origin)?);
        for (file, other) in &given[1..] {
            let keys = changed(&Value::Object(dynamic.clone()), &Value::Object((*other).clone())).join(", ");
            let note = format!(
                "{}: bootstrap.dcs differs in {keys}; that of {} is used",
                file.path.display(),
                first.name
            );
            notes.extend((!keys.is_empty()).then_some(note));
        }
    }
    if let Some(mistake) = check_dynamic(&topology.dcs, "dcs")?.first() {
        bail!("{mistake}");
    }
    patch(&mut dynamic, topology.dcs.clone());
    let is_set = |key: &&str| dynamic.get("standby_cluster").is_some_and(|section| !section[*key].is_null());
    ensure!(
        !["host", "port", "restore_command"].iter().any(is_set),
        "bootstrap.dcs.standby_cluster: a standby cluster accepts no writes; to simulate it after its promotion, set \
         `dcs: {{standby_cluster: null}}` in a topology file"
    );
    if is_paused(&dynamic) {
        notes.push("pause is ignored; in maintenance mode no failover happens".to_owned());
    }
    Ok(dynamic)
}

fn is_paused(dynamic: &Section) -> bool {
    dynamic.get("pause").is_some_and(primacy_config::tags::is_true)
}

/// Validates a dynamic configuration, and returns its misspelled keys. Messages call the section `origin`.
fn check_dynamic(dynamic: &Section, origin: &str) -> Result<Vec<String>> {
    let rename = |text: &String| text.replacen("bootstrap.dcs", origin, 1);
    let join = |errors: &[String]| anyhow!(errors.iter().map(rename).collect::<Vec<_>>().join("\n"));
    let parsed = Parsed::read("", Some(dynamic)).map_err(|invalid| join(&invalid.0))?;
    let mut errors = Errors::default();
    core_config::config("member", &parsed.file, &mut errors);
    sites::cross_site(&parsed.file.bootstrap.dcs, &mut errors);
    if !errors.0.is_empty() {
        return Err(join(&errors.0));
    }
    Ok(parsed.unknown.iter().filter(|key| key.is_mistake).map(|key| rename(&key.to_string())).collect())
}

/// The position of the member `name`, which must be able to lead.
fn primary(members: &[Member], name: &str, listed: &[&str]) -> Result<usize> {
    ensure!(
        members.iter().any(|member| member.config.priority > 0),
        "no member can be promoted; remove nofailover or failover_priority: 0 from the tags of one"
    );
    let Some(primary) = members.iter().position(|member| member.name() == name) else {
        bail!("primary: {name:?} is no member with a database; choose one of {}", listed.join(", "));
    };
    ensure!(
        members[primary].config.priority > 0,
        "primary: {} is never promoted; choose a member without nofailover or failover_priority: 0",
        members[primary].name()
    );
    Ok(primary)
}

fn check_synchronous(
    members: &[Member],
    primary: usize,
    origin: &str,
    notes: &mut Vec<String>,
) -> Result<()> {
    let config = &members[primary].config;
    let others = members.iter().map(|member| &member.config).filter(|other| other.me != config.me);
    let standbys = others.filter(|other| other.priority > 0 && other.sync_priority > 0);
    let (needed, standbys) = (config.acks, standbys.count());
    if standbys < needed {
        let problem =
            format!("synchronous_node_count is {needed}, but only {standbys} standbys can be synchronous");
        ensure!(
            config.strict != primacy_core::Strict::On,
            "{origin}: {problem}, so every commit would block; lower it, add a member or turn off \
             synchronous_mode_strict"
        );
        notes.push(problem);
    }
    Ok(())
}
