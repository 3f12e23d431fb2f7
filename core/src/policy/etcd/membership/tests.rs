use super::super::view::sketch;
use super::*;
use alloc::format;
use alloc::vec::Vec;
use proptest::prelude::*;

const LATER: Time = Time(ABANDONED_AFTER.0);

fn node<'a>(name: &'a str, peer_url: &'a str) -> Local<'a> {
    Local { name, peer_url, ..Local::default() }
}

fn start(local: Local<'_>, letters: &str) -> Start {
    Membership::default().start(Time(0), &local, Some(&sketch(letters)))
}

#[test]
fn bootstraps_only_on_request_and_never_beside_a_cluster() {
    let decide = |local, view| Membership::default().start(Time(0), &local, view);
    let first = Local { may_bootstrap: true, ..node("new", "new") };
    assert_eq!(decide(node("new", "new"), None), Start::Wait(Obstacle::Unreachable));
    assert_eq!(decide(first, None), Start::Bootstrap);
    assert_eq!(decide(Local { has_data: true, ..first }, None), Start::Existing);
    assert_eq!(start(first, "V"), Start::Change(Change::AddLearner));
}

#[test]
fn second_member_votes_only_once_a_third_joins() {
    assert_eq!(start(node("db2", "url2"), "Vu"), Start::Join(2));
    assert_eq!(Membership::default().tend(Time(0), 1, &sketch("VL")), None);
    assert_eq!(start(node("db3", "url3"), "VL"), Start::Change(Change::Promote(2)));
    assert_eq!(start(node("db3", "url3"), "VV"), Start::Change(Change::AddLearner));
    assert_eq!(Membership::default().tend(Time(0), 1, &sketch("VVL")), Some(Change::Promote(3)));
}

#[test]
fn replaces_its_own_entry_but_no_other() {
    assert_eq!(start(node("db3", "url3"), "VVv"), Start::Change(Change::Remove(3)));
    assert_eq!(start(node("db3", "url3"), "VVV"), Start::Refuse(Obstacle::DuplicateAddress("db3".into())));
    assert_eq!(start(node("new", "url3"), "VVv"), Start::Refuse(Obstacle::DuplicateAddress("db3".into())));
    assert_eq!(start(node("db3", "new"), "VVv"), Start::Refuse(Obstacle::DuplicateName("url3".into())));
    assert_eq!(start(node("new", "new"), "VVv"), Start::Wait(Obstacle::Unhealthy("db3".into())));
}

#[test]
fn only_a_quorum_of_the_same_cluster_keeps_a_member_from_starting() {
    let with = |cluster_id, was_voter| Local {
        has_data: true,
        identity: Some(Identity { cluster_id, member_id: 3, was_voter }),
        ..node("db3", "url3")
    };
    assert_eq!(start(with(7, true), "VVv"), Start::Existing);
    assert_eq!(start(with(7, true), "VV"), Start::Removed);
    assert_eq!(start(with(7, false), "VV"), Start::DiscardData);
    assert_eq!(start(with(8, true), "VV"), Start::Existing);
    assert_eq!(start(Local { has_left: true, ..with(7, false) }, "VV"), Start::Removed);
    let no_quorum = View { leader: None, ..sketch("VV") };
    assert_eq!(Membership::default().start(Time(0), &with(7, true), Some(&no_quorum)), Start::Existing);
}

#[test]
fn abandoned_learner_is_removed_by_the_leader_or_by_the_node_that_it_blocks() {
    let tend = |me, letters| {
        let mut membership = Membership::default();
        assert_eq!(membership.tend(Time(0), me, &sketch(letters)), None);
        membership.tend(LATER, me, &sketch(letters))
    };
    assert_eq!((tend(1, "VVl"), tend(1, "Vu")), (Some(Change::Remove(3)), Some(Change::Remove(2))));
    assert_eq!((tend(2, "VVl"), tend(1, "Vl")), (None, None));
    let mut membership = Membership::default();
    let view = sketch("Vl");
    let mut join = |now| membership.start(now, &node("new", "new"), Some(&view));
    assert_eq!(join(Time(0)), Start::Wait(Obstacle::OtherLearner("db2".into())));
    assert_eq!(join(LATER), Start::Change(Change::Remove(2)));
}

#[test]
fn learner_with_a_voters_name_is_removed() {
    let mut view = sketch("VVL");
    view.members[2].name = "db2".into();
    assert_eq!(Membership::default().tend(Time(0), 1, &view), Some(Change::Remove(3)));
    assert_eq!(Membership::default().tend(Time(0), 2, &view), None);
}

#[test]
fn leader_hands_over_before_it_leaves() {
    assert_eq!(leave(&sketch("VVV"), 1), Ok(Some(Change::MoveLeader(2))));
    assert_eq!(leave(&sketch("VL"), 1), Ok(Some(Change::Promote(2))));
    assert_eq!(leave(&sketch("V"), 1), Err(Obstacle::LastVoter));
    assert_eq!(leave(&sketch("VVv"), 2), Err(Obstacle::Unhealthy("db3".into())));
    assert_eq!(leave(&sketch("VV"), 3), Ok(None));
    assert_eq!(remove(&sketch("VVv"), 3), Ok(Some(Change::Remove(3))));
    assert_eq!(remove(&sketch("VL"), 2), Err(Obstacle::RunningLearner("db2".into())));
    assert_eq!(remove(&sketch("VVV"), 3), Err(Obstacle::Running("db3".into())));
}

