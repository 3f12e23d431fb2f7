use super::*;
use alloc::string::ToString;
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
