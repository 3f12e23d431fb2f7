//! `GET /routing`: tells a proxy whether and for how long it may send clients to this member.

use crate::request::Params;
use crate::response::ApiResponse;
use crate::state::Api;
use axum::extract::{Query, State};
use axum::http::{Extensions, StatusCode};
use primacy_core::Time;
use primacy_core::policy::routing::{Answer, LONGEST_WAIT, Offer};
use primacy_member::host::clock::{deadline, now};
use primacy_member::http::server::ClientInfo;
use primacy_member::settings::tags;
use primacy_member::status::routing::{MemberUrls, RoutingDocument, RoutingReport};
use primacy_os::pidfd::has_exited;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::timeout_at;

/// With `seen=VERSION`, waits until the offer has another version, or for [`LONGEST_WAIT`].
pub(crate) async fn get(State(api): State<Api>, Query(query): Params, extensions: Extensions) -> ApiResponse {
    if let Some((_, report)) = query.iter().find(|(name, _)| name == "proxy") {
        api.proxies.record(report, extensions.get::<ClientInfo>().and_then(|client| client.address));
    }
    let received = now();
    let end = deadline(LONGEST_WAIT);
    let seen = query.iter().find(|(name, _)| name == "seen").map(|(_, version)| version);
    let mut changes = api.status.node_changed.subscribe();
    while seen == Some(&version(offer(&api, now()))) {
        if !matches!(timeout_at(end, changes.changed()).await, Ok(Ok(()))) {
            break;
        }
    }
    let settings = api.settings.get();
    let answered = now();
    let offer = offer(&api, answered);
    let mut document = RoutingDocument::from(RoutingReport {
        scope: settings.scope.clone(),
        name: settings.name.to_string(),
        address: settings.postgres.connect.to_string(),
        answer: Answer::new(offer, received, answered),
        version: version(offer),
        members: members(&api),
    });
    document.held = api.status.node_is(|node| node.is_held());
    document.site = settings.site.as_deref().map(str::to_owned);
    ApiResponse::json(StatusCode::OK, &serde_json::json!(document))
}

/// The node's offer, completed with the facts that only the agent has.
fn offer(api: &Api, now: Time) -> Offer {
    let snapshot = api.status.overview();
    let mut offer = snapshot.node.as_deref().map_or(Offer::Unknown, |node| node.offer(now));
    let details = &snapshot.details;
    let rejects = details.rejects_connections;
    let postmaster = details.postmaster;
    let replay_end = details.replayed;
    let is_full = snapshot.disk_limit.rejects_clients();
    let is_closed = rejects || postmaster.is_some_and(has_exited);
    match &mut offer {
        Offer::Leader { admits_until, .. } if is_closed => *admits_until = None,
        Offer::Standby { .. } if is_closed || is_full || snapshot.untrusted_standby().is_some() => {
            return Offer::Down;
        }
        Offer::Standby { replayed, noloadbalance, .. } => {
            *replayed = replay_end.unwrap_or_default();
            let is_tagged = api.settings.get().tags.get("noloadbalance").is_some_and(tags::is_true);
            *noloadbalance |= is_tagged || snapshot.is_stale;
        }
        _ => {}
    }
    offer
}

fn version(offer: Offer) -> String {
    let mut hasher = DefaultHasher::new();
    offer.without_positions().hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

fn members(api: &Api) -> BTreeMap<String, MemberUrls> {
    let leader = api.status.node().and_then(|node| node.view().lease.clone());
    let contents = api.directory.get();
    // In maintenance mode the leader's key expires while its agent is stopped.
    let leader = leader.and_then(|lease| contents.last_seen.get_key_value(lease.holder.as_str()));
    contents.members.iter().chain(leader).map(|(name, member)| (name.clone(), member.urls())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_api;
    use primacy_member::host::clock::duration;

    #[tokio::test]
    async fn only_a_request_for_the_current_version_waits() {
        let api = test_api("");
        let ask = async |seen: &str| {
            let response =
                get(State(api.clone()), Query(vec![("seen".into(), seen.into())]), Extensions::new()).await;
            serde_json::from_str::<RoutingReport>(&response.body).expect("a report")
        };
        let first = ask("").await;
        assert_eq!((first.answer.offer, first.address.as_str()), (Offer::Unknown, "127.0.0.1:5432"));
        let Answer { received, answered, .. } = ask(&first.version).await.answer;
        assert!(duration(answered.since(received)) >= duration(LONGEST_WAIT) / 2);
    }
}
