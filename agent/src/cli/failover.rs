//! `primacy failover`: forces a promotion when no member can be elected automatically.

use super::args::FailoverArgs;
use super::cluster::{endpoint, read_cluster, settings};
use super::failure::{Code, Failure};
use super::survey::contact_members;
use super::switchover::report;
use super::terminal::confirm_loss;
use primacy_features::command::preconditions::ForcedFailover;
use primacy_features::command::request;
use primacy_features::switchover::losses::COPY_WAIT;
use primacy_member::http::{Answer, Outcome};
use primacy_member::settings::{STORE, Settings};
use primacy_store::peer::contact::{Contact, Contacts};
use primacy_store::records::directory::{Contents, Member};
use primacy_store::records::member_key::field;
use primacy_store::records::snapshot::Snapshot;
use serde_json::json;
use std::time::Duration;

/// The candidate contacts the other members, and then waits at least 20 s for the outcome.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(args: &FailoverArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let mut snapshot = read(&settings).await?;
    let contents = &snapshot.contents;
    if contents.leader.is_some() && !(args.accept_loss && leader_is_unresponsive(contents)) {
        // With a leader, the candidate attempts a switchover.
        let name = candidate(args, contents, &Contacts::default())?;
        let mut answer = request(&settings, args, contents, &name, false).await?;
        let has_switched = answer.loss().is_none();
        if has_switched && (answer.outcome == Outcome::Done || !args.accept_loss) {
            return report(answer);
        }
        // If that leader has failed since, the failover can be forced.
        snapshot = read(&settings).await?;
        if has_switched && snapshot.contents.leader.is_some() && !leader_is_unresponsive(&snapshot.contents) {
            let remedy = "To force a failover, stop the leader's agent and PostgreSQL, then retry";
            if matches!(answer.code.as_u16(), 412 | 503) {
                answer.text = format!("{}. {remedy}", answer.text);
            }
            return report(answer);
        }
    }
    force(args, &settings, &snapshot).await
}

/// Reports the members' answers and the possible loss, and promotes the candidate if the operator accepts it.
async fn force(args: &FailoverArgs, settings: &Settings, snapshot: &Snapshot) -> Result<(), Failure> {
    let contents = &snapshot.contents;
    let members = contact_members(settings, snapshot, None).await;
    let name = candidate(args, contents, &members)?;
    let loss = if contents.leader.is_some() {
        format!("failover to {name} may lose the transactions that only the unresponsive leader has")
    } else {
        let answer = request(settings, args, contents, &name, false).await?;
        let Some(loss) = answer.loss() else { return report(answer) };
        loss.to_owned()
    };
    // The candidate checks this too, unless it reaches other members than this host.
    let last_leader = snapshot.view.lease.as_ref().map(|lease| lease.holder.as_str());
    let failover = ForcedFailover { candidate: &name, last_leader, excluded: &args.exclude };
    failover.check(&members, None).map_err(Failure::not_done)?;
    let warning = [vec![loss], failover.risks(&members)].concat().join(".\n");
    confirm_loss(args.accept_loss, &warning, &format!("Promote {name} anyway?"))?;
    report(request(settings, args, contents, &name, true).await?)
}

async fn read(settings: &Settings) -> Result<Snapshot, Failure> {
    read_cluster(settings).await.map_err(|Failure(code, why)| match code {
        Code::Unreachable => Failure(
            code,
            format!(
                "{why}. No member can be promoted without {STORE}. Start the {STORE} members that are down; the cluster then \
                 elects a leader by itself. `primacy doctor` shows their state"
            ),
        ),
        _ => Failure(code, why),
    })
}

fn candidate(args: &FailoverArgs, contents: &Contents, members: &Contacts) -> Result<String, Failure> {
    let name = args.candidate.clone().or_else(|| best(contents, members));
    name.ok_or_else(|| Failure::not_done("no standby is running; start the agent of the member to promote"))
}

async fn request(
    settings: &Settings,
    args: &FailoverArgs,
    contents: &Contents,
    name: &str,
    consent: bool,
) -> Result<Answer, Failure> {
    let address = endpoint(contents, name)?;
    let body = json!({"candidate": name, "consent": consent, "exclude": args.exclude, "accept_loss": args.accept_loss});
    let limit = RESPONSE_TIMEOUT + COPY_WAIT;
    let response = request::post(settings, &address, "/failover", &body.to_string(), limit).await;
    response.map_err(|error| Failure::request_failed(&address, error))
}

/// Whether the leader reports that its PostgreSQL is not running normally, so that it cannot perform a switchover.
fn leader_is_unresponsive(contents: &Contents) -> bool {
    contents.leader_name().and_then(|name| contents.members.get(name)).is_some_and(|it| it.state == "unknown")
}

/// The running standby with the most WAL according to its answer, or else to its member key. Members excluded from failover
/// are the last choice.
fn best(contents: &Contents, answers: &Contacts) -> Option<String> {
    let others = contents.members.iter().filter(|(name, _)| contents.leader_name() != Some(name));
    let rank = |(name, member): &(&String, &Member)| {
        let published = member.get(field::TIMELINE).known().zip(member.get(field::XLOG_LOCATION).known());
        let answered = answers.get(name).and_then(Contact::position).map(|end| (end.epoch, end.lsn));
        let excluded = member.tags().forbid_failover();
        (!excluded, published.is_some(), answered.or(published))
    };
    others.max_by_key(rank).map(|(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn best_candidate_has_most_wal() {
        let mut contents = Contents::default();
        let best = |it: &Contents| best(it, &Contacts::default());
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
