//! The order of a rotation's stages, as pure functions.

use serde::{Deserialize, Serialize};

/// The last step that a host has completed. No host takes a step before all have completed the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// It has stored the new secrets, which have no effect yet.
    Prepared,
    /// It admits no other rotation. This is recorded before any file changes, so that a failed step is never abandoned.
    Committed,
    /// It accepts the old and the new credentials, and presents the old ones.
    Trusting,
    /// It presents the new credentials.
    Switched,
    /// Its agent and etcd refuse the old credentials.
    Retired,
    /// So does its PostgreSQL, which on a delayed standby can be much later.
    Done,
}

/// A host's latest rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Progress {
    /// A later rotation has a higher number.
    pub id: u64,
    pub stage: Stage,
}

/// The rotation to which a host has committed and that must be completed, if there is one.
pub fn unfinished(hosts: &[Option<Progress>]) -> Option<u64> {
    let id = hosts.iter().flatten().filter(|it| it.stage > Stage::Prepared).map(|it| it.id).max()?;
    hosts.iter().flatten().any(|it| it.id == id && it.stage != Stage::Done).then_some(id)
}

/// The stage of rotation `id` that follows `progress`.
fn following(progress: Option<Progress>, id: u64) -> Option<Stage> {
    match progress.filter(|it| it.id == id).map(|it| it.stage) {
        None => Some(Stage::Prepared),
        Some(Stage::Prepared) => Some(Stage::Committed),
        Some(Stage::Committed) => Some(Stage::Trusting),
        Some(Stage::Trusting) => Some(Stage::Switched),
        Some(Stage::Switched) => Some(Stage::Retired),
        Some(Stage::Retired) => Some(Stage::Done),
        Some(Stage::Done) => None,
    }
}

/// The next stage of rotation `id`, with the indexes of the hosts that lack it; `None` if the rotation is complete.
pub fn next(hosts: &[Option<Progress>], id: u64) -> Option<(Stage, Vec<usize>)> {
    let stage = hosts.iter().filter_map(|it| following(*it, id)).min()?;
    Some((stage, (0..hosts.len()).filter(|at| following(hosts[*at], id) == Some(stage)).collect()))
}

/// Whether a host may go from `progress` to `target`. Of two concurrent rotations, the first host admits only one.
pub(crate) fn may_enter(progress: Option<Progress>, target: Progress) -> bool {
    let is_free =
        |it: Progress| it.stage == Stage::Prepared || (it.stage == Stage::Done && it.id < target.id);
    following(progress, target.id) == Some(target.stage)
        && progress.is_none_or(|it| it.id == target.id || is_free(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// The rotations whose credentials a host presents and accepts; 0 is the initial one.
    fn credentials(progress: Option<Progress>) -> (u64, [u64; 2]) {
        match progress {
            None | Some(Progress { stage: Stage::Prepared | Stage::Committed, .. }) => (0, [0, 0]),
            Some(Progress { id, stage: Stage::Trusting }) => (0, [0, id]),
            Some(Progress { id, stage: Stage::Switched }) => (id, [0, id]),
            Some(Progress { id, stage: Stage::Retired | Stage::Done }) => (id, [id, id]),
        }
    }

    /// Two commands run at once, and each may be interrupted and repeated anywhere, until one rotation has ended on a host.
    #[test]
    fn hosts_accept_each_other_in_every_interleaving_and_can_finish() {
        type Requests = Vec<(usize, Progress)>;
        let plan = |hosts: &[Option<Progress>], id| -> Requests {
            let stages = next(hosts, id).into_iter();
            stages
                .flat_map(|(stage, all)| all.into_iter().map(move |at| (at, Progress { id, stage })))
                .collect()
        };
        let are_compatible = |hosts: &[Option<Progress>]| {
            hosts.iter().all(|a| hosts.iter().all(|b| credentials(*b).1.contains(&credentials(*a).0)))
        };
        let mut open = vec![([None; 3], [Requests::new(), Requests::new()])];
        let mut seen = BTreeSet::new();
        while let Some((hosts, queues)) = open.pop() {
            let mut resumed = hosts;
            let id = unfinished(&hosts).unwrap_or(3);
            while let Some(&(at, target)) = plan(&resumed, id).first() {
                assert!(are_compatible(&resumed) && may_enter(resumed[at], target), "{hosts:?}");
                resumed[at] = Some(target);
            }
            if hosts.iter().flatten().any(|it| it.stage == Stage::Done)
                || !seen.insert((hosts, queues.clone()))
            {
                continue;
            }
            for (command, own) in [(0, 1), (1, 2)] {
                for id in [own, unfinished(&hosts).unwrap_or(own)] {
                    let mut queues = queues.clone();
                    queues[command] = plan(&hosts, id);
                    open.push((hosts, queues));
                }
                if let Some(&(at, target)) =
                    queues[command].first().filter(|(at, target)| may_enter(hosts[*at], *target))
                {
                    let mut hosts = hosts;
                    let mut queues = queues.clone();
                    hosts[at] = Some(target);
                    queues[command].remove(0);
                    open.push((hosts, queues));
                }
            }
        }
        assert!(seen.len() > 100, "{}", seen.len());
    }

    #[test]
    fn an_earlier_rotation_cannot_be_repeated() {
        let done = Some(Progress { id: 5, stage: Stage::Done });
        assert_eq!(
            [4, 5, 6].map(|id| may_enter(done, Progress { id, stage: Stage::Prepared })),
            [false, false, true]
        );
        assert_eq!(unfinished(&[done, None, Some(Progress { id: 4, stage: Stage::Trusting })]), None);
    }
}
