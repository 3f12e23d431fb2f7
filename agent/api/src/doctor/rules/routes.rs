//! Whether applications can write through the proxies and PgBouncer, and what else a proxy lets them do.

use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use crate::doctor::routes::{Pooler, Proxy, Routes};
use primacy_features::routing::proxies::{Condition, MEMORY};
use std::collections::BTreeMap;

/// A running proxy asks each agent every second.
const SILENCE_SECONDS: u64 = 5;

/// The members that have reported, by name.
type Reports<'a> = [(&'a str, &'a Routes)];

pub(super) fn pgbouncer(facts: &Facts) -> Vec<Outcome> {
    judge(facts, "primacy.pgbouncer is not configured", judge_pgbouncers)
}

pub(super) fn proxy(facts: &Facts) -> Vec<Outcome> {
    judge(facts, "no proxy uses this cluster", judge_proxies)
}

pub(super) fn access(facts: &Facts) -> Vec<Outcome> {
    judge(facts, "no proxy accepts clients from other hosts", |reports| {
        let running =
            by_proxy(reports).into_iter().filter(|(_, seen)| seen[0].proxy.age_seconds < SILENCE_SECONDS);
        let public = running.filter(|(_, seen)| seen[0].proxy.report.is_public);
        public.map(|(name, seen)| judge_access(&seen).about(name)).collect()
    })
}

fn judge(facts: &Facts, unused: &str, rule: fn(&Reports) -> Vec<Outcome>) -> Vec<Outcome> {
    let mut reports = Vec::new();
    let mut outcomes = Vec::new();
    for host in facts.hosts.iter().filter(|host| facts.members.iter().any(|it| it.name == host.name)) {
        match host.report.as_ref().map(|report| &report.routes) {
            Ok(Some(routes)) => reports.push((host.name.as_str(), routes)),
            Ok(None) => outcomes.push(Outcome::unknown("its agent did not answer").about(&host.name)),
            Err(reason) => outcomes.push(Outcome::unknown(reason).about(&host.name)),
        }
    }
    outcomes.extend(rule(&reports));
    if outcomes.is_empty() && !reports.is_empty() {
        outcomes.push(Outcome::skipped(unused));
    }
    outcomes
}

fn judge_pgbouncers(reports: &Reports) -> Vec<Outcome> {
    const REMEDY: &str =
        "correct that on PgBouncer's host or in primacy.pgbouncer; PgBouncer's log has the details";
    let is_used = reports.iter().any(|(_, routes)| !routes.pgbouncers.is_empty());
    let mut outcomes = Vec::new();
    for (member, routes) in reports {
        if is_used && routes.pgbouncers.is_empty() {
            let remedy = "copy the primacy.pgbouncer section of another member, and reload the agent";
            let outcome =
                Outcome::warning("its agent does not control PgBouncer, although others do", remedy);
            outcomes.push(outcome.critical_if(routes.is_primary).about(member));
        }
        for Pooler { address, outage, problem, on_standbys } in &routes.pgbouncers {
            let outcome = match (outage, problem) {
                (Some(why), _) => Outcome::critical(
                    format!("PgBouncer at {address} does not serve this primary: {why}"),
                    REMEDY,
                ),
                (None, Some(why)) => {
                    Outcome::warning(format!("cannot control PgBouncer at {address}: {why}"), REMEDY)
                }
                (None, None) if !on_standbys.is_empty() => Outcome::warning(
                    format!(
                        "PgBouncer at {address} sends {} to a standby, where writes fail",
                        on_standbys.join(", ")
                    ),
                    "correct the host in this member's PgBouncer file; if an entry is for reading, list only the others in \
                     primacy.pgbouncer.databases",
                ),
                (None, None) => Outcome::ok(format!("controls PgBouncer at {address}")),
            };
            outcomes.push(outcome.about(member));
        }
    }
    outcomes
}

/// One member's observation of a proxy.
struct Seen<'a> {
    member: &'a str,
    is_primary: bool,
    proxy: &'a Proxy,
}

impl Seen<'_> {
    fn source(&self) -> String {
        self.proxy.report.source.map(|address| address.to_string()).unwrap_or_default()
    }
}

/// The observations of each proxy, the latest first.
fn by_proxy<'a>(reports: &Reports<'a>) -> BTreeMap<&'a str, Vec<Seen<'a>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (member, routes) in reports {
        for proxy in &routes.proxies {
            all.entry(proxy.report.name.as_str()).or_default().push(Seen {
                member,
                is_primary: routes.is_primary,
                proxy,
            });
        }
    }
    all.values_mut().for_each(|seen| seen.sort_by_key(|it| it.proxy.age_seconds));
    all
}

