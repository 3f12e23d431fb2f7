//! `primacy restart`: restarts PostgreSQL on one member at a time.

use super::args::{RestartArgs, Role};
use super::cluster::{members, read_cluster, settings_and_names, source, store_client};
use super::failure::Failure;
use super::switchover::report;
use super::terminal::{confirm, notify, print_line};
use primacy_core::policy::procedure::Restart;
use primacy_features::command::request;
use primacy_features::procedure::rolling::{self, lowered_limits};
use primacy_features::restart::parse_version;
use primacy_member::http::{self, Answer, Outcome};
use primacy_member::settings::{Endpoint, Rest, Settings};
use primacy_member::status::MemberStatus;
use primacy_store::records::directory::{Contents, Member};
use primacy_store::records::member_key::field;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a restarted standby may take to stream again, or to replay the primary's restart.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(args: &RestartArgs) -> Result<(), Failure> {
    let (settings, named) = settings_and_names(&args.of)?;
    let contents = read_cluster(&settings).await?.contents;
    if named.is_empty()
        && args.of.cluster.scope.as_ref().is_some_and(|word| contents.members.contains_key(word))
    {
        return Err(Failure::not_done(
            "that name is both the cluster and a member; give it twice to restart the member, or omit it to restart all",
        ));
    }
    let mut members = members(&contents, &named, args.role)?;
    if args.rolling {
        return roll(args, &contents, members.into_iter().map(|(name, _)| name).collect()).await;
    }
    if members.last().is_some_and(|(name, _)| only_lowers_limits(&contents.members[name])) {
        members.rotate_right(1);
    }
    if args.scheduled.is_some() && members.len() != 1 {
        return Err(Failure::not_done(
            "--scheduled needs exactly one member, because several would be down at the same time",
        ));
    }
    let names: Vec<_> = members.iter().map(|(name, _)| name.as_str()).collect();
    let when = args.scheduled.map(|at| format!(" at {at}")).unwrap_or_default();
    confirm(args.force, &format!("Restart PostgreSQL on {}{when}?", names.join(", ")))?;
    restart_in_order(args, &settings, &members).await
}

async fn roll(args: &RestartArgs, contents: &Contents, names: Vec<String>) -> Result<(), Failure> {
    args.pg_version.as_deref().map(parse_version).transpose().map_err(Failure::not_done)?;
    let (settings, _) = source(&args.of.cluster).read(contents.section()).map_err(Failure::not_done)?;
    let question =
        format!("Restart PostgreSQL on {}, with a switchover if the primary restarts?", names.join(", "));
    confirm(args.force, &question)?;
    let done = format!(
        "rolling restart complete; running and replicating: {}",
        Vec::from_iter(contents.members.keys().cloned()).join(", ")
    );
    let mut goal = Restart { timeout: args.timeout, ..Restart::default() };
    goal.selection.pending = args.pending;
    goal.selection.names = Some(names.into_iter().collect());
    goal.selection.older_than = args.pg_version.clone();
    // A failure to print must not interrupt the restart.
    let ended = rolling::run(&store_client(&settings)?, goal, |step| drop(print_line(step))).await;
    match ended.result {
        Ok(()) if ended.goal.attempts.is_empty() => print_line("no member needs a restart"),
        Ok(()) => print_line(&done),
        Err(failure) if ended.goal.first_seen.is_empty() => Err(failure),
        Err(Failure(code, reason)) => {
            Err(Failure(code, format!("{reason}. The rolling restart has stopped; run it again to continue")))
        }
    }
}

async fn restart_in_order(
    args: &RestartArgs,
    settings: &Settings,
    members: &[(String, Endpoint)],
) -> Result<(), Failure> {
    let body = body(args).to_string();
    let response_timeout = Duration::from_secs(args.timeout.into()) + Duration::from_secs(5);
    let mut previous = None;
    let mut restarted_at = None;
    for (name, address) in members {
        if let Some((restarted, address)) = previous.take() {
            // Wait until the previously restarted member is back, because synchronous commits may depend on
            // it while the next member is down.
            let is_back = |status: &MemberStatus| {
                status.leads() || status.is_streaming() || status.is_detached_by_design()
            };
            let status = wait_for_status(&settings.rest, address, is_back).await;
            let late = format!(
                "{restarted} has not resumed streaming, so {name} was not restarted; check {restarted}"
            );
            restarted_at = status.ok_or(Failure::not_done(late))?.written().or(restarted_at);
        }
        // A standby can lower limits such as `max_connections` only after it has replayed the primary's lower
        // values.
        let has_replayed = |status: &MemberStatus| status.replayed() >= restarted_at;
        if restarted_at.is_some() && wait_for_status(&settings.rest, address, has_replayed).await.is_none() {
            notify(&format!(
                "primacy: {name} has not replayed the primary's restart yet, and will need another restart afterwards"
            ));
        }
        let response = request::post(settings, address, "/restart", &body, response_timeout).await;
        let answer = response.map_err(|error| Failure::request_failed(address, error))?;
        report(Answer { text: format!("{name}: {}", answer.text), ..answer })?;
        previous = (answer.outcome != Outcome::Skipped).then_some((name.as_str(), address));
    }
    Ok(())
}

/// `primacy flush restart`.
pub(super) async fn flush(settings: &Settings, names: &[String]) -> Result<(), Failure> {
    for (name, address) in members(&read_cluster(settings).await?.contents, names, Role::Any)? {
        let response = request::delete(settings, &address, "/restart").await;
        match response.map_err(|error| Failure::request_failed(&address, error))? {
            (200 | 404, text) => print_line(&format!("{name}: {text}"))?,
            (_, text) => return Err(Failure::not_done(format!("{name}: {text}"))),
        }
    }
    Ok(())
}

/// Whether this is a primary whose pending changes only lower limits. It must restart first, because a
/// standby cannot run with lower limits than its primary.
fn only_lowers_limits(member: &Member) -> bool {
    let lowered = lowered_limits(&member.get(field::PENDING_RESTART_REASON).known().unwrap_or_default());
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

/// Polls a member's status until it satisfies `condition`, and returns that status; `None` on timeout.
async fn wait_for_status(
    rest: &Rest,
    address: &Endpoint,
    condition: impl Fn(&MemberStatus) -> bool,
) -> Option<MemberStatus> {
    let poll = async {
        loop {
            match http::member_status(rest, address).await.filter(&condition) {
                Some(status) => return status,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(CATCH_UP_TIMEOUT, poll).await.ok()
}
