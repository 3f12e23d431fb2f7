//! `POST /reinitialize`: re-clones this member. The old data directory is quarantined, and is deleted only if
//! the request allows that and the clone needs its space.

use crate::request::{Fields, OptionalBody};
use crate::response::{ApiResponse, ApiResult};
use crate::state::Api;
use axum::extract::State;
use axum::http::StatusCode;
use primacy_core::Fitness;
use primacy_core::event::NeedsOperator;
use primacy_core::output::Reply;
use primacy_core::policy::reclone_space::Consent;
use primacy_core::{Command, Node, Position};
use primacy_features::command::preconditions::{CloneSource, clone_source};
use primacy_instance::space;
use primacy_member::host::clock::now;
use primacy_member::http::{Answer, Outcome};
use primacy_member::status::CloneOptions;
use primacy_store::peer::contact::Contact;
use primacy_store::records::addresses;
use std::time::{Duration, Instant};

/// How long the position that a leader reports may lag behind the WAL that it has sent.
const POSITION_DELAY: Duration = Duration::from_secs(4);

/// The parsed request body.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReinitializeRequest {
    /// The operator accepts that the data directory holds WAL that the primary lacks.
    consent: bool,
    from_leader: bool,
    /// Old data directories may be deleted if the clone needs their space: with `consent` all, otherwise the redundant ones.
    delete_old_data: bool,
}

/// Starts the re-clone at once if the primary has all of this member's WAL. Otherwise the response describes the possible
/// loss, and `"consent": true` accepts it.
pub(crate) async fn post(State(api): State<Api>, OptionalBody(body): OptionalBody) -> ApiResult {
    let ReinitializeRequest { consent, from_leader, delete_old_data } = parse(&body)?;
    check_leader(&api, consent).await?;
    if !consent {
        check_source(&api, from_leader)?;
    }
    let delete_for_space = match (delete_old_data, consent) {
        (false, _) => Consent::Never,
        (true, false) => Consent::Redundant,
        (true, true) => Consent::Always,
    };
    let options = CloneOptions { from_leader, delete_for_space };
    // While a clone runs, its own files would count against it. The core refuses the request then.
    let is_busy = api.status.space_wait.get().is_none() && api.status.progress.get().is_some();
    if !is_busy
        && let Some(shortage) =
            space::check_request(&api.settings, &api.status, &api.directory, options).await
    {
        if delete_old_data && shortage.is_solved_by_loss {
            let condition = "To delete data that the leader may lack";
            return Err(
                Answer::needs_consent(StatusCode::SERVICE_UNAVAILABLE, &shortage.reason, condition).into()
            );
        }
        return Err(ApiResponse::unavailable(shortage.reason));
    }
    let reply = api
        .status
        .request(Command::Reinit { consent }, Some(options))
        .await
        .ok_or_else(ApiResponse::exiting)?;
    Ok(to_response(&reply, api.status.node().as_deref().and_then(Node::needs_operator)))
}

/// Refuses unless the leader's PostgreSQL answers and, without `consent`, has all WAL of this member. A valid lease shows
/// neither: it outlives a failed leader, in maintenance mode for good. The core answers all other cases.
async fn check_leader(api: &Api, consent: bool) -> Result<(), ApiResponse> {
    let settings = api.settings.get();
    let node = api.status.node();
    let Some(node) = node else { return Ok(()) };
    let lease = node.view().lease.as_ref().filter(|lease| lease.holder != settings.name);
    let lease = lease.filter(|lease| lease.released.is_none() && now() < node.lease_expiry(lease));
    let (Some(lease), Some(data)) = (lease, node.instance().data()) else { return Ok(()) };
    let name = lease.holder.as_str();
    let end = data.position;
    let until = Instant::now() + POSITION_DELAY;
    loop {
        let urls = addresses::in_store(&api.directory.get(), node.view()).remove(name).flatten();
        let leader = Contact::ask(&settings, name.to_owned(), urls).await;
        let lsn = api.status.node().as_deref().map(Node::published_wal_end).unwrap_or_default();
        let theirs = match clone_source(&leader, Position { epoch: lease.epoch, lsn }, end) {
            CloneSource::Unavailable => {
                return Err(ApiResponse::unavailable(format!(
                    "the leader's PostgreSQL does not answer ({leader}), so this member may have the last copy of some \
                     commits, and there is nothing to clone. Start the leader, or wait for the failover"
                )));
            }
            CloneSource::Behind(theirs) if !consent => theirs,
            CloneSource::Behind(_) | CloneSource::Complete => return Ok(()),
        };
        if Instant::now() >= until {
            return Err(ask_consent(&format!(
                "this member has WAL up to {end}, but the leader {name} has reported only {theirs}"
            )));
        }
        tokio::time::sleep(POSITION_DELAY / 20).await;
    }
}

