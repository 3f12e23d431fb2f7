//! Asks the leader for its poolers, for the warnings of commands.

use crate::pooler::protocol::SeenPooler;
use hyper::Method;
use primacy_member::http::{self, Connection};
use primacy_member::settings::Rest;
use primacy_store::records::directory::Contents;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The part of `GET /diagnostics` that is needed.
#[derive(Deserialize)]
struct Diagnostics {
    poolers: Vec<SeenPooler>,
}

/// The poolers that report to the leader. There are none if the leader does not answer.
pub async fn running_poolers(contents: &Contents, rest: &Rest) -> Vec<SeenPooler> {
    timeout(TIMEOUT, ask(contents, rest)).await.ok().flatten().unwrap_or_default()
}

async fn ask(contents: &Contents, rest: &Rest) -> Option<Vec<SeenPooler>> {
    let (leader, _) = contents.leader.as_ref()?;
    let endpoint = contents.members.get(leader)?.api_endpoint()?;
    let tls = endpoint.tls.then(|| http::tls_client(rest)).transpose().ok()?;
    let connection = Connection::open(tls.as_ref(), &endpoint).await.ok()?;
    let request = connection.fetch(Method::GET, "/diagnostics", rest.client_authorization.as_deref(), "");
    let (_, body) = request.await.ok()?;
    Some(serde_json::from_str::<Diagnostics>(&body).ok()?.poolers)
}
