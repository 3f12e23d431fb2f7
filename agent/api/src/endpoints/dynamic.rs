//! `/config`: the cluster's dynamic configuration.

use crate::access::auth;
use crate::request::RequiredBody;
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use primacy_features::config_change::validate_dynamic;
use primacy_member::settings::{Section, masking};
use primacy_store::records::dynamic_config::{self, Change, ChangeError};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

/// The longest time that a response waits for this member's node to receive the configuration that it shows. The wait
/// normally takes milliseconds, and lets a client rely on the new settings as soon as it sees them.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the configuration from the watch's cache.
pub(crate) async fn get(State(api): State<Api>, request: Parts) -> ApiResult {
    let stored = api.directory.get().dynamic.clone();
    let mut stored =
        stored.ok_or_else(|| ApiResponse::text(StatusCode::BAD_GATEWAY, ChangeError::Missing.to_string()))?;
    let _ = timeout(APPLY_TIMEOUT, applied(&api, stored.revision)).await;
    if api.settings.get().rest.mask_config && !auth::is_authorized(&api, &request).await {
        masking::mask(&mut stored.section);
    }
    Ok(ApiResponse::json(StatusCode::OK, &Value::Object(stored.section)))
}

/// `PATCH` merges the body into the configuration, and `PUT` replaces the configuration with it.
pub(crate) async fn change(
    State(api): State<Api>,
    method: Method,
    RequiredBody(body): RequiredBody,
) -> ApiResult {
    let section = serde_json::from_slice::<Section>(&body).unwrap_or_default();
    if section.is_empty() {
        return Err(ApiResponse::bad_request("expected a non-empty JSON object"));
    }
    if String::from_utf8_lossy(&body).contains(masking::MASK) {
        return Err(ApiResponse::bad_request(
            "the body has hidden values; send the credentials with GET /config too",
        ));
    }
    let client = api.connect_to_store()?;
    let change =
        if method == Method::PATCH { Change::Patch(section) } else { Change::Replace(section, None) };
    let written =
        dynamic_config::change(&client, change, |before, after| validate_dynamic(&api.source, before, after))
            .await
            .map_err(|error| ApiResponse::text(status_code(&error), error.to_string()))?;
    let _ = timeout(APPLY_TIMEOUT, seen_and_applied(&api, &written)).await;
    Ok(ApiResponse::json(StatusCode::OK, &Value::Object(written)))
}

/// Waits until the watch has delivered `section` and the agent has processed it.
async fn seen_and_applied(api: &Api, section: &Section) -> Option<()> {
    let mut changes = api.directory.dynamic_changed.subscribe();
    loop {
        if let Some(stored) = api.directory.get().dynamic.as_ref().filter(|stored| stored.section == *section)
        {
            applied(api, stored.revision).await;
            return Some(());
        }
        changes.changed().await.ok()?;
    }
}

async fn applied(api: &Api, revision: i64) {
    let _ = api.status.config_revision.subscribe().wait_for(|processed| *processed >= revision).await;
}

fn status_code(error: &ChangeError) -> StatusCode {
    match error {
        ChangeError::Missing | ChangeError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        ChangeError::Conflict => StatusCode::CONFLICT,
        ChangeError::Invalid(_) => StatusCode::BAD_REQUEST,
    }
}
