//! A command's requests that change something on a member.
//!
//! A member without any access control accepts them only from the members' hosts. Elsewhere, the command repeats the request with
//! a [`Permit`].

use super::access::store_client;
use primacy_member::http::{self, Answer};
use primacy_member::settings::{Endpoint, Rest, Settings};
use primacy_store::records::permits::{self, Permit};
use std::time::Duration;

/// Like [`http::command`].
///
/// # Errors
/// If there is no response.
pub async fn post(
    settings: &Settings,
    endpoint: &Endpoint,
    path: &str,
    body: &str,
    limit: Duration,
) -> Result<Answer, http::Error> {
    let answer = http::command(&settings.rest, endpoint, path, body, limit).await?;
    match with_permit(settings, &answer.text, path, body).await {
        Some(rest) => http::command(&rest, endpoint, path, body, limit).await,
        None => Ok(answer),
    }
}

/// Like [`http::delete`].
///
/// # Errors
/// If there is no response.
pub async fn delete(
    settings: &Settings,
    endpoint: &Endpoint,
    path: &str,
) -> Result<(u16, String), http::Error> {
    let (code, text) = http::delete(&settings.rest, endpoint, path).await?;
    match with_permit(settings, &text, path, "").await {
        Some(rest) => http::delete(&rest, endpoint, path).await,
        None => Ok((code, text)),
    }
}

/// The settings for a second attempt, if the `response` asks for a permit and one can be stored.
async fn with_permit(settings: &Settings, response: &str, path: &str, body: &str) -> Option<Rest> {
    if !response.starts_with(permits::REQUIRED) {
        return None;
    }
    let store = store_client(settings).ok()?;
    let permit = Permit::issue(&store, path, body.as_bytes()).await.ok()?;
    Some(Rest { client_authorization: Some(permit.authorization().to_owned()), ..settings.rest.clone() })
}
