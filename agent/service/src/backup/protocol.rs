//! The bodies of `POST /backup`, and its client.

use super::plan::Range;
use super::secrets::Secrets;
use crate::config::{Endpoint, Rest};
use crate::http;
use anyhow::{Context as _, bail};
use primacy_postgres::Position;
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
#[non_exhaustive]
pub enum Request {
    /// Take one step of `primacy backup setup`.
    Setup(Step, Proposal),
    /// On the primary: create a restore point with this name, and complete its WAL segment. The response is a [`Mark`].
    Mark(String),
    /// The response is a [`Listing`].
    List,
}

/// A step of `primacy backup setup`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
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
#[non_exhaustive]
pub struct Proposal {
    /// Whether a new location must have no backups. A recovered cluster has the system identifier of the original.
    #[serde(default)]
    pub is_new_stanza: bool,
    /// The value for `primacy.backup`.
    pub section: Value,
    /// They replace the member's own.
    pub secrets: Secrets,
    /// A random text, which shows that a directory is shared.
    pub probe: String,
}

/// A new restore point.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mark {
    pub point: Position,
    /// The end of the completed WAL.
    pub end: Position,
    /// The primary's clock before the restore point.
    pub time: jiff::Timestamp,
}

/// The output of `primacy backup list`. Times are in seconds since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listing {
    pub repository: String,
    pub stanza: String,
    pub backups: Vec<Listed>,
    /// The periods that can be restored on the cluster's timeline.
    pub recoverable: Vec<Range>,
}

/// One backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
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

impl Request {
    /// Sends the request to a member.
    ///
    /// # Errors
    /// If the member does not answer, or reports an error.
    pub async fn send<T: DeserializeOwned>(&self, rest: &Rest, endpoint: &Endpoint) -> anyhow::Result<T> {
        let limit = if matches!(self, Request::Mark(_)) {
            http::RESPONSE_TIMEOUT
        } else {
            TIME_LIMIT + http::RESPONSE_TIMEOUT
        };
        let answer = http::command(rest, endpoint, PATH, &serde_json::to_string(self)?, limit).await;
        let answer = answer.with_context(|| format!("cannot reach its agent at {endpoint}"))?;
        match answer.code.as_u16() {
            200 => serde_json::from_str(&answer.text)
                .context("its response is unreadable; install the same release"),
            501 => bail!("its agent is of an earlier release; upgrade it"),
            _ => bail!("{}", answer.text),
        }
    }
}
