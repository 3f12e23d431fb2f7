use super::*;
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{Member, QuorumRecord, Record};
use crate::types::{Revision, Span, Time};
use alloc::string::{String, ToString};
use alloc::vec;

/// A cluster that `a` leads in epoch 2. Each standby is `(name, tag)`, where the tag is a name, `nostream` or empty.
fn cluster(standbys: &[(&str, &str)]) -> Topology {
    let reports = standbys.iter().map(|(name, tag)| {
        let report = Report {
            replicate_from: (!matches!(*tag, "" | "nostream")).then(|| Name::from(*tag)),
            no_stream: *tag == "nostream",
            epoch: Some(Epoch(2)),
            receiving: true,
            ..Report::default()
        };
        (Name::from(*name), report)
    });
    Topology::new("a".into(), Epoch(2), reports.collect())
}

fn report<'a>(topology: &'a mut Topology, name: &str) -> &'a mut Report {
    topology.members.get_mut(&Name::from(name)).expect("a member")
}

fn member(name: &str) -> Upstream {
    Upstream::Member(name.into())
}

#[test]
fn tags_form_chains() {
    let topology = cluster(&[("a", "b"), ("b", "a"), ("c", "b"), ("d", "c"), ("e", "nostream"), ("f", "e")]);
    let names = ["a", "b", "c", "d", "e", "f", "x"].map(Name::from);
    assert_eq!(
        names.each_ref().map(|name| topology.upstream(name)),
        [
            Upstream::Leader,
            Upstream::Leader,
            member("b"),
            member("c"),
            Upstream::Archive,
            member("e"),
            Upstream::Leader
        ]
    );
    assert!(names.iter().all(|name| topology.problem(name).is_none()), "a cycle through the leader is none");
    assert_eq!(
        names.each_ref().map(|name| topology.depends_on_archive(name)),
        [false, false, false, false, true, true, false]
    );
}

#[test]
fn leader_replaces_a_member_that_does_not_follow() {
    let faults: [fn(&mut Report); 3] =
        [|it| it.receiving = false, |it| it.epoch = None, |it| it.epoch = Some(Epoch(1))];
    for fault in faults {
        let mut topology = cluster(&[("b", ""), ("c", "b")]);
        fault(report(&mut topology, "b"));
        assert_eq!(topology.upstream(&"c".into()), Upstream::Leader);
        assert_eq!(topology.configured(&"c".into()), member("b"));
        assert_eq!(topology.problem(&"c".into()), Some(Problem::NotFollowing("b".into())));
    }
    let topology = cluster(&[("c", "b")]);
    assert_eq!(topology.upstream(&"c".into()), Upstream::Leader);
    assert_eq!(topology.problem(&"c".into()), Some(Problem::Missing("b".into())));
}

#[test]
fn members_of_a_cycle_stream_from_the_leader() {
    let topology = cluster(&[("b", "c"), ("c", "d"), ("d", "b"), ("e", "d"), ("f", "f")]);
    assert_eq!(
        ["b", "c", "d", "e", "f"].map(|name| topology.upstream(&name.into())),
        [Upstream::Leader, Upstream::Leader, Upstream::Leader, member("d"), Upstream::Leader]
    );
    assert_eq!(topology.problem(&"f".into()), Some(Problem::Cycle(vec!["f".into()])));
    assert_eq!(
        topology.problem(&"c".into()).expect("a cycle").to_string(),
        "the replicatefrom tags form a cycle (c -> d -> b -> c); remove one of these tags and reload"
    );
}

/// The records of the members `b` to `e`, of which `nofailover` cannot be promoted, and a quorum of `listed`.
fn view(nofailover: &str, listed: &[&str], acks: usize) -> View {
    let mut view = View::default();
    for name in ["b", "c", "d", "e"] {
        let priority = u32::from(name != nofailover);
        let member = Member {
            name: name.into(),
            copy: DataDirId(0),
            priority,
            sync_priority: 1,
            fitness: Default::default(),
        };
        view.put(Record::Member(member), Revision(1));
    }
    let quorum =
        Quorum { members: listed.iter().map(|name| (Name::from(*name), DataDirId(0))).collect(), acks };
    let record = QuorumRecord { epoch: Epoch(2), leader: "a".into(), leader_copy: DataDirId(0), quorum };
    view.put(Record::Quorum(record), Revision(1));
    view
}

