//! `primacy failover`: forces a promotion when no member can be elected automatically.

use super::args::FailoverArgs;
use super::cluster::{endpoint, read_cluster, settings};
use super::failure::{Code, Failure};
use super::terminal::{confirm_loss, print_line};
use crate::config::tags;
use crate::http;
use crate::store::directory::{Contents, Member};
use serde_json::json;

pub async fn run(args: &FailoverArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let contents = read_cluster(&settings).await?.contents;
    let name = args.candidate.clone().or_else(|| best(&contents));
    let name = name.ok_or_else(|| {
        Failure::not_done("no standby is running; start the agent of the member to promote")
    })?;
    let address = endpoint(&contents, &name)?;
    let request = async |consent: bool| {
        let body = json!({"candidate": name, "consent": consent}).to_string();
        let response = http::post(&settings.rest, &address, "/failover", &body).await;
        response.map_err(|error| Failure::request_failed(&address, error))
    };
    if args.accept_loss && leader_is_unresponsive(&contents) {
        let (code, text) = request(true).await?;
        return outcome(code, text);
    }
    let (code, text) = request(false).await?;
    // If the failover may lose data, the member's response contains `"consent"`, the request field that
    // accepts the loss.
    if !text.contains("\"consent\"") {
        if code == 200 || !args.accept_loss {
            return outcome(code, text);
        }
        // The member attempted a switchover, because there was a leader. Read the store again: if that leader
        // has failed since, the failover can be forced.
        let contents = read_cluster(&settings).await?.contents;
        if contents.leader.is_some() && !leader_is_unresponsive(&contents) {
            let remedy = "To force a failover, stop the leader's agent and PostgreSQL, then retry";
            return outcome(code, if matches!(code, 412 | 503) { format!("{text}. {remedy}") } else { text });
        }
    }
    confirm_loss(args.accept_loss, &text, &format!("Promote {name} anyway?"))?;
    let (code, text) = request(true).await?;
    outcome(code, text)
}

/// Whether the leader reports that its PostgreSQL is not running normally, so that it cannot perform a switchover.
fn leader_is_unresponsive(contents: &Contents) -> bool {
    let leader = contents.leader.as_ref().and_then(|(name, _)| contents.members.get(name));
    leader.is_some_and(|leader| leader.state == "unknown")
}

fn outcome(code: u16, text: String) -> Result<(), Failure> {
    match code {
        200 => print_line(&text),
        503 if text.contains("status unknown") => Err(Failure(Code::Unknown, text)),
        _ => Err(Failure::not_done(text)),
    }
}

/// The standby with the most WAL according to its member key. Members excluded from failover are the last
/// choice.
fn best(contents: &Contents) -> Option<String> {
    let leader = contents.leader.as_ref().map(|(name, _)| name);
    let others = contents.members.iter().filter(|(name, _)| Some(*name) != leader);
    let position = |member: &Member| (member.number("timeline"), member.number("xlog_location"));
    let excluded = |member: &Member| member.more.get("tags").is_some_and(tags::forbids_failover);
    others.max_by_key(|(_, member)| (!excluded(member), position(member))).map(|(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn best_candidate_has_most_wal() {
        let mut contents = Contents::default();
        for (name, timeline, lsn) in [("a", 2, 900), ("b", 3, 100), ("c", 3, 200)] {
            let member = json!({"timeline": timeline, "xlog_location": lsn}).to_string();
            contents.update_member(name, member.as_bytes());
        }
        assert_eq!(best(&contents).as_deref(), Some("c"));
        contents.leader = Some(("c".to_owned(), None));
        assert_eq!(best(&contents).as_deref(), Some("b"));
        contents
            .update_member("d", br#"{"timeline": 3, "xlog_location": 999, "tags": {"nofailover": true}}"#);
        assert_eq!(best(&contents).as_deref(), Some("b"));
        assert_eq!(best(&Contents::default()), None);
    }
}
