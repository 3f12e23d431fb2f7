//! `primacy restart`: members restart their PostgreSQL, one after the other.

use super::dsn::Role;
use super::{Code, Failure, RestartArgs, confirmed, find, members, print};
use crate::config::{Rest, Settings};
use crate::peer::http;
use crate::store::directory::Member;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a standby may take to stream again, or to replay what it needs.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(60);

/// Between two looks whether it does.
const LOOK: Duration = Duration::from_millis(200);

pub(super) async fn run(args: &RestartArgs) -> Result<(), Failure> {
    let (settings, named) = args.of.read()?;
    let contents = find(&settings).await?.contents;
    if named.is_empty()
        && args.of.cluster.scope.as_ref().is_some_and(|word| contents.members.contains_key(word))
    {
        let why =
            "that is the cluster, and a member: say it twice for the member, or not at all for all of them";
        return Err(Failure(Code::NotDone, why.to_owned()));
    }
    let mut members = members(&contents, &named, args.role)?;
    if members.last().is_some_and(|(name, _)| only_lowers_limits(&contents.members[name])) {
        members.rotate_right(1);
    }
    if args.scheduled.is_some() && members.len() != 1 {
        let why = "name one member: those that restart at the same time are all away at once";
        return Err(Failure(Code::NotDone, why.to_owned()));
    }
    let names: Vec<_> = members.iter().map(|(name, _)| name.as_str()).collect();
    let when = args.scheduled.map(|at| format!(" at {at}")).unwrap_or_default();
    if !args.force && !confirmed(&format!("Restart PostgreSQL on {}{when}?", names.join(", "))) {
        return Err(Failure(Code::NotDone, "not confirmed, nothing was done".to_owned()));
    }
    let body = body(args).to_string();
    let patience = Duration::from_secs(args.timeout.into()) + Duration::from_secs(5);
    let (mut before, mut restarted_at) = (None, None);
    for (name, address) in &members {
        if let Some((restarted, address)) = before.take() {
            // Commits may wait for it while the next one is down.
            let is_back =
                |status: &Value| status["role"] == "primary" || status["replication_state"] == "streaming";
            let status = awaited(&settings.rest, address, is_back).await;
            let late = format!("{restarted} doesn't stream again; {name} wasn't restarted");
            restarted_at =
                status.ok_or(Failure(Code::NotDone, late))?["xlog"]["location"].as_u64().or(restarted_at);
        }
        // A standby learns of the primary's limits from the WAL.
        let knows = |status: &Value| status["xlog"]["replayed_location"].as_u64() >= restarted_at;
        if restarted_at.is_some() && awaited(&settings.rest, address, knows).await.is_none() {
            eprintln!(
                "primacy: {name} hasn't replayed the primary's restart, and will need another one after that"
            );
        }
        match http::post_within(&settings.rest, address, "/restart", &body, patience).await {
            Ok((200 | 202, text)) => {
                print(&format!("{name}: {text}"))?;
                before = Some((name.as_str(), address.as_str()));
            }
            Ok((503, text)) if text.contains("conditions") => print(&format!("{name}: {text}"))?,
            Ok((_, text)) if text.contains("still starting") => {
                return Err(Failure(Code::Unknown, format!("{name}: {text}")));
            }
            Ok((_, text)) => return Err(Failure(Code::NotDone, format!("{name}: {text}"))),
            Err(error) => return Err(error.at(address)),
        }
    }
    Ok(())
}

/// `primacy flush restart`.
pub(super) async fn flush(settings: &Settings, names: &[String]) -> Result<(), Failure> {
    for (name, address) in members(&find(settings).await?.contents, names, Role::Any)? {
        let asked = http::delete(&settings.rest, &address, "/restart").await;
        match asked.map_err(|error| error.at(&address))? {
            (200 | 404, text) => print(&format!("{name}: {text}"))?,
            (_, text) => return Err(Failure(Code::NotDone, format!("{name}: {text}"))),
        }
    }
    Ok(())
}

/// Whether this is a primary that has to go first: no standby can have lower limits than it has.
fn only_lowers_limits(member: &Member) -> bool {
    let pending = member.more.get("pending_restart_reason").and_then(Value::as_object);
    let number = |value: &Value| value.as_str()?.parse::<u64>().ok();
    let limits = pending.into_iter().flatten().filter(|(name, _)| primacy_postgres::is_limit(name));
    let lowered: Vec<_> =
        limits.map(|(_, values)| number(&values["new_value"]) < number(&values["old_value"])).collect();
    member.role == "primary" && !lowered.is_empty() && !lowered.contains(&false)
}

fn body(args: &RestartArgs) -> Value {
    let mut body = json!({"timeout": args.timeout});
    match args.role {
        Role::Primary => body["role"] = json!("primary"),
        Role::Replica => body["role"] = json!("replica"),
        Role::Any => {}
    }
    if args.pending {
        body["restart_pending"] = json!(true);
    }
    if let Some(version) = &args.pg_version {
        body["postgres_version"] = json!(version);
    }
    if let Some(at) = args.scheduled {
        body["schedule"] = json!(at);
    }
    body
}

/// Waits until a member says this of itself, and returns all that it says; none if that takes too long.
async fn awaited(rest: &Rest, address: &str, holds: impl Fn(&Value) -> bool) -> Option<Value> {
    let says_so = async {
        loop {
            match http::status(rest, address).await.filter(&holds) {
                Some(status) => return status,
                None => sleep(LOOK).await,
            }
        }
    };
    timeout(CATCHES_UP_WITHIN, says_so).await.ok()
}
