//! Asks the members whether their hosts have the software that the databases need.

use super::limits::no_answer;
use crate::doctor::facts::Fact;
use crate::doctor::software::{databases, problems};
use futures_util::future::join_all;
use hyper::Method;
use primacy_core::Fitness;
use primacy_core::store::Target;
use primacy_member::http::{self, Connection};
use primacy_member::settings::Rest;
use primacy_postgres::SoftwareReport;
use primacy_store::records::directory::{self, Contents};
use primacy_store::records::member_key::field;
use primacy_store::records::sites;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// The time that an agent spends on its databases.
pub(crate) const EXAMINATION_TIME: Duration = Duration::from_secs(2);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

type Reports = BTreeMap<String, Fact<SoftwareReport>>;

/// The reports of these members. One that refuses the request is left out.
pub(super) async fn query<'a>(
    rest: &Rest,
    members: impl Iterator<Item = (&'a String, &'a directory::Member)>,
) -> Reports {
    let requests = members.map(|(name, key)| async move {
        let report = timeout(REQUEST_TIMEOUT, ask(rest, key)).await;
        Some((name.clone(), report.unwrap_or_else(|_| Some(Err(no_answer(REQUEST_TIMEOUT))))?))
    });
    join_all(requests).await.into_iter().flatten().collect()
}

async fn ask(rest: &Rest, member: &directory::Member) -> Option<Fact<SoftwareReport>> {
    let endpoint = member.api_endpoint()?;
    let tls = endpoint.tls.then(|| http::tls_client(rest)).transpose().ok()?;
    let connection = Connection::open(tls.as_ref(), &endpoint).await.ok()?;
    let response =
        connection.fetch(Method::GET, "/diagnostics?software", rest.client_authorization.as_deref(), "");
    serde_json::from_str(&response.await.ok()?.1).ok()
}

/// The problems of the named member, or else of every standby that the switchover can choose.
pub async fn switchover_warnings(contents: &Contents, rest: &Rest, leader: &str, to: &Target) -> Vec<String> {
    let asked = contents.members.iter().filter(|(name, key)| {
        let is_promotable = key.state == "running" && !key.tags().forbid_failover();
        *name == leader || (sites::is_among(to, name, key) && (is_promotable || to.member().is_some()))
    });
    let mut reports = query(rest, asked).await;
    let primary = reports.remove(leader).and_then(Result::ok);
    let mut warnings = Vec::new();
    for (name, report) in reports {
        warnings.extend(contents.members.get(&name).and_then(|key| fitness_warning(&name, key)));
        let found = report.iter().flat_map(|report| problems(report, primary.as_ref()));
        warnings.extend(found.map(|problem| format!("on {name}, {problem}")));
        let gap = report.map_or_else(Some, |it| (!it.unchecked.is_empty()).then(|| databases(&it.unchecked)));
        warnings
            .extend(gap.map(|gap| format!("could not check the locales and extensions of {name} ({gap})")));
    }
    warnings
}

fn fitness_warning(name: &str, key: &directory::Member) -> Option<String> {
    match key.fitness() {
        Fitness::Fit => None,
        Fitness::OtherCollations => {
            let seconds = key.get(field::REBUILD_SECONDS).known().unwrap_or(0).max(1);
            Some(format!(
                "as the primary, {name} would verify its indexes, and rebuild those whose order has changed. Clients would \
                 wait for up to about {seconds} s"
            ))
        }
        fitness => Some(format!("{name} has {fitness}, so it would answer wrongly as the primary")),
    }
}