#[test]
fn member_that_its_own_agent_has_replaced_joins_again() {
    let identity = Some(Identity { cluster_id: 7, member_id: 99, was_voter: true });
    let start = |name, url| {
        let local = Local { has_data: true, identity, ..node(name, url) };
        Membership::default().start(Time(0), &local, Some(&sketch("VVv")))
    };
    assert_eq!((start("db3", "url3"), start("db3", "elsewhere")), (Start::DiscardData, Start::Removed));
}

#[test]
fn voter_without_a_name_never_starts_without_its_log() {
    let mut view = sketch("VVv");
    view.members[2].name.clear();
    let decision = Membership::default().start(Time(0), &node("db3", "url3"), Some(&view));
    assert_eq!(decision, Start::Change(Change::Remove(3)));
}

#[test]
fn second_member_gives_up_its_vote_if_no_third_gets_one() {
    let after = |history: &[&str]| {
        let mut membership = Membership::default();
        let mut provisional = false;
        let mut step = None;
        for (view, round) in history.iter().map(|letters| sketch(letters)).zip(0..) {
            provisional = is_provisional(provisional, &view, 2);
            step = membership.step_down(Time(PROVISIONAL_FOR.0 * round), 2, provisional, &view);
        }
        step
    };
    assert_eq!(after(&["VL", "VVu", "VV"]), Some(Change::Remove(2)));
    assert_eq!((after(&["VL", "VV"]), after(&["VL", "VV", "VVL"])), (None, None));
    assert_eq!(after(&["VL", "VVV", "VV", "VV"]), None);
}

#[test]
fn third_member_pauses_after_a_failed_attempt() {
    let mut membership = Membership::default();
    let mut join = |now, letters| membership.start(Time(now), &node("db3", "url3"), Some(&sketch(letters)));
    for (now, pause) in [(0, JOIN_PAUSE.0), (JOIN_PAUSE.0, 2 * JOIN_PAUSE.0)] {
        assert_eq!((join(now, "VL"), join(now, "VVu")), (Start::Change(Change::Promote(2)), Start::Join(3)));
        assert_eq!(join(now + pause - 1, "VL"), Start::Wait(Obstacle::JoinFailed));
    }
}

#[test]
fn member_moves_unless_it_still_runs_at_its_old_address() {
    let identity = Some(Identity { cluster_id: 7, member_id: 3, was_voter: true });
    let moved = Local { has_data: true, identity, ..node("db3", "new") };
    assert_eq!(start(moved, "VVv"), Start::Existing);
    assert_eq!(start(moved, "VVV"), Start::Refuse(Obstacle::DuplicateName("url3".into())));
    assert_eq!(relocate(&sketch("VVV"), 3, "new"), Some(Relocation::Update));
    assert_eq!(relocate(&sketch("VL"), 2, "new"), Some(Relocation::Rejoin));
    assert_eq!(relocate(&sketch("VVV"), 3, "url3"), None);
}

fn has_quorum(view: &View) -> bool {
    view.voters().filter(|voter| voter.status.is_some()).count() * 2 > view.voters().count()
}

/// Every change that any agent or operator could request on this view.
fn possible_changes(view: &View) -> Vec<Change> {
    let mut changes = Vec::new();
    for id in 1..=view.members.len() as u64 + 1 {
        let mut membership = Membership::default();
        let name = format!("db{id}");
        let url = format!("url{id}");
        for now in [Time(0), LATER] {
            changes.extend(membership.tend(now, id, view));
            if let Start::Change(change) = membership.start(now, &node(&name, &url), Some(view)) {
                changes.push(change);
            }
        }
        changes.extend([leave(view, id), remove(view, id)].into_iter().flatten().flatten());
    }
    changes
}

fn cluster() -> impl Strategy<Value = View> {
    let voters = prop::collection::vec(prop::sample::select(&["V", "V", "v"][..]), 0..7);
    (voters, prop::sample::select(&["", "L", "l", "u"][..]))
        .prop_map(|(voters, learner)| sketch(&format!("V{}{learner}", voters.concat())))
        .prop_filter("a cluster without quorum has no leader", has_quorum)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// etcd's own reconfiguration check is left out, so that it cannot hide a wrong decision.
    #[test]
    fn concurrent_changes_keep_the_quorum_in_any_order(
        view in cluster(),
        order in prop::collection::vec(any::<prop::sample::Index>(), 1..12),
    ) {
let changes = possible_changes(&view);
let mut view = view;
        for index in &order {
if changes.is_empty() { break; }
            match *index.get(&changes) {
                Change::Remove(id) => view.members.retain(|member| member.id != id),
                Change::Promote(id) => view.members.iter_mut().for_each(|it| it.is_learner &= it.id != id),
                Change::MoveLeader(id) => prop_assert_ne!(id, 1),
                Change::AddLearner => {}
            }
            prop_assert!(has_quorum(&view), "{:?} from {:?}", view, changes);
        }
    }

    #[test]
    fn nothing_changes_without_a_leader(view in cluster()) {
        prop_assert_eq!(possible_changes(&View { leader: None, ..view }), []);
    }

    #[test]
    fn dead_member_can_always_be_removed(view in cluster()) {
        for member in view.members.iter().filter(|member| member.status.is_none()) {
            prop_assert_eq!(remove(&view, member.id), Ok(Some(Change::Remove(member.id))));
        }
    }
}
