//! `/pooler`: serves the proxies that run a pooler. A token or a pooler's key replaces all other access controls.

use crate::request::{Params, RequiredBody};
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::{Query, State};
use axum::http::{Extensions, HeaderMap, StatusCode, header};
use primacy_core::policy::pooler::Announcement;
use primacy_core::policy::routing::LONGEST_WAIT;
use primacy_features::pooler::keys::{KeyGrant, KeyRequest, Keys};
use primacy_features::pooler::protocol::{KeyState, PoolerAnswer, PoolerReport, parse_report};
use primacy_features::setup::admission;
use primacy_member::host::clock::{deadline, now};
use primacy_member::http::server::ClientInfo;
use primacy_member::log::rate_limit;
use serde_json::json;
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::sleep_until;

/// Exchanges a token for the key.
pub(crate) async fn post(State(api): State<Api>, RequiredBody(body): RequiredBody) -> ApiResult {
    let request: KeyRequest = serde_json::from_slice(&body)
        .map_err(|_| ApiResponse::bad_request("the body is not a request of `primacy setup-proxy`"))?;
    let settings = api.settings.get();
    let token = admission::authenticate_pooler(&settings, &request.token).await?;
    admission::check_revocation(&settings, &api.connect_to_store()?, &token).await?;
    let keys = Keys::current(settings).await.map_err(unreadable_keys)?;
    let key = keys.of_authority.clone().ok_or(admission::Denial::NotOffered)?;
    Ok(ApiResponse::json(StatusCode::OK, &json!(KeyGrant { key })))
}

/// Records the report in `pooler`. With `seen=VERSION`, waits until there is news for that pooler, or for [`LONGEST_WAIT`].
pub(crate) async fn get(
    State(api): State<Api>,
    Query(query): Params,
    extensions: Extensions,
    headers: HeaderMap,
) -> ApiResult {
    let parameter = |name: &str| query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
    let key = judge_key(&api, &headers).await?;
    let report = parameter("pooler").and_then(parse_report);
    if key == KeyState::Refused {
        let sender = extensions.get::<ClientInfo>().and_then(|client| client.address);
        if let Some((report, sender)) = report.zip(sender) {
            api.poolers.record(report.without_texts(sender), key);
        }
        return Err(ApiResponse::text(
            StatusCode::FORBIDDEN,
            "the pooler's key is not valid in this cluster",
        ));
    }
    if let Some(report) = &report {
        api.poolers.record(report.clone(), key);
    }
    let poolers = &api.poolers;
    let end = deadline(LONGEST_WAIT);
    let mut node = api.status.node_changed.subscribe();
    let mut request = poolers.request.subscribe();
    let mut roles = poolers.roles.subscribe();
    let mut renewal = poolers.renewal.subscribe();
    let mut answer = current_answer(&api, report.as_ref());
    while parameter("seen") == Some(answer.version.as_str()) && answer.roles.is_none() {
        tokio::select! {
            _ = node.changed() => {}
            _ = request.changed() => {}
            _ = roles.changed() => {}
            _ = renewal.changed() => {}
            () = sleep_until(end) => break,
        }
        answer = current_answer(&api, report.as_ref());
    }
    answer.is_key_outgoing = key == KeyState::Outgoing;
    if report.is_none() {
        let outdated = poolers.recent().into_iter().filter(|seen| seen.key != KeyState::Current);
        answer.outdated = outdated.map(|seen| seen.report.name).collect();
    }
    Ok(ApiResponse::json(StatusCode::OK, &json!(answer)))
}

/// `POST /reconnect`: has the poolers replace their server connections.
pub(crate) async fn reconnect(State(api): State<Api>) -> ApiResult {
    if !api.status.node_is(|node| node.is_primary(now()) || node.is_standby_leader(now())) {
        return Err(ApiResponse::unavailable(
            "the poolers report only to the leader; send the request there",
        ));
    }
    Ok(ApiResponse::json(StatusCode::OK, &json!(api.poolers.reconnect().await)))
}

async fn judge_key(api: &Api, headers: &HeaderMap) -> Result<KeyState, ApiResponse> {
    let given = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let Some(given) = given.and_then(|value| value.strip_prefix("Bearer ")) else {
        return Ok(KeyState::Refused);
    };
    Ok(Keys::recent(api.settings.get()).await.map_err(unreadable_keys)?.judge(given))
}

/// The client is not authenticated, so only the log gets the details.
fn unreadable_keys(error: String) -> ApiResponse {
    if rate_limit::is_due("pooler keys") {
        tracing::error!("could not read the keys of the poolers: {error}");
    }
    ApiResponse::unavailable("the agent cannot read the keys of the poolers; see its log")
}

fn current_answer(api: &Api, report: Option<&PoolerReport>) -> PoolerAnswer {
    let poolers = &api.poolers;
    let drain = *poolers.request.borrow();
    let mut answer = PoolerAnswer::default();
    if let Some(node) = api.status.node() {
        answer.announcement = Announcement::of(&node, now(), drain);
    }
    // The renewal is published first, so one that is read later is never older than the roles.
    let roles = poolers.roles.borrow().clone();
    answer.renewal = poolers.renewal.borrow().clone();
    let mut hasher = DefaultHasher::new();
    let stalled = report.iter().flat_map(|report| report.stalled.iter().copied());
    answer.ended = stalled.filter(|pid| poolers.ended.borrow().contains(pid)).collect();
    (answer.announcement, &answer.renewal).hash(&mut hasher);
    answer.version = format!("{:016x}", hasher.finish());
    answer.roles =
        roles.as_deref().filter(|roles| report.is_some_and(|it| it.roles != roles.digest)).cloned();
    answer
}
