//! `primacy switchover`.

use super::{Code, Failure, SwitchoverArgs, client, confirmed, find, print, settings};
use crate::config::{Rest, Settings};
use crate::control::switchover;
use crate::peer::http;
use crate::store::directory::Contents;
use crate::store::records::Paths;
use serde_json::json;

pub(super) async fn run(args: &SwitchoverArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let contents = match find(&settings).await {
        Ok(found) => found.contents,
        Err(failure) if args.leader.is_none() => return Err(failure),
        // The member of this file may still reach the store.
        Err(_) => Contents::default(),
    };
    let leads = contents.leader.as_ref().map(|(name, _)| name.clone());
    let leader = args.leader.clone().or(leads);
    let leader = leader.ok_or_else(|| Failure(Code::NotDone, "this cluster has no leader".to_owned()))?;
    let to = args.candidate.as_deref().unwrap_or("the best member");
    let when = args.scheduled.map(|at| format!(" at {at}")).unwrap_or_default();
    if !args.force && !confirmed(&format!("Move the primary from {leader} to {to}{when}?")) {
        return Err(Failure(Code::NotDone, "not confirmed, nothing was done".to_owned()));
    }
    let at = args.scheduled.map(|at| at.to_string());
    let body = json!({"leader": leader, "candidate": args.candidate, "scheduled_at": at}).to_string();
    let mut addresses = members(&contents, &leader);
    addresses.push(settings.rest.address());
    post(&addresses, &settings.rest, &body).await
}

/// `primacy flush switchover`.
pub(super) async fn flush(settings: &Settings) -> Result<(), Failure> {
    let Some(planned) = find(settings).await?.contents.planned else {
        return print("no switchover is planned");
    };
    let paths = Paths { prefix: settings.prefix.clone() };
    match switchover::remove(&client(settings)?, &paths, &planned).await {
        Ok(true) => print(&format!("forgotten: {planned}")),
        Ok(false) => {
            Err(Failure(Code::NotDone, "it is another one by now, or has begun: look again".to_owned()))
        }
        Err(error) if error.may_be_applied() => Err(Failure(Code::Unknown, error.to_string())),
        Err(error) => Err(Failure(Code::Unreachable, error.to_string())),
    }
}

/// Where to ask: the leader first, as it needn't wait for news.
fn members(contents: &Contents, leader: &str) -> Vec<String> {
    let mut members: Vec<_> = contents.members.iter().collect();
    members.sort_by_key(|(name, _)| *name != leader);
    members.iter().filter_map(|(_, member)| member.api_address()).collect()
}

/// Asks one after the other until one has taken the request.
async fn post(addresses: &[String], rest: &Rest, body: &str) -> Result<(), Failure> {
    for address in addresses {
        match http::post(rest, address, "/switchover", body).await {
            Ok((200 | 202, text)) => return print(&text),
            Ok((503, text)) if text.contains("status unknown") => return Err(Failure(Code::Unknown, text)),
            Ok((_, text)) => return Err(Failure(Code::NotDone, text)),
            Err(http::Error::NotSent(why)) => eprintln!("primacy: {address}: {why}"),
            Err(http::Error::Unknown(why)) => {
                let text = format!("{address}: {why}; the switchover may still be in progress");
                return Err(Failure(Code::Unknown, text));
            }
        }
    }
    Err(Failure(Code::Unreachable, "no member could be reached".to_owned()))
}
