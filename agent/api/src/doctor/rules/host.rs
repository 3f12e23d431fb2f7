//! Rules for each member's host.

use super::subjects::{each_host, each_member, period};
use crate::doctor::facts::{Certificate, Competitor, Conflict, Facts, SERVED_BY_POSTGRES, Volume};
use crate::doctor::outcome::Outcome;
use primacy_postgres::Bytes;

const DAY: i64 = 86_400;
const CERTIFICATE_CRITICAL: i64 = 7 * DAY;
const CERTIFICATE_WARNING: i64 = 30 * DAY;
/// Replacing an authority takes longer, because every member and client must trust the new one first.
const AUTHORITY_WARNING: i64 = 90 * DAY;

/// etcd logs a warning from the same difference.
const CLOCK_SKEW_MS: i64 = 1_000;

pub(super) fn rest(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| {
        vec![if report.rest_is_open {
            Outcome::warning(
                "restapi.allowlist admits every address, and there is no authentication: any client can switch over, restart or re-clone",
                "set the same restapi.authentication on all members, and run `primacy reload` (/usr/share/primacy/docs/operations/tls.md)",
            )
        } else {
            Outcome::ok(
                "changes need a password, a client certificate, an allowed address or a member's host",
            )
        }]
    })
}

pub(super) fn exposure(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| match report.exposures.as_slice() {
        [] => vec![Outcome::ok("no public secret and no shared CA was found")],
        all => all.iter().map(|(finding, remedy)| Outcome::warning(finding, remedy)).collect(),
    })
}

pub(super) fn certificates(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| match report.certificates.as_slice() {
        [] => vec![Outcome::skipped("no certificate is configured")],
        all => all.iter().map(|it| certificate(it, facts.now)).collect(),
    })
}

fn certificate(certificate: &Certificate, now: i64) -> Outcome {
    let kind = if certificate.is_authority { "CA certificate" } else { "certificate" };
    let (notice, urgent, remedy) = match certificate.renewed_for {
        // The agent renews at half of the validity, which may be short on purpose.
        Some(validity) => (
            CERTIFICATE_WARNING.min(validity / 3),
            CERTIFICATE_CRITICAL.min(validity / 10),
            "start the agent, which renews it; if it is running, its log has the reason for the failure",
        ),
        None if certificate.is_authority => (
            AUTHORITY_WARNING,
            CERTIFICATE_CRITICAL,
            "add a new CA certificate to this file on all hosts, then reissue the members' certificates",
        ),
        None if certificate.path.as_os_str() == SERVED_BY_POSTGRES => (
            CERTIFICATE_WARNING,
            CERTIFICATE_CRITICAL,
            "replace ssl_cert_file and ssl_key_file; if they are new, PostgreSQL's log says why it has not loaded them",
        ),
        None => (CERTIFICATE_WARNING, CERTIFICATE_CRITICAL, "replace the file, and run `primacy reload`"),
    };
    let name = format!("the {kind} {}", certificate.path.display());
    let (first, last) = match &certificate.validity {
        Ok(validity) => *validity,
        Err(reason) => return Outcome::unknown(format!("cannot read {name}: {reason}")),
    };
    let distance = |time: i64| period(time.abs_diff(now) as f64);
    if now < first {
        let message = format!("{name} becomes valid only in {}", distance(first));
        Outcome::critical(message, "correct the clock of this host or of the issuer")
    } else if now > last {
        Outcome::critical(format!("{name} expired {} ago", distance(last)), remedy)
    } else if last - now < notice {
        Outcome::warning(format!("{name} expires in {}", distance(last)), remedy)
            .critical_if(last - now < urgent)
    } else {
        Outcome::ok(format!("{name} expires in {}", distance(last)))
    }
}

pub(super) fn services(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| match &report.competitors {
        None => vec![Outcome::skipped("the host does not run systemd")],
        Some(Err(reason)) => vec![Outcome::unknown(reason)],
        Some(Ok(found)) if found.is_empty() => {
            vec![Outcome::ok("no competing service is enabled or running")]
        }
        Some(Ok(found)) => found.iter().map(competitor).collect(),
    })
}

