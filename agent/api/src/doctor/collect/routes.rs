//! Observes the proxies and PgBouncer instances, in a running agent.

use super::limits::read_files;
use crate::doctor::routes::{Pooler, Proxy, Routes};
use primacy_features::pooler::control::{Inspection, Members};
use primacy_features::pooler::drain::Poolers;
use primacy_features::routing::proxies::Proxies;
use primacy_member::host::clock::now;
use primacy_member::settings::{Settings, hba};
use primacy_member::status::StatusHandle;
use primacy_store::records::directory::Directory;

pub async fn inspect(
    settings: &Settings,
    status: &StatusHandle,
    directory: &Directory,
    proxies: &Proxies,
    poolers: &Poolers,
) -> Routes {
    let is_primary = status.node_is(|node| node.is_primary(now()));
    let path = settings.postgres.data_dir.join("pg_hba.conf");
    let read =
        move || std::fs::read(&path).map_err(|error| format!("cannot read {}: {error}", path.display()));
    let rules = read_files(read).await.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let access = |client| rules.as_ref().map(|text| hba::access(text, client)).map_err(String::clone);
    let proxies = proxies.recent().into_iter();
    let proxies = proxies
        .map(|(report, age)| Proxy { access: access(report.source), report, age_seconds: age.as_secs() })
        .collect();
    let mut pgbouncers = Vec::new();
    if let Some(section) = &settings.pgbouncer {
        let inspection = Inspection {
            settings: section.clone(),
            members: Members::known_to(directory),
            primary: settings.name.to_string(),
            requires_tls: access(None).is_ok_and(|access| !access.allows_plain),
        };
        let results =
            if is_primary { inspection.run().await } else { vec![Ok(Vec::new()); section.hosts.len()] };
        let reports = poolers.pgbouncer.reports.borrow();
        for (address, result) in section.hosts.iter().zip(results) {
            let problem = reports.instances.get(address).and_then(|report| report.problem.clone());
            pgbouncers.push(Pooler {
                address: address.to_string(),
                outage: result.clone().err(),
                problem,
                on_standbys: result.unwrap_or_default(),
            });
        }
    }
    let own = &settings.proxy;
    let embedded = (own.embedded && own.ports.has_port()).then(|| own.ports.name());
    Routes { is_primary, pgbouncers, proxies, embedded, proxy_errors: own.errors.clone() }
}