/// Refuses to replace this member's data by a clone of a leader with corrupt pages.
fn check_source(api: &Api, from_leader: bool) -> Result<(), ApiResponse> {
    let me = api.settings.get().name.clone();
    let contents = api.directory.get();
    let Some(node) = api.status.node().filter(|node| node.instance().data().is_some()) else { return Ok(()) };
    let Some(lease) = node.view().lease.as_ref().filter(|lease| lease.holder != me) else { return Ok(()) };
    let is_damaged =
        node.view().members.get(&lease.holder).is_some_and(|it| it.fitness == Fitness::CorruptPages);
    let has_other_source = !from_leader && contents.clone_source(&me, lease.epoch).is_some();
    if is_damaged && !has_other_source {
        return Err(ask_consent(&format!(
            "the leader {} has corrupt pages, so its clone would fail or have them too, and this member may have the only \
             intact copy. Switch over to an intact member first",
            lease.holder
        )));
    }
    Ok(())
}

/// Parses the body. The field `force`, which Patroni's clients send, is ignored.
pub(crate) fn parse(body: &[u8]) -> Result<ReinitializeRequest, ApiResponse> {
    let body = Fields::optional(body)?;
    let flag = body.get("from_leader").map(|value| value.to_string().trim_matches('"').to_lowercase());
    let from_leader = flag.is_some_and(|flag| ["true", "on", "yes", "1"].contains(&flag.as_str()));
    let consent = body.flag("consent")?;
    Ok(ReinitializeRequest { consent, from_leader, delete_old_data: body.flag("delete_old_data")? })
}

fn ask_consent(risk: &str) -> ApiResponse {
    let loss = format!("{risk}. Reinitializing moves its data directory aside");
    Answer::needs_consent(StatusCode::SERVICE_UNAVAILABLE, &loss, "To accept this").into()
}

fn to_response(reply: &Reply, needs_operator: Option<NeedsOperator>) -> ApiResponse {
    match reply {
        Reply::Reinitializes => ApiResponse::text(StatusCode::OK, "reinitialize started"),
        Reply::AlreadyPrimary => ApiResponse::unavailable("I am the leader, can not reinitialize"),
        Reply::NoPrimary => ApiResponse::unavailable("Cluster has no leader, can not reinitialize"),
        Reply::MayLose { ours, published } if published.epoch.0 == 0 => ask_consent(&format!(
            "this is the standby leader, and its upstream may lack some of its WAL, which ends at {ours}"
        )),
        Reply::MayLose { ours, published } if ours.epoch == published.epoch && ours > published => {
            ask_consent(&format!(
                "the leader has only reported WAL up to {published}, and this member's ends at {ours}. Retry in a few seconds; the \
                 leader may have failed"
            ))
        }
        Reply::MayLose { ours, published } => ask_consent(&format!(
            "this member has diverged from the primary (at {published}) and holds the only known copy of its WAL up to \
             {ours}"
        )),
        Reply::Refused(_) => ApiResponse::unavailable(match needs_operator {
            Some(why) => format!("this member needs an operator: {why}"),
            None => "this member needs an operator".into(),
        }),
        // Only `Busy` and `Unknown` can occur here. The other replies in this arm belong to other commands,
        // and are listed only to keep the match exhaustive.
        Reply::Busy
        | Reply::SwitchedTo(_)
        | Reply::Postponed(_)
        | Reply::Restarted
        | Reply::NotStarted(_)
        | Reply::NoStore
        | Reply::LeaderAlive
        | Reply::Granted(_)
        | Reply::Unknown => Answer::unavailable(Outcome::Busy, primacy_features::restart::BUSY).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Lsn};

    #[test]
    fn parses_patroni_bodies_and_explicit_consent() {
        assert_eq!(parse(b""), Ok(ReinitializeRequest::default()));
        assert_eq!(
            parse(b"{\"force\":true,\"from_leader\":\"On\"}"),
            Ok(ReinitializeRequest { from_leader: true, ..Default::default() })
        );
        assert_eq!(
            parse(b"{\"consent\":true,\"delete_old_data\":true}"),
            Ok(ReinitializeRequest { consent: true, from_leader: false, delete_old_data: true })
        );
        let bad_request = |body: &[u8]| parse(body).expect_err("a refusal");
        assert_eq!(bad_request(b"{\"consent\":1}").body, "consent: true or false");
        assert_eq!(
            (bad_request(b"[").code, bad_request(b"[]").code),
            (StatusCode::BAD_REQUEST, StatusCode::BAD_REQUEST)
        );
    }

    #[test]
    fn refusals_explain_the_next_step() {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let respond = |reply, needs_operator| {
            let response = to_response(&reply, needs_operator);
            (response.code.as_u16(), response.body)
        };
        assert_eq!(respond(Reply::Reinitializes, None), (200, "reinitialize started".into()));
        let (code, text) = respond(Reply::MayLose { ours: at(2, 255), published: at(3, 16) }, None);
        assert_eq!(code, 503);
        assert!(
            [at(2, 255).to_string(), at(3, 16).to_string(), "\"consent\": true".into()]
                .iter()
                .all(|part| text.contains(part)),
            "{text}"
        );
        let refusal = primacy_core::store::Refusal::NotEligible;
        let (code, text) = respond(Reply::Refused(refusal), Some(NeedsOperator::ForeignCluster));
        assert!(code == 503 && text.contains(&NeedsOperator::ForeignCluster.to_string()), "{text}");
        for reply in [Reply::AlreadyPrimary, Reply::NoPrimary, Reply::Busy] {
            assert_eq!(respond(reply, None).0, 503);
        }
    }
}
