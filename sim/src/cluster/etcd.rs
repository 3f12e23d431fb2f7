//! Finds the hosts and sites of etcd's voting members.

use super::definition::EtcdMember;
use super::member::MemberFile;
use anyhow::{Result, bail, ensure};
use primacy_core::policy::etcd::placement;
use primacy_core::policy::sites::{CrossSite, Sites};

const ETCD_MEMBERS_MAX: usize = 9;

/// The size of an etcd cluster about which the files say nothing.
const ETCD_MEMBERS_DEFAULT: usize = 3;

/// The hosts among which etcd is placed.
pub(super) struct Hosts<'a> {
    /// The files of the members and witnesses, in the order in which they are listed.
    pub files: &'a [MemberFile],
    /// The sorted names of the database members.
    pub members: &'a [&'a str],
    pub sites: &'a [String],
}

impl Hosts<'_> {
    /// The voting members. `given` is the key `etcd` of the topology file, and `primary` the name of the first primary.
    pub(super) fn place(
        &self,
        given: Option<&[String]>,
        primary: &str,
        notes: &mut Vec<String>,
    ) -> Result<Vec<EtcdMember>> {
        let mut managed: Vec<_> = self.files.iter().filter(|file| file.runs_etcd()).collect();
        let placed = match (managed.first(), given) {
            (Some(file), Some(_)) => {
                bail!("etcd: remove this key; primacy.etcd in {} already places etcd", file.path.display())
            }
            (Some(_), None) => {
                managed = placed_by_site(managed, notes);
                if managed.len() == 2 {
                    managed.sort_by_key(|file| file.name != primary);
                    managed.truncate(1);
                    notes.push(format!(
                        "of two managed etcd members only the first votes, here {}; add a witness",
                        managed[0].name
                    ));
                }
                managed.into_iter().map(|file| self.on_host(file)).collect()
            }
            (None, Some(names)) => self.named(names)?,
            (None, None) => self.inferred(notes)?,
        };
        ensure!(
            (1..=ETCD_MEMBERS_MAX).contains(&placed.len()),
            "etcd: found {} members; list 1 to {ETCD_MEMBERS_MAX}",
            placed.len()
        );
        Ok(placed)
    }

    fn on_host(&self, file: &MemberFile) -> EtcdMember {
        EtcdMember { site: file.site, member: self.members.iter().position(|name| *name == file.name) }
    }

    fn named(&self, names: &[String]) -> Result<Vec<EtcdMember>> {
        let place = |(index, name): (usize, &String)| {
            let file = self.files.iter().find(|file| file.name == *name);
            match (file, self.sites.iter().position(|site| site == name)) {
                (Some(_), Some(_)) => bail!("etcd: {name} is both a member and a site; rename the site"),
                (Some(_), None) if names[..index].contains(name) => {
                    bail!("etcd: {name} is listed twice; a host runs one etcd member")
                }
                (Some(file), None) => Ok(self.on_host(file)),
                (None, Some(site)) => Ok(EtcdMember { site, member: None }),
                (None, None) => bail!(
                    "etcd: {name:?} is unknown; name the member whose host it shares ({}), or its site ({})",
                    self.members.join(", "),
                    self.sites.join(", ")
                ),
            }
        };
        names.iter().enumerate().map(place).collect()
    }

    /// Compares the endpoints in the members' files with the members' addresses.
    fn inferred(&self, notes: &mut Vec<String>) -> Result<Vec<EtcdMember>> {
        let lists = self.files.iter().map(MemberFile::etcd_hosts);
        let hosts = lists.rev().max_by_key(Vec::len).unwrap_or_default();
        let shared = |host: &String| {
            let mut files = self.files.iter().filter(|file| file.has_host(host));
            files.next().filter(|_| files.next().is_none()).map(|file| self.on_host(file))
        };
        // A single endpoint is usually a proxy or the local member, so it does not tell the size of the cluster.
        // If all members use one member's host, they lose the store with that host, whatever its size.
        let is_on_member =
            || shared(&hosts[0]).is_some() && self.files.iter().all(|file| file.etcd_hosts() == hosts);
        let is_complete = hosts.len() > 1 || (hosts.len() == 1 && (self.files.len() == 1 || is_on_member()));
        let found: Vec<_> =
            if is_complete { hosts.iter().map(shared).collect() } else { vec![None; ETCD_MEMBERS_DEFAULT] };
        let separate = found.iter().filter(|member| member.is_none()).count();
        if separate > 0 {
            ensure!(
                self.sites.len() == 1,
                "etcd: missing, and the members' files do not tell where etcd runs; list the host or the site of each \
                 etcd member, such as `etcd: [{}, {}]`",
                self.members[0],
                self.sites.join(", ")
            );
            notes.push(format!(
                "{separate} of {} etcd members are assumed to have hosts of their own; set the key etcd in a topology \
                 file to change that",
                found.len()
            ));
        }
        Ok(found.into_iter().map(|member| member.unwrap_or(EtcdMember { site: 0, member: None })).collect())
    }
}

/// The hosts that keep an etcd member, if they join in this order.
fn placed_by_site<'a>(hosts: Vec<&'a MemberFile>, notes: &mut Vec<String>) -> Vec<&'a MemberFile> {
    let named =
        hosts.iter().filter_map(|file| Some((file.name.as_str().into(), file.configured_site.clone()?)));
    let sites = Sites::new(CrossSite::Any, named.collect());
    let mut members: Vec<&str> = Vec::new();
    for file in &hosts {
        if placement::is_wanted(&sites, &members, &file.name) {
            members.push(&file.name);
        }
        while let Some(surplus) = placement::surplus(&sites, &members) {
            members.retain(|name| *name != surplus);
        }
    }
    if members.len() < hosts.len() {
        notes.push(format!("managed etcd places its members by site, here on {}", members.join(", ")));
    }
    hosts.iter().copied().filter(|file| members.contains(&file.name.as_str())).collect()
}