fn followers(topology: &Topology, connected: &[&str], view: &View, commits: Commits) -> String {
    let connected = connected.iter().map(|name| (Name::from(*name), Lsn(9))).collect();
    topology.followers(connected, view, commits).keys().map(Name::as_str).collect()
}

const ASYNCHRONOUS: Commits = Commits { standbys: 0, strict: false, remote_apply: false };
const SYNCHRONOUS: Commits = Commits { standbys: 1, ..ASYNCHRONOUS };

#[test]
fn synchronous_standby_leaves_the_leader_only_once_it_is_replaced() {
    let topology = cluster(&[("b", ""), ("c", "b"), ("d", "nostream")]);
    let routes = |view: &View| ["c", "d"].map(|me| topology.route(&me.into(), view, None));
    assert_eq!(routes(&view("", &["c", "d"], 1)), [Upstream::Leader, Upstream::Leader]);
    assert_eq!(routes(&view("", &["b"], 1)), [member("b"), Upstream::Archive]);
    assert_eq!(routes(&view("", &["c", "d"], 0)), [member("b"), Upstream::Archive]);
    assert_eq!(followers(&topology, &["b", "c", "d"], &view("", &[], 1), SYNCHRONOUS), "b");
    assert_eq!(followers(&topology, &["b", "c"], &view("b", &[], 1), SYNCHRONOUS), "b");
    let strict = Commits { strict: true, ..SYNCHRONOUS };
    assert_eq!(followers(&topology, &["b", "c"], &view("", &[], 1), strict), "b");
    assert_eq!(followers(&topology, &["b", "c"], &view("b", &[], 1), strict), "bc", "commits would block");
}

#[test]
fn synchronous_standby_is_kept_until_its_replacement_has_caught_up() {
    let topology = cluster(&[("b", ""), ("c", "b")]);
    let keeps = |replacement: Option<u64>, view: &View| {
        let connected = replacement.map(|end| ("b", end)).into_iter().chain([("c", 9)]);
        let connected = connected.map(|(name, end)| (Name::from(name), Lsn(end))).collect();
        topology.followers(connected, view, SYNCHRONOUS).contains_key(&Name::from("c"))
    };
    assert_eq!([None, Some(8), Some(9)].map(|end| keeps(end, &view("", &["c"], 1))), [true, true, false]);
    assert!(!keeps(Some(8), &view("", &["b", "c"], 1)));
    assert!(!keeps(None, &view("b", &["c"], 1)), "no replacement will come");
}

#[test]
fn standby_drains_an_upstream_that_has_lost_the_leader() {
    let mut topology = cluster(&[("b", ""), ("c", "b")]);
    let view = View::default();
    assert_eq!(topology.route(&"c".into(), &view, Some(&"b".into())), Upstream::Leader);
    report(&mut topology, "c").upstream = member("b");
    report(&mut topology, "b").receiving = false;
    report(&mut topology, "b").end = Lsn(5);
    assert_eq!(topology.route(&"c".into(), &view, None), member("b"));
    let endings: [fn(&mut Topology); 3] = [
        |it| report(it, "c").end = Lsn(5),
        |it| report(it, "c").receiving = false,
        |it| report(it, "b").epoch = Some(Epoch(3)),
    ];
    for end in endings {
        let mut topology = topology.clone();
        end(&mut topology);
        assert_eq!(topology.route(&"c".into(), &view, None), Upstream::Leader);
    }
}

#[test]
fn only_a_member_that_depends_on_the_archive_is_waited_for() {
    let mut topology = cluster(&[("b", ""), ("c", "b"), ("d", "nostream"), ("e", "d")]);
    let waits = |it: &Topology| {
        [("c", "b"), ("e", "d")].map(|(me, named)| it.is_ahead_of_archive(&me.into(), &named.into()))
    };
    assert_eq!(waits(&topology), [false, false]);
    report(&mut topology, "c").end = Lsn(1);
    report(&mut topology, "e").end = Lsn(1);
    assert_eq!(waits(&topology), [false, true]);
}

