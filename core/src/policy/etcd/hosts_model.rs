//! Invariant I28 for the hosts' programs and disks: no member starts with a version that harms the cluster, and only damaged data
//! is given up, beside a quorum of intact voters.
//!
//! The agents decide with [`version`] and [`damage`].

use crate::models::*;
use crate::policy::etcd::damage::{self, Comparison, Exits};
use crate::policy::etcd::version::{self, Version};
use crate::policy::etcd::view::{Member, Status, View};

/// Releases as minor and patch number. Those at even positions are a supported upgrade path.
const RELEASES: [(u32, u32); 7] = [(4, 23), (5, 16), (5, 30), (6, 4), (6, 14), (7, 0), (7, 1)];

fn check(rng: &mut Rng) -> Result<(), String> {
    upgrade(rng)?;
    compare(rng)?;
    restart(rng)
}

/// An operator installs releases at random, and then follows the manual. An agent may not know another member's version.
fn upgrade(rng: &mut Rng) -> Result<(), String> {
    let version = |(minor, patch)| Version::new(3, minor, patch);
    let harms =
        |new: (u32, u32), old: (u32, u32)| (new.0 >= 6 && old < (5, 26)) || (new.0 >= 7 && old < (6, 11));
    let decide = |hosts: &[(u32, u32); 3], index: usize, new, is_known: bool| {
        let other = |offset: usize| version(hosts[(index + offset) % 3]);
        let others = [("a", Some(other(1))), ("b", if is_known { Some(other(2)) } else { None })];
        version::check(version(new), Some(version(hosts[index])), &others)
    };
    let mut hosts = [RELEASES[rng.between(0, 3) as usize]; 3];
    for _ in 0..8 {
        let index = rng.between(0, 2) as usize;
        let new = RELEASES[rng.between(0, 6) as usize];
        // Versions are unknown only before an agent has seen a member, so also before any upgrade that could be undone.
        if decide(&hosts, index, new, new < hosts[index] || rng.permille(700)).is_ok() {
            if hosts.iter().any(|old| harms(new, *old)) || hosts.iter().all(|old| new.0 < old.0) {
                return Err(format!("host {index} starts {new:?} in the cluster {hosts:?}"));
            }
            hosts[index] = new;
        }
    }
    for new in RELEASES.into_iter().step_by(2) {
        for index in 0..hosts.len() {
            if hosts[index] < new {
                decide(&hosts, index, new, true)
                    .map_err(|why| format!("{hosts:?} cannot be upgraded: {why}"))?;
                hosts[index] = new;
            }
        }
    }
    Ok(())
}

/// Disks change keys, members do not answer, and the learner may have copied a damaged database. Intact keys are 0.
fn compare(rng: &mut Rng) -> Result<(), String> {
    let voters = Vec::from_iter(1..=rng.between(1, 5));
    let mut answers = Vec::from_iter(voters.iter().map(|id| (*id, if rng.permille(250) { *id } else { 0 })));
    answers.push((9, if rng.permille(500) { answers[0].1 } else { 0 }));
    answers.retain(|_| rng.permille(800));
    let damaged = Vec::from_iter(answers.iter().filter(|it| it.1 != 0).map(|it| it.0));
    let intact = answers.iter().filter(|it| it.1 == 0 && voters.contains(&it.0)).count();
    let has_quorum = intact * 2 > voters.len();
    let result = damage::compare(&voters, &answers);
    let is_right = match &result {
        Comparison::Damaged(ids) => has_quorum && *ids == damaged,
        Comparison::Equal => damaged.is_empty() || damaged.len() == answers.len(),
        _ => !has_quorum || intact == 1,
    };
    if is_right { Ok(()) } else { Err(format!("{result:?} for {answers:?} with the voters {voters:?}")) }
}

/// Member 0 exits because of its data, or of a fault of its host that is repaired at some time. Member 2 comes and goes.
fn restart(rng: &mut Rng) -> Result<(), String> {
    let is_damaged = rng.permille(500);
    let repaired_at = rng.between(0, 8);
    let mut exits = Exits::default();
    let status = Some(Status { leader: Some(1), ..Status::default() });
    let member =
        |id| Member { id, name: "m".into(), status: if id > 0 { status } else { None }, ..Member::default() };
    let mut view = View { leader: Some(1), members: (0..3).map(member).collect(), ..View::default() };
    for step in 0..12 {
        let has_quorum = step > 8 || rng.permille(700);
        let host_works = step >= repaired_at;
        view.members[2].status = if has_quorum { status } else { None };
        if exits.should_replace(&view, 0) {
            return if is_damaged && has_quorum {
                Ok(())
            } else {
                Err(format!("data that is intact or needed is given up: {exits:?}"))
            };
        }
        if host_works && exits.wants_trial(&view, 0) {
            exits.record_trial();
        }
        if host_works && !is_damaged {
            return Ok(());
        }
        exits.record();
    }
    Err("damaged data is never replaced".to_owned())
}

#[test]
fn versions_and_damage_harm_no_cluster() {
    for_seeds(|seed| rounds(Rng::new(seed), check));
}
