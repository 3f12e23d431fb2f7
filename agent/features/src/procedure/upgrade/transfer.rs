//! Fetches the bundle from the primary's agent.

use crate::handles::Handles;
use anyhow::{Context as _, bail};
use http_body_util::BodyExt as _;
use primacy_core::Name;
use primacy_member::host::tasks::blocking;
use primacy_member::http::{self, RESPONSE_TIMEOUT};
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use tokio::time::timeout;

/// Stores the bundle of the procedure `id` at `path`, and returns its size; `None` if `source` has no such
/// bundle.
pub(super) async fn fetch(
    agent: &Handles,
    source: &Name,
    id: u64,
    path: PathBuf,
) -> anyhow::Result<Option<usize>> {
    let endpoint =
        agent.directory.get().members.get(source.as_str()).and_then(|member| member.api_endpoint());
    let endpoint = endpoint.with_context(|| format!("{source} is not running"))?;
    let failed = || format!("cannot fetch the new catalogs from {source} at {endpoint}");
    let settings = agent.settings.get();
    http::privacy::check_client(&settings, &endpoint).with_context(failed)?;
    let request = serde_json::json!({"procedure": id}).to_string();
    let response =
        http::download(&settings.rest, &endpoint, "/upgrade-bundle", &request).await.with_context(failed)?;
    match response.status().as_u16() {
        200 => {}
        404 => return Ok(None),
        401 | 403 => {
            let reason =
                timeout(RESPONSE_TIMEOUT, response.into_body().collect()).await.with_context(failed)??;
            bail!(
                "{}: it refuses this member ({}); give all members the same restapi.authentication, or \
                 client certificates, and check restapi.allowlist",
                failed(),
                String::from_utf8_lossy(&reason.to_bytes())
            )
        }
        code => bail!("{}: HTTP status {code}", failed()),
    }
    let unwritable = |why| anyhow::anyhow!("cannot store the new catalogs beside the data directory: {why}");
    let mut body = response.into_body();
    let mut bytes = 0;
    let mut file = blocking(move || File::create(path)).await.map_err(unwritable)?;
    while let Some(frame) = timeout(RESPONSE_TIMEOUT, body.frame()).await.with_context(failed)? {
        let chunk = frame.with_context(failed)?.into_data().unwrap_or_default();
        bytes += chunk.len();
        file = blocking(move || file.write_all(&chunk).map(|()| file)).await.map_err(unwritable)?;
    }
    Ok(Some(bytes))
}