#[test]
fn cascaded_standbys_are_followers_only_in_asynchronous_mode() {
    let mut topology = cluster(&[("b", "c"), ("c", "d"), ("d", "")]);
    let view = view("d", &[], 0);
    report(&mut topology, "b").upstream = member("c");
    report(&mut topology, "c").upstream = member("d");
    assert_eq!(followers(&topology, &["d"], &view, ASYNCHRONOUS), "bcd");
    assert_eq!(followers(&topology, &["d"], &view, SYNCHRONOUS), "d");
    assert_eq!(followers(&topology, &[], &view, ASYNCHRONOUS), "", "the chain does not reach the leader");
    let faults: [fn(&mut Report); 3] =
        [|it| it.receiving = false, |it| it.epoch = Some(Epoch(1)), |it| it.data_dir = DataDirId(7)];
    for fault in faults {
        let mut topology = topology.clone();
        fault(report(&mut topology, "c"));
        assert_eq!(followers(&topology, &["d"], &view, ASYNCHRONOUS), "d");
    }
}

#[test]
fn delayed_standby_is_the_last_resort() {
    let mut topology = cluster(&[("b", ""), ("c", ""), ("d", "")]);
    let view = view("d", &[], 0);
    report(&mut topology, "c").delayed = true;
    for commits in [ASYNCHRONOUS, SYNCHRONOUS] {
        assert_eq!(followers(&topology, &["b", "c", "d"], &view, commits), "bd");
        assert_eq!(followers(&topology, &["c", "d"], &view, commits), "cd");
    }
    assert_eq!(followers(&topology, &["b", "c"], &view, Commits { standbys: 2, ..SYNCHRONOUS }), "bc");
    let applying = Commits { remote_apply: true, ..SYNCHRONOUS };
    assert_eq!(followers(&topology, &["c"], &view, applying), "");
    assert_eq!(followers(&topology, &["c"], &view, Commits { strict: true, ..applying }), "c");
}

#[test]
fn attempts_to_return_back_off() {
    let mut fallback = Fallback::default();
    let b = Name::from("b");
    let at = |second| Time(0) + Span::secs(second);
    assert_eq!(fallback.failed(&b, at(0)), Span::secs(10));
    assert_eq!([9, 10].map(|second| fallback.avoided(at(second))), [Some(&b), None]);
    let periods = [15, 40, 85, 170, 335, 660, 1_300].map(|second| fallback.failed(&b, at(second)));
    assert_eq!(periods, [20, 40, 80, 160, 320, 320, 10].map(Span::secs));
    assert_eq!(fallback.failed(&"c".into(), at(1_301)), Span::secs(10));
}

#[test]
fn a_cascaded_standby_streams_from_a_strict_leader_that_has_too_few() {
    let route = |strict, d_streams, epoch| {
        let mut view = View::default();
        for name in ["b", "c", "d"] {
            let member = Member {
                name: name.into(),
                copy: DataDirId(1),
                priority: 1,
                sync_priority: 1,
                fitness: Default::default(),
            };
            view.put(Record::Member(member), Revision(1));
        }
        let leader_copy = DataDirId(1);
        let quorum = Quorum::default();
        view.put(
            Record::Quorum(QuorumRecord { epoch: Epoch(epoch), leader: "a".into(), leader_copy, quorum }),
            Revision(1),
        );
        let mut topology = cluster(&[("b", ""), ("c", "b"), ("d", "")]);
        report(&mut topology, "d").receiving = d_streams;
        // On a busy cluster, a cascaded standby is always behind its upstream.
        report(&mut topology, "b").end = Lsn(9);
        report(&mut topology, "c").upstream = member("b");
        topology.with_commits(Commits { standbys: 2, strict, remote_apply: false }).route(
            &"c".into(),
            &view,
            None,
        )
    };
    assert_eq!(route(true, false, 2), Upstream::Leader);
    assert_eq!([route(true, true, 2), route(false, false, 2)], [member("b"), member("b")]);
    assert_eq!(route(true, false, 0), member("b"), "no commit waits in a standby cluster");
}
