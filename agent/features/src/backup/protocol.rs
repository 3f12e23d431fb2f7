//! The bodies of `POST /backup`, and its client.

use super::restore_plan::Range;
use super::secrets::Secrets;
use anyhow::{Context as _, bail};
use axum::http::StatusCode;
use primacy_member::http::{self, Answer};
use primacy_member::settings::{Endpoint, Rest};
use primacy_postgres::Position;
use primacy_store::records::permits::{self, Permit};
use primacy_store::{StoreClient, StoreError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// The path of the request.
pub const PATH: &str = "/backup";

/// How long an agent works on one request. A repository on a lost network file system never answers.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(90);

/// What a member is asked to do.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Take one step of `primacy backup setup`.
    Setup(Step, Proposal),
    /// On the primary: create a restore point with this name, and complete its WAL segment. The response is a
    /// [`Mark`].
    Mark(String),
    /// The response is a [`Listing`].
    List,
}

/// A step of `primacy backup setup`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// On the primary: check this member, and write the probe into a directory.
    Lead,
    /// On a standby: check this member, and read the probe.
    Follow,
    /// On the primary: remove the probe, and create the stanza.
    Create,
    /// Read the stanza, and save the secrets.
    Accept,
}

/// Settings that are not in effect yet.
#[derive(Clone, Serialize, Deserialize)]
pub struct Proposal {
    /// Whether a new location must have no backups. A recovered cluster has the system identifier of the
    /// original.
    #[serde(default)]
    pub is_new_stanza: bool,
    /// Whether a new location is refused if another cluster of the same database may write to it.
    #[serde(default)]
    pub refuses_other_writer: bool,
    /// The value for `primacy.backup`.
    pub section: Value,
    /// They replace the member's own.
    pub secrets: Secrets,
    /// A random text, which shows that a directory is shared.
    pub probe: String,
}

/// A new restore point.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Mark {
    pub point: Position,
    /// The end of the completed WAL.
    pub end: Position,
    /// The primary's clock before the restore point.
    pub time: jiff::Timestamp,
}

/// The output of `primacy backup list`. Times are in seconds since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    pub repository: String,
    pub stanza: String,
    pub backups: Vec<Listed>,
    /// The periods that can be restored on the cluster's timeline.
    pub recoverable: Vec<Range>,
}

/// One backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listed {
    pub label: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub began: i64,
    pub ended: i64,
    pub timeline: u32,
    pub bytes: u64,
    pub stored_bytes: u64,
    pub has_page_errors: bool,
}

/// The context of an error by which a request was not sent, because the store did not take its permit.
#[derive(Debug, thiserror::Error)]
#[error("without REST authentication, the request needs write access to the store")]
pub struct NoPermit;

impl Request {
    /// Sends the request to a member whose REST API has authentication. Any other refuses it; see
    /// [`Request::send_to_any`].
    ///
    /// # Errors
    /// If the member does not answer, or reports an error.
    pub async fn send<T: DeserializeOwned>(&self, rest: &Rest, endpoint: &Endpoint) -> anyhow::Result<T> {
        let body = serde_json::to_string(self)?;
        decode(&self.post(rest, endpoint, &body).await?)
    }

    /// Sends the request to a member, with a [`Permit`] if its REST API has no authentication. `open_store`
    /// is called only for that.
    ///
    /// # Errors
    /// If the member does not answer or reports an error, or with [`NoPermit`].
    pub async fn send_to_any<T: DeserializeOwned>(
        &self,
        rest: &Rest,
        endpoint: &Endpoint,
        open_store: impl FnOnce() -> Result<StoreClient, StoreError>,
    ) -> anyhow::Result<T> {
        let body = serde_json::to_string(self)?;
        if has_credentials(rest) {
            let answer = self.post(rest, endpoint, &body).await?;
            // That member may lack the authentication that this host has.
            if answer.code != StatusCode::FORBIDDEN || !answer.text.starts_with(permits::REQUIRED) {
                return decode(&answer);
            }
        }
        let store = open_store().context(NoPermit)?;
        let permit = Permit::issue(&store, PATH, body.as_bytes()).await.context(NoPermit)?;
        let mut permitted = rest.clone();
        permitted.client_authorization = Some(permit.authorization().to_owned());
        let answer = self.post(&permitted, endpoint, &body).await;
        // The member has left the permit in the store if it was not reached, or did not need it.
        if let Err(error) = permit.redeem(&store).await {
            tracing::debug!(%error, "could not remove the permit of a request from the store");
        }
        decode(&answer?)
    }

    async fn post(&self, rest: &Rest, endpoint: &Endpoint, body: &str) -> anyhow::Result<Answer> {
        let limit = if matches!(self, Request::Mark(_)) {
            http::RESPONSE_TIMEOUT
        } else {
            TIME_LIMIT + http::RESPONSE_TIMEOUT
        };
        let answer = http::command(rest, endpoint, PATH, body, limit).await;
        answer.with_context(|| format!("cannot reach its agent at {endpoint}"))
    }
}

/// Whether this host has a password or a certificate that the members probably ask for. A server's
/// certificate also serves as the client's, so it counts only if that server verifies clients.
fn has_credentials(rest: &Rest) -> bool {
    let has_client_certificate = rest.tls.is_none() && rest.client_tls.certificate.is_some();
    rest.authenticates() || rest.client_authorization.is_some() || has_client_certificate
}

fn decode<T: DeserializeOwned>(answer: &Answer) -> anyhow::Result<T> {
    match answer.code.as_u16() {
        200 => {
            serde_json::from_str(&answer.text).context("its response is unreadable; install the same release")
        }
        _ => bail!("{}", answer.text),
    }
}
