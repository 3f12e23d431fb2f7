//! `/config`: the dynamic configuration of the cluster.

use super::{Answer, Api};
use crate::config::{Section, pause};
use crate::control::validate_dynamic;
use crate::store::dynamic_config::{Change, ChangeError as Refusal, change};
use axum::http::{Method, StatusCode};
use serde_json::Value;

impl Api {
    /// As the watch last saw it.
    pub(super) fn dynamic(&self) -> Answer {
        let stored = self.directory.lock().dynamic.borrow().clone();
        match stored {
            Some(stored) => Answer::json(StatusCode::OK, &Value::Object(stored.section)),
            None => Answer::text(StatusCode::BAD_GATEWAY, Refusal::Missing.to_string()),
        }
    }

    /// `PATCH` changes what the body names, `PUT` puts the body in its place.
    pub(super) async fn change_dynamic(&self, patches: bool, body: &[u8]) -> Answer {
        let Some(section) =
            serde_json::from_slice::<Section>(body).ok().filter(|section| !section.is_empty())
        else {
            return Answer::text(StatusCode::BAD_REQUEST, "expected a JSON object with something in it");
        };
        let client = match self.store() {
            Ok(client) => client,
            Err(answer) => return answer,
        };
        let wanted = if patches { Change::Patch(section) } else { Change::Replace(section, None) };
        match change(&client, wanted, |before, after| validate_dynamic(&self.source, before, after)).await {
            Ok(section) => Answer::json(StatusCode::OK, &Value::Object(section)),
            Err(why) => Answer::text(code(&why), why.to_string()),
        }
    }
}

/// Whether this changes nothing but a pause. That takes no more trust than a switchover.
pub(super) fn is_about_a_pause(method: &Method, body: &[u8]) -> bool {
    let section = serde_json::from_slice::<Section>(body).unwrap_or_default();
    method == Method::PATCH && !section.is_empty() && pause::without(section).is_empty()
}

fn code(why: &Refusal) -> StatusCode {
    match why {
        Refusal::Missing | Refusal::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        Refusal::Conflict => StatusCode::CONFLICT,
        Refusal::Invalid(_) => StatusCode::BAD_REQUEST,
    }
}