fn competitor(Competitor { unit, conflict, is_running, start_conf }: &Competitor) -> Outcome {
    let danger = match conflict {
        Conflict::DataDirectory => "it can start this member's data directory as a second primary",
        Conflict::Port => "it uses this member's PostgreSQL port",
        Conflict::Manager => "a second failover manager can start, stop or promote this member's PostgreSQL",
        Conflict::Etcd => "it uses the ports of the managed etcd",
    };
    let mut remedy = match start_conf {
        Some(path) => format!("write `manual` into {} and run `systemctl daemon-reload`", path.display()),
        None => format!("run `systemctl disable {unit}`"),
    };
    if *is_running {
        remedy += &format!("; run `systemctl stop {unit}`, which also stops any server that it has started");
    }
    let state = if *is_running { "is running" } else { "starts at boot" };
    Outcome::warning(format!("{unit} {state}: {danger}"), remedy)
        .critical_if(*conflict == Conflict::DataDirectory)
}

pub(super) fn debian(facts: &Facts) -> Vec<Outcome> {
    each_member(facts, |name, _| {
        match facts.reports.get(name).and_then(|report| report.debian_clusters.as_ref()) {
            None => Outcome::skipped("its agent could not be asked"),
            Some(Err(reason)) => Outcome::unknown(reason),
            Some(Ok(clusters)) => match clusters.first() {
                None => Outcome::ok("Debian's tools do not know its data directory"),
                Some(cluster) if cluster.is_ending => Outcome::warning(
                    cluster.danger(),
                    "the registration ends when PostgreSQL next starts, as in `primacy restart --rolling`",
                ),
                Some(cluster) => Outcome::warning(
                    cluster.danger(),
                    format!("run `primacy adopt --unregister` on {name}, which keeps its settings"),
                ),
            },
        }
    })
}

pub(super) fn disk(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| match report.volumes.as_slice() {
        [] => vec![Outcome::skipped("the host stores no data")],
        all => all.iter().map(volume).collect(),
    })
}

pub(super) fn reserve(facts: &Facts) -> Vec<Outcome> {
    each_host(facts, |report| {
        vec![if report.lacks_reserve {
            Outcome::warning(
                "etcd shares a volume with PostgreSQL and has no reserve, so a growing table can stop it on all hosts",
                "set primacy.disk_reserve_mb to 256 in its file, and reload (/usr/share/primacy/docs/operations/storage.md, \"Full volumes\")",
            )
        } else {
            Outcome::ok("it reports no managed etcd that PostgreSQL could leave without space")
        }]
    })
}

fn volume(volume: &Volume) -> Outcome {
    let path = volume.path.display();
    let (free, used) = match &volume.space {
        Ok(space) => *space,
        Err(reason) => return Outcome::unknown(format!("cannot measure the volume of {path}: {reason}")),
    };
    let percent = free.saturating_mul(100) / free.saturating_add(used).max(1);
    let message = format!("the volume of {path} has {} free ({percent}%)", Bytes(free));
    // A small share of a very large volume is still plenty.
    let is_below = |share: u64, at_most: u64| percent < share && free < at_most;
    let is_critical = free < 256 << 20 || is_below(3, 20 << 30);
    if !is_critical && !is_below(10, 100 << 30) && !is_below(50, 1 << 30) {
        return Outcome::ok(message);
    }
    let remedy = "enlarge the volume or free space; look for unarchived WAL, inactive replication slots and \
                  DATA_DIR.aside-* first, and never delete files in pg_wal";
    Outcome::warning(message, remedy).critical_if(is_critical)
}

pub(super) fn clock(facts: &Facts) -> Vec<Outcome> {
    let judge = |(low, high): (i64, i64)| {
        let (skew, direction) = if low > 0 { (low, "ahead of") } else { (-high, "behind") };
        if skew < CLOCK_SKEW_MS {
            return Outcome::ok(format!("its clock is within {} ms of this host's", high.max(-low)));
        }
        Outcome::warning(
            format!("its clock is at least {:.1} s {direction} this host's", skew as f64 / 1e3),
            "synchronize both clocks (`timedatectl set-ntp true`); failover does not depend on them, but scheduled \
             actions and certificates do",
        )
    };
    let outcomes = facts.hosts.iter().map(|host| match &host.clock_offset_ms {
        Ok(offset) => judge(*offset).about(&host.name),
        Err(reason) => Outcome::unknown(reason).about(&host.name),
    });
    outcomes.collect()
}
