//! The checks for the data directory that starts a cluster: no other member runs, and none is known to have newer data.
//!
//! `--accept-loss` overrides everything except a server that answers.

use super::report::Report;
use super::source::{Adoption, Source, former_config};
use crate::offline::former::{self, LastLeader};
use primacy_instance::adoption::Candidate;
use primacy_member::settings::{Address, Endpoint};
use primacy_store::peer::contact::{Contacts, Port};

/// Adds the obstacles to `report`, and returns the answers of the other members.
pub(super) async fn check(
    source: &Source,
    local: &Candidate,
    args: &Adoption<'_>,
    report: &mut Report,
) -> Contacts {
    let Source { settings, snapshot, keys, .. } = source;
    let me = settings.name.as_str();
    if keys.in_v2 && !keys.members().is_empty() {
        report.steps.push(
            "members are still registered in etcd's v2 keyspace; stop Patroni on all nodes and wait for its ttl".to_owned(),
        );
    }
    if keys.members().contains_key(me) && Port::probe(&settings.rest.connect).await == Port::Open {
        report
            .steps
            .push(format!("Patroni or the agent of {me} is running at {}; stop it", settings.rest.connect));
    }
    let mut members = former::members(settings, snapshot, keys);
    members.remove(me);
    // Patroni keeps the addresses only while it runs. For such members, the confirmation of the loss says that they are stopped.
    let nowhere =
        members.iter().filter(|(_, urls)| urls.as_ref().is_none_or(|urls| urls.conn_url.is_empty()));
    let confirmed: Vec<_> = nowhere.map(|(name, _)| name).chain(&args.exclude).cloned().collect();
    let others = args.operator.contact(settings, members).await;
    let stopped =
        if args.accept_loss { others.require_none_running() } else { others.require_stopped(&confirmed) };
    report.steps.extend(stopped.err());
    if local.server.is_none() {
        report.blockers.extend(newer_copy(source, local, &others, args).await);
    }
    others
}

/// The last leader, if the store or an earlier `primacy remove` has recorded one.
pub(super) fn last_leader(source: &Source, local: &Candidate) -> Option<LastLeader> {
    let stored = LastLeader::in_store(&source.snapshot, &source.keys);
    stored.or_else(|| LastLeader::saved(&source.settings)).filter(|last| last.system == local.data.system)
}

/// The objection to a data directory that lacks WAL of the last leader, or of which that is not known although other copies may exist.
async fn newer_copy(
    source: &Source,
    local: &Candidate,
    others: &Contacts,
    args: &Adoption<'_>,
) -> Option<String> {
    let excluded = &args.exclude;
    let mut is_running = false;
    let me = source.settings.name.as_str();
    let end = local.data.position;
    let (holders, finding) = match last_leader(source, local) {
        Some(last) if last.is_contained_in(&local.data) => {
            if last.is_final || last.name.as_deref().map_or(!local.standby, |it| it == me) {
                return None;
            }
            let finding =
                format!("{} has not recorded a clean shutdown, and may have WAL after {end}", last.holder());
            (Vec::from_iter(last.name), finding)
        }
        // After a crash, the position that a leader has published can lie inside its last, incomplete record.
        Some(last)
            if !local.standby
                && last.end.epoch == end.epoch
                && last.name.as_deref().is_none_or(|it| it == me) =>
        {
            return None;
        }
        Some(last) => {
            let finding =
                format!("the WAL of {me} ends at {end}, but {} has reached {}", last.holder(), last.end);
            (Vec::from_iter(last.name), finding)
        }
        None if others.0.is_empty() && !local.standby => return None,
        None if others.0.is_empty() => {
            let parameters = local.postgres.former_parameters(&former_config(&source.settings));
            let upstream = upstream(parameters.get("primary_conninfo")?)?;
            is_running = Port::probe(&upstream).await == Port::Open;
            let state = if is_running { "is still running" } else { "may have more WAL" };
            (vec![upstream.host.clone()], format!("{me} was a standby of {upstream}, which {state}"))
        }
        None => {
            let names: Vec<_> = others.0.iter().map(|member| member.name.clone()).collect();
            let doubt = match local.standby {
                true => format!("{me} was a standby"),
                false => format!(
                    "only the host on which `primacy remove` was run has a record of the last primary, and {me} may have been \
                     replaced"
                ),
            };
            let finding = format!("{doubt}, so one of {} may have more WAL", names.join(", "));
            (names, finding)
        }
    };
    let is_excluded = !excluded.is_empty() && holders.iter().all(|name| excluded.contains(name));
    if is_excluded || args.accept_loss && !is_running {
        return None;
    }
    let consent =
        if is_running { format!("--exclude {}", holders.concat()) } else { "--accept-loss".to_owned() };
    Some(format!(
        "{finding}. Adopt the last primary first, which loses nothing. If you know that {me} has all WAL, or to give up the \
         rest, pass {consent}"
    ))
}

/// The first server in a connection string, if it is reached over TCP.
fn upstream(conninfo: &str) -> Option<Address> {
    if let Some(endpoint) = Endpoint::from_url(conninfo) {
        return Some(endpoint.address);
    }
    let value = |keyword: &str| {
        let found = conninfo.split_whitespace().rev().find_map(|pair| pair.strip_prefix(keyword))?;
        found.trim_matches('\'').split(',').next()
    };
    let host = value("host=").or(value("hostaddr=")).filter(|host| !host.starts_with(['/', '@']))?;
    Some(Address { host: host.to_owned(), port: value("port=").map_or(Ok(5432), str::parse).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_upstream_of_a_standby() {
        let found = |conninfo| upstream(conninfo).map(|address| address.to_string());
        assert_eq!(found("user=r passfile='/x' host='db1' port=5433").as_deref(), Some("db1:5433"));
        assert_eq!(found("host=db1,db2").as_deref(), Some("db1:5432"));
        assert_eq!(found("postgresql://r@db1:5433/postgres").as_deref(), Some("db1:5433"));
        assert_eq!(found(""), None);
    }
}
