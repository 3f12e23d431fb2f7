//! `primacy replace-pods`. A StatefulSet's own rolling update stops a member while another is down, and may move the primary twice.

use super::args::Cluster;
use super::cluster::{read_cluster, settings};
use super::failure::Failure;
use super::terminal::{notify, print};
use primacy_member::http;
use primacy_member::settings::Settings;
use primacy_store::records::procedure;
use primacy_store::stateful_set::{Pod, StatefulSet};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a deletion must have been due. A restarted standby becomes synchronous meanwhile.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// Passes on the primary, and on a standby that has received nearly all WAL.
const HEALTH_CHECK: &str = "/readiness?mode=write&known_lag=64MB";

/// The cluster at one moment.
#[derive(Clone, Default)]
struct Facts {
    pods: Vec<Pod>,
    leader: Option<String>,
    /// The members that have just passed [`HEALTH_CHECK`].
    healthy: Vec<String>,
    /// Why no running member may be stopped.
    obstacle: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Delete(Pod),
    Wait(String),
    Done,
}

fn next(facts: &Facts) -> Step {
    let is_leader = |pod: &Pod| facts.leader.as_ref() == Some(&pod.name);
    let is_up = |pod: &Pod| pod.is_ready && facts.healthy.contains(&pod.name);
    let mut outdated: Vec<_> = facts.pods.iter().rev().filter(|pod| pod.is_outdated).collect();
    outdated.sort_by_key(|pod| is_leader(pod));
    // Deleting a pod whose agent does not run stops no member, and the new template may be its repair.
    if let Some(pod) = outdated.iter().find(|pod| !pod.is_running) {
        return Step::Delete((*pod).clone());
    }
    let down: Vec<_> = facts.pods.iter().filter(|pod| !is_up(pod)).collect();
    // So may it be for a standby that has long been unready, unless the new template has failed on another pod.
    let is_repairable = |pod: &Pod| pod.is_outdated && !pod.is_ready && !facts.healthy.contains(&pod.name);
    let may_repair = down.iter().all(|pod| pod.is_outdated && !is_leader(pod)) && facts.leader.is_some();
    let due = match down[..] {
        [] if outdated.is_empty() => return Step::Done,
        [] => outdated.first(),
        _ => outdated.iter().find(|pod| may_repair && is_repairable(pod)),
    };
    match (due, facts.obstacle) {
        (Some(pod), None) => Step::Delete((*pod).clone()),
        (Some(_), Some(obstacle)) => Step::Wait(format!("for the end of {obstacle}")),
        (None, _) => {
            let names = Vec::from_iter(down.iter().map(|pod| pod.name.as_str())).join(", ");
            Step::Wait(format!("for {names} to be ready"))
        }
    }
}

/// `None` if the template has changed. The pods are read last, so that a deletion follows that check closely.
async fn observe(settings: &Settings, set: &StatefulSet) -> Result<Option<Facts>, String> {
    let contents = read_cluster(settings).await.map_err(|Failure(_, why)| why)?.contents;
    let mut facts = Facts { leader: contents.leader_name().map(str::to_owned), ..Facts::default() };
    for (name, endpoint) in contents.members.iter().filter_map(|(name, it)| Some((name, it.api_endpoint()?)))
    {
        let answer = timeout(2 * POLL_INTERVAL, http::get(&settings.rest, &endpoint, HEALTH_CHECK)).await;
        facts
            .healthy
            .extend(matches!(answer, Ok(Ok(response)) if response.status() == 200).then(|| name.clone()));
    }
    if contents.is_paused() {
        facts.obstacle = Some("maintenance mode; see `primacy resume`");
    } else if procedure::find(&contents).is_some_and(|it| !it.has_ended()) {
        facts.obstacle = Some("a procedure; see `primacy procedure`");
    }
    Ok(set.pods().await.map_err(|error| error.to_string())?.map(|pods| Facts { pods, ..facts }))
}

/// Runs until all pods are current and ready. It keeps no state, so it can be repeated.
pub(super) async fn run(cluster: &Cluster) -> Result<(), Failure> {
    // As PID 1, the process would otherwise ignore the deletion of its Job.
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::not_done)?;
    tokio::select! {
        result = replace(cluster) => result,
        _ = terminate.recv() => Err(Failure::not_done("stopped by SIGTERM")),
    }
}

async fn replace(cluster: &Cluster) -> Result<(), Failure> {
    let settings = settings(cluster)?;
    let set = StatefulSet::of(&settings).map_err(Failure::not_done)?;
    let mut last = Step::Done;
    let mut since = Instant::now();
    loop {
        let observed = timeout(REQUEST_TIMEOUT, observe(&settings, &set)).await;
        let step = match observed.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
            Ok(Some(facts)) => next(&facts),
            // This process has shown that the image and the configuration of the earlier template work, but not the new ones.
            Ok(None) => {
                return Err(Failure::not_done(
                    "the StatefulSet's template has changed again; repeat the command",
                ));
            }
            Err(why) => Step::Wait(format!("for the Kubernetes API: {why}")),
        };
        if step != last {
            since = Instant::now();
        }
        match &step {
            Step::Done => return print("All pods are current and ready."),
            Step::Wait(reason) if step != last => notify(&format!("waiting {reason}")),
            Step::Delete(pod) if since.elapsed() >= SETTLING_TIME || !pod.is_running => {
                notify(&format!("deleting {}", pod.name));
                if let Ok(Err(error)) = timeout(REQUEST_TIMEOUT, set.delete(pod)).await {
                    notify(&error.to_string());
                }
            }
            Step::Wait(_) | Step::Delete(_) => {}
        }
        last = step;
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word describes a pod: `o` outdated, `l` the leader, `s` silent but still ready, `u` unready, `c` crashed.
    fn step(pods: &str, obstacle: Option<&'static str>) -> String {
        let mut facts = Facts { obstacle, ..Facts::default() };
        for (number, flags) in pods.split(' ').enumerate() {
            let name = number.to_string();
            let has = |any: &str| flags.contains(|flag| any.contains(flag));
            facts.leader = facts.leader.or(has("l").then(|| name.clone()));
            facts.healthy.extend((!has("suc")).then(|| name.clone()));
            facts.pods.push(Pod {
                name,
                uid: String::new(),
                is_outdated: has("o"),
                is_running: !has("c"),
                is_ready: !has("uc"),
            });
        }
        match next(&facts) {
            Step::Delete(pod) => pod.name,
            Step::Wait(_) => "wait".to_owned(),
            Step::Done => "done".to_owned(),
        }
    }

    #[test]
    fn the_primary_is_last() {
        assert_eq!(
            ["o o ol", "o - ol", "- - ol", "- l -", "ol"].map(|pods| step(pods, None)),
            ["1", "0", "2", "done", "0"]
        );
    }

    #[test]
    fn no_member_is_stopped_while_another_is_down() {
        for pods in ["c o ol", "u o ol", "os o ol", "s - ol", "o o osl", "ou u ol", "ou ou ou", "- l u"] {
            assert_eq!(step(pods, None), "wait", "{pods}");
        }
        assert_eq!(step("o o ol", Some("maintenance mode")), "wait");
    }

    #[test]
    fn members_that_are_down_come_first() {
        assert_eq!(["oc o ol", "ou o ol", "oc u oc"].map(|pods| step(pods, None)), ["0", "0", "2"]);
    }
}
