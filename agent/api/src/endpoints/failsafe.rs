//! `/failsafe`: lists the members, and answers a leader that requests a failsafe grant.

use crate::request::RequiredBody;
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_core::output::Reply;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::store::View;
use primacy_core::{Input, Name};
use primacy_os::format;
use primacy_store::peer::failsafe::Body;
use serde_json::Value;

pub(crate) fn parse(body: &[u8]) -> Result<Body, ApiResponse> {
    format::check(body).map_err(|newer| ApiResponse::bad_request(newer.to_string()))?;
    format::decode(body).map_err(|_| {
        let expected =
            "expected a JSON object with scope, member, epoch, nonce, ttl and end, as agents send it";
        ApiResponse::bad_request(expected)
    })
}

/// Returns each member's API URL, or 502 as in Patroni if `failsafe_mode` is off.
pub(crate) async fn get(State(api): State<Api>) -> ApiResponse {
    if !api.settings.get().core.failsafe {
        return ApiResponse::text(StatusCode::BAD_GATEWAY, "failsafe_mode is off");
    }
    let view = api.status.view();
    let contents = api.directory.get();
    let members = contents.members.iter().filter(|(name, _)| is_listed(&view, &name.as_str().into()));
    let members = members.map(|(name, member)| (name.clone(), Value::from(member.api_url.clone())));
    ApiResponse::json(StatusCode::OK, &Value::Object(members.collect()))
}

/// Whether a leader has seen this running member. As in Patroni, one that starts while there is no leader is not listed.
fn is_listed(view: &View, name: &Name) -> bool {
    let (Some(lease), Some(record)) = (&view.lease, &view.quorum_record) else { return true };
    let has_leader = lease.released.is_none() && (record.epoch == lease.epoch || is_standby_cluster(view));
    has_leader || record.leader == *name || record.quorum.members.contains_key(name)
}

/// Handles the request of a leader that cannot reach etcd for a failsafe grant: this member's promise not to
/// become a candidate for one `ttl`. After its shutdown, the leader can ask for the release of its lease instead.
pub(crate) async fn post(State(api): State<Api>, RequiredBody(body): RequiredBody) -> ApiResult {
    let Body { request, release, .. } = parse(&body)?;
    let settings = api.settings.get();
    if (&request.scope, &request.member) != (&settings.scope, &settings.name) {
        let text = format!("wrong recipient: this is member {} of cluster {}", settings.name, settings.scope);
        return Err(ApiResponse::text(StatusCode::CONFLICT, text));
    }
    if let Some(release) = release {
        api.status.tell(Input::Release(release));
        return Ok(ApiResponse::text(StatusCode::OK, request.accepted()));
    }
    match api.status.command(request.command()).await.ok_or_else(ApiResponse::exiting)? {
        Reply::Granted(true) => Ok(ApiResponse::text(StatusCode::OK, request.accepted())),
        _ => Err(ApiResponse::text(
            StatusCode::CONFLICT,
            "no failsafe grant: this member is taking part in an election or knows of a different leader",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::test_api;
    use primacy_core::{Command, Epoch, Lsn, Nonce, Span};
    use primacy_member::status::StatusHandle;

    #[tokio::test]
    async fn only_requests_for_this_member_reach_the_node() {
        let body = |scope: &str, member: &str| {
            format!(
                r#"{{"scope":"{scope}","member":"{member}","epoch":2,"nonce":18446744073709551615,"ttl":5000000,"end":9}}"#
            )
        };
        let (status, mut commands) = StatusHandle::new();
        let api = Api { status, ..test_api("") };
        let code_for = async |body: String| {
            let (Ok(response) | Err(response)) = post(State(api.clone()), RequiredBody(body.into())).await;
            response.code.as_u16()
        };
        let patronis =
            r#"{"name":"a","conn_url":"postgres://a:5432/postgres","api_url":"http://a:8008/patroni"}"#;
        for (refused, code) in [(body("x", "b"), 409), (body("y", "a"), 409), (patronis.to_owned(), 400)] {
            assert_eq!(code_for(refused.clone()).await, code, "{refused}");
        }
        let epoch = Epoch(2);
        let nonce = Nonce(u64::MAX);
        let ttl = Span::secs(5);
        for (given, code) in [(true, 200), (false, 409)] {
            let (actual, ()) = tokio::join!(code_for(body("x", "a")), async {
                let (command, reply, _) = commands.recv().await.expect("a command");
                assert_eq!(command, Command::FailsafeRequest { epoch, nonce, ttl, end: Lsn(9) });
                reply.send(Reply::Granted(given)).expect("the handler is waiting");
            });
            assert_eq!(actual, code);
        }
    }

    #[tokio::test]
    async fn members_are_listed_only_in_failsafe_mode() {
        let api = test_api("");
        assert_eq!(get(State(api.clone())).await.code, StatusCode::OK);
        let mut settings = primacy_member::settings::Settings::clone(&api.settings.get());
        settings.core.failsafe = false;
        api.settings.replace(settings);
        assert_eq!(get(State(api)).await.code, StatusCode::BAD_GATEWAY);
    }
}
