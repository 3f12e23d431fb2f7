//! Asks another member whether it can take part in an election. [`primacy_core::successor`] evaluates the answers.

use super::client::PeerClient;
use super::dns;
use super::leader_probe::postgres_responds;
use crate::records::directory::Member;
use crate::records::member_key::field;
use futures_util::future::{join, select_ok};
use http_body_util::{BodyExt as _, Limited};
use hyper::Method;
use primacy_core::inquiry::{Answer, StoreAccess};
use primacy_core::successor::Candidacy;
use primacy_core::{Name, Span};
use primacy_member::host::clock::duration;
use primacy_member::status::MemberStatus;
use tokio::time::timeout;

/// The size limit for a member's status document.
const STATUS_BYTES_MAX: usize = 1 << 20;

/// The member's candidacy, if its agent answers. Its PostgreSQL is probed too, because the agent takes seconds to notice a freeze.
pub(super) async fn query(client: &PeerClient, name: &Name, member: &Member, limit: Span) -> Option<Answer> {
    let limit = duration(limit);
    let postgres = async { postgres_responds(dns::resolve(member.address()).await).await };
    let (document, postgres) =
        join(timeout(limit, fetch_status(client, name, member)), timeout(limit, postgres)).await;
    Some(Answer::Candidacy(document.ok()??.candidacy().filter(|_| postgres == Ok(true))))
}

/// The member's access to the store, if it reports any.
pub(super) async fn store_access(
    client: &PeerClient,
    name: &Name,
    member: &Member,
    limit: Span,
) -> Option<StoreAccess> {
    let document = timeout(duration(limit), fetch_status(client, name, member)).await.ok()??;
    document.primacy.store_access
}

/// The end of the member's WAL, if its agent answers.
pub(super) async fn wal_end(
    client: &PeerClient,
    name: &Name,
    member: &Member,
    limit: Span,
) -> Option<Answer> {
    let document = timeout(duration(limit), fetch_status(client, name, member)).await.ok()??;
    document.primacy.wal_end.map(Answer::WalEnd)
}

/// Returns the member's `GET /patroni` document, unless another member or cluster answers at its address.
async fn fetch_status(client: &PeerClient, name: &Name, member: &Member) -> Option<MemberStatus> {
    let endpoint = member.api_endpoint()?;
    let addresses = Some(client.resolve(&endpoint).await).filter(|addresses| !addresses.is_empty())?;
    let attempts =
        addresses.into_iter().map(|address| Box::pin(client.connect(&endpoint, address, &[Span::ZERO])));
    let (connection, _) = select_ok(attempts).await.ok()?;
    let response = connection.send(Method::GET, "/patroni", None, "").await.ok()?;
    let body = Limited::new(response.into_body(), STATUS_BYTES_MAX).collect().await.ok()?;
    let document: MemberStatus = serde_json::from_slice(&body.to_bytes()).ok()?;
    document.is_of(&client.scope, name.as_str()).then_some(document)
}

/// Derives the answer from the member key, for a member that is unreachable over REST.
pub(super) fn registered(member: &Member) -> Answer {
    let end = member
        .get(field::XLOG_LOCATION)
        .known()
        .filter(|_| member.role == "replica" && member.state == "running");
    Answer::Registered(end.map(Candidacy::new))
}