fn judge_proxies(reports: &Reports) -> Vec<Outcome> {
    let mut proxies = by_proxy(reports);
    let mut outcomes = Vec::new();
    for (member, routes) in reports {
        if let Some(error) = routes.proxy_errors.first() {
            let outcome = Outcome::warning(
                format!("its proxy cannot start: {error}"),
                "correct the file, and reload the agent",
            );
            outcomes.push(outcome.critical_if(routes.embedded.is_some()).about(member));
        } else if let Some(name) = routes.embedded.as_deref()
            && proxies.get(name).is_none_or(|seen| seen[0].proxy.age_seconds >= SILENCE_SECONDS)
        {
            proxies.remove(name);
            let remedy = "see the agent's log; a port may be in use, and a changed address needs a restart";
            outcomes
                .push(Outcome::critical(format!("its proxy {name} is not running"), remedy).about(member));
        }
    }
    outcomes.extend(proxies.iter().map(|(name, seen)| judge_proxy(seen, reports).about(name)));
    outcomes
}

fn judge_proxy(seen: &[Seen], reports: &Reports) -> Outcome {
    let is_connected =
        |it: &&Seen| it.proxy.age_seconds < SILENCE_SECONDS && !it.proxy.report.cannot_reconnect;
    let unreached =
        reports.iter().find(|(member, _)| !seen.iter().filter(is_connected).any(|it| it.member == *member));
    let Proxy { report, age_seconds, .. } = seen[0].proxy;
    let rejecting = seen.iter().filter(|it| it.proxy.access.as_ref().is_ok_and(|access| access.is_rejected));
    match (report.condition, rejecting.max_by_key(|it| it.is_primary)) {
        _ if *age_seconds >= SILENCE_SECONDS => Outcome::warning(
            format!("the proxy has reached no agent for {age_seconds} s"),
            format!(
                "start it, or check its network; a removed proxy is forgotten after {} minutes",
                MEMORY.as_secs() / 60
            ),
        ),
        (Condition::NoRoute, _) => Outcome::critical(
            "the proxy knows no primary, and holds its clients",
            "if there is a primary, let the proxy reach its REST API; see the proxy's log",
        ),
        (Condition::Unreachable, _) => Outcome::critical(
            "the proxy cannot connect to PostgreSQL on the primary",
            "check the firewall, postgresql.connect_address and proxy.source_address",
        ),
        (Condition::Full, _) => Outcome::critical(
            "the proxy is at its connection limit",
            "raise proxy.max_connections, or close idle sessions",
        ),
        (_, Some(it)) => Outcome::warning(
            format!(
                "pg_hba.conf on {} admits no application from the proxy's address {}",
                it.member,
                it.source()
            ),
            "add a line for that address to postgresql.pg_hba",
        )
        .critical_if(it.is_primary),
        (Condition::Unknown, None) => Outcome::unknown("the proxy is starting, or is of a later release"),
        (Condition::ReadOnly, None) => Outcome::skipped("the proxy has no read-write port"),
        (Condition::Serves, None) => match unreached {
            Some((member, _)) => Outcome::warning(
                format!("the proxy cannot connect to the agent of {member}, and could lose its route"),
                "see the proxy's log; give it the current ca.crt, or check the firewall",
            ),
            None => unread(seen).unwrap_or_else(|| Outcome::ok("the proxy reaches the primary")),
        },
    }
}

fn unread(seen: &[Seen]) -> Option<Outcome> {
    seen.iter().find_map(|it| {
        it.proxy.access.as_ref().err().map(|why| Outcome::unknown(format!("{}: {why}", it.member)))
    })
}

fn judge_access(seen: &[Seen]) -> Outcome {
    let known = || seen.iter().filter_map(|it| Some((it, it.proxy.access.as_ref().ok()?)));
    if let Some((it, line)) = known().find_map(|(it, access)| Some((it, access.trusted_by.as_ref()?))) {
        return Outcome::critical(
            format!(
                "the pg_hba.conf line `{line}` on {} admits every client of the proxy without a password",
                it.member
            ),
            format!(
                "require a password from {}, or set proxy.source_address to an address outside that line",
                it.source()
            ),
        );
    }
    match known().find(|(_, access)| access.is_member) {
        Some((it, _)) => Outcome::warning(
            format!(
                "the pg_hba.conf lines for replication and rewind from {} apply to every client of the proxy",
                it.source()
            ),
            "set proxy.source_address to an address that no member uses, or run the proxy on another host",
        ),
        None => unread(seen).unwrap_or_else(|| Outcome::ok("its clients get no member's access")),
    }
}
