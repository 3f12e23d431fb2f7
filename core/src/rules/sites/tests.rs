use super::*;
use crate::protocol::quorum::SyncStandbys;
use crate::protocol::records::QuorumRecord;
use crate::rules::quorum::{Step, is_safe};
use crate::types::{Config, DataDirId, Epoch, Span};
use alloc::string::String;
use alloc::vec;

/// The first letter of a name is its site. The leader is `a1`, and `x1` has no site.
const STANDBYS: [&str; 6] = ["a2", "a3", "b1", "b2", "c1", "x1"];

fn sites(mode: CrossSite) -> Sites {
    let named = ["a1", "w1"].iter().chain(&STANDBYS[..5]);
    Sites::new(mode, named.map(|name| (Name::from(*name), name[..1].into())).collect())
}

fn names(text: &str) -> impl Iterator<Item = Name> {
    text.split_whitespace().map(Name::from)
}

fn quorum(members: &str, acks: usize) -> Quorum {
    Quorum { members: names(members).map(|name| (name, DataDirId(1))).collect(), acks }
}

/// A standby with a trailing `-` lags.
fn choose(mode: CrossSite, count: usize, standbys: &str) -> String {
    let all: Vec<Name> = names(&standbys.replace('-', "")).collect();
    let is_ready = standbys.split_whitespace().map(|word| !word.ends_with('-'));
    let standbys = all.iter().zip(is_ready).map(|(name, is_ready)| Standby { name, is_ready });
    let sites = sites(mode);
    let chosen = Home::of(&sites, &"a1".into()).unwrap().choose(standbys.collect(), count);
    chosen.iter().map(|standby| standby.name.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_mode_chooses_its_standbys() {
    use CrossSite::*;
    let all = "a2 a3 b1 b2 c1 x1";
    for (mode, count, standbys, chosen) in [
        (Any, 1, all, all),
        (RemoteOnly, 1, all, "b1 b2 c1"),
        (RemoteOnly, 1, "a2 x1", ""),
        (LocalOnly, 1, all, "a2 a3"),
        (PreferRemote, 1, all, "b1 b2 c1"),
        (PreferRemote, 2, "a2 a3 b1", "b1 a2"),
        (PreferRemote, 1, "a2 a3 x1", "a2 a3 x1"),
        (PreferLocal, 1, all, "a2 a3"),
        (PreferLocal, 2, "a2 b1 b2", "a2 b1"),
        (Balanced, 1, all, "b1 c1"),
        (Balanced, 3, all, "b1 c1 a2"),
        (Balanced, 4, all, "b1 c1 a2 b2"),
        (Balanced, 6, all, "b1 c1 a2 b2 a3 x1"),
    ] {
        assert_eq!(choose(mode, count, standbys), chosen, "{mode:?} with {count} of {standbys}");
    }
}

#[test]
fn a_lagging_remote_standby_does_not_replace_a_local_one() {
    assert_eq!(choose(CrossSite::PreferRemote, 1, "a2 b1-"), "a2");
    assert_eq!(choose(CrossSite::Balanced, 1, "a2 b1-"), "a2");
    assert_eq!(choose(CrossSite::PreferRemote, 1, "a2 b1- b2"), "b2 b1");
    assert_eq!(choose(CrossSite::PreferRemote, 2, "a2 b1-"), "a2 b1");
}

/// Takes all steps from `from` to `to`, checks that each is safe, and returns whether every record survived the loss of the site.
fn keeps_rule(from: &Quorum, to: &Quorum) -> bool {
    keeps_rule_with(from, to, &|_| true)
}

fn keeps_rule_with(from: &Quorum, to: &Quorum, has_all: &dyn Fn(&crate::Name) -> bool) -> bool {
    let sites = sites(CrossSite::PreferRemote);
    let home = Home::of(&sites, &"a1".into()).unwrap();
    let mut current: SyncStandbys = from.sync_standbys();
    let mut stored = from.clone();
    let mut has_survived = true;
    for _ in 0..9 {
        match home.next_step(&current, &stored, to, has_all) {
            Some(Step::Server(next)) => {
                assert!(
                    is_safe(&current.during_change_to(&next), &stored),
                    "{current} to {next} under {stored:?}"
                );
                current = next;
            }
            Some(Step::Store(next)) => {
                assert!(is_safe(&current, &next), "{next:?} under {current}");
                has_survived &= home.survives_loss(&next);
                stored = next;
            }
            None => break,
        }
    }
    assert_eq!((current, &stored), (to.sync_standbys(), to), "from {from:?}");
    has_survived
}

fn all_quorums() -> Vec<Quorum> {
    let subsets = (1..32_usize)
        .map(|set| (0..5).filter(|at| set >> at & 1 == 1).map(|at| STANDBYS[at]).collect::<Vec<_>>());
    subsets.flat_map(|set| (1..=set.len()).map(move |acks| quorum(&set.join(" "), acks))).collect()
}

#[test]
fn every_change_is_safe_and_ends() {
    let all = all_quorums();
    let kept = all.iter().flat_map(|from| all.iter().filter(|to| keeps_rule(from, to))).count();
    assert!(kept > all.len(), "{kept}");
}

#[test]
fn the_site_can_be_lost_while_the_local_standby_comes_and_goes() {
    for (with, without) in [("a2 b1 b2", "b1 b2"), ("a2 b1 b2 c1", "b1 b2"), ("a2 b1 b2 c1", "b1 b2 c1")] {
        assert!(keeps_rule(&quorum(without, 1), &quorum(with, 2)), "adding to {without}");
        assert!(keeps_rule(&quorum(with, 2), &quorum(without, 1)), "removing from {with}");
    }
    for remaining in ["b1", "b1 c1"] {
        assert!(keeps_rule(&quorum("a2 b1 b2", 2), &quorum(remaining, 1)), "a remote standby fails");
    }
    assert!(keeps_rule(&quorum("a2 b1", 2), &quorum("b1 b2", 2)));
    assert!(keeps_rule(&quorum("a2 b1 b2", 2), &quorum("a2 b1 c1", 2)));
}

#[test]
fn the_site_can_be_lost_while_a_new_remote_standby_replaces_a_failed_one_beside_a_stalled_one() {
    let has_all = |name: &crate::Name| ["a2", "c1"].contains(&name.as_str());
    assert!(keeps_rule_with(&quorum("a2 b1 b2", 2), &quorum("b1 c1", 1), &has_all));
}

#[test]
fn every_change_ends_although_a_standby_lags() {
    let all = all_quorums();
    for lagging in &STANDBYS[..5] {
        let has_all = |name: &crate::Name| name.as_str() != *lagging;
        for to in all.iter().filter(|to| to.is_backed(&has_all)) {
            all.iter().for_each(|from| _ = keeps_rule_with(from, to, &has_all));
        }
    }
}

/// As in I58, the record must already list as many remote standbys as commits will wait for.
#[test]
fn the_site_can_be_lost_during_every_change_to_remote_standbys() {
    let sites = sites(CrossSite::PreferRemote);
    let home = Home::of(&sites, &"a1".into()).unwrap();
    let all = all_quorums();
    let remote = |quorum: &Quorum| quorum.members.keys().filter(|name| home.is_remote(name)).count();
    let mut broken = Vec::new();
    for from in all.iter().filter(|quorum| home.survives_loss(quorum)) {
        for to in all.iter().filter(|to| remote(to) == to.members.len() && to.acks <= remote(from)) {
            if !keeps_rule(from, to) {
                broken.push(alloc::format!("{} to {}", from.sync_standbys(), to.sync_standbys()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_record_is_kept_until_the_new_standbys_have_caught_up() {
    let sites = sites(CrossSite::PreferRemote);
    let home = Home::of(&sites, &"a1".into()).unwrap();
    let stored = quorum("b1", 1);
    assert_eq!(home.next_step(&stored.sync_standbys(), &stored, &quorum("b1 b2", 1), &|_| false), None);
}

#[test]
fn weaknesses_name_what_prevents_a_failover() {
    let check = |site: &str, listed: &str, acks: usize, running: &str, voters: &str, strict: bool| {
        let sites = sites(CrossSite::PreferRemote);
        let strict = Some(strict).into();
        let config = Config { acks: acks.min(1), strict, ..Config::new("a1".into(), Span::secs(5)) };
        let quorum = quorum(listed, acks);
        let record = QuorumRecord { epoch: Epoch(1), leader: "a1".into(), leader_copy: DataDirId(1), quorum };
        let mut cluster = Cluster::new(&sites, &config, &record);
        cluster.running = names(running).collect();
        cluster.promotable = STANDBYS.map(Name::from).into();
        cluster.acknowledging = cluster.promotable.clone();
        cluster.voters = names(voters).map(|name| (name, true)).collect();
        cluster.weaknesses(site)
    };
    let list = |text| names(text).collect::<Vec<_>>();
    for site in ["a", "b", "w"] {
        assert_eq!(check(site, "a2 b1 b2", 2, "a2 b1 b2", "a1 b1 w1", true), []);
    }
    assert_eq!(
        check("a", "b1", 1, "b1", "a1 a2 b1", false),
        [Weakness::StoreQuorum { remaining: 1, needed: 2 }]
    );
    assert_eq!(
        check("b", "b1", 1, "a2 b1", "a1 x1 b1", false),
        [Weakness::StoreQuorum { remaining: 1, needed: 2 }]
    );
    assert_eq!(check("a", "a2 b1", 1, "a2 b1", "", false), [Weakness::LocalCommits { standbys: list("a2") }]);
    assert_eq!(check("a", "b1 b2", 1, "b1", "", false), [Weakness::MissingSeals { standbys: list("b2") }]);
    assert_eq!(check("a", "a2 b1", 0, "a2 b1", "", false), [Weakness::Asynchronous]);
    assert_eq!(check("a", "", 0, "", "", false), [Weakness::NoSuccessor]);
    let blocks = vec![Weakness::CommitsBlock { remaining: 0, needed: 1 }];
    assert_eq!(
        [check("a", "b1", 1, "b1", "", true), check("b", "b1", 1, "b1", "", true)],
        [blocks.clone(), blocks]
    );
}
