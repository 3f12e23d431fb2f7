use super::super::view::sketch;
use super::*;
use proptest::prelude::*;

const SLOW: Timeouts = Timeouts { heartbeat: Span::millis(600), election: Span::secs(8) };
const MIB: u64 = 1 << 20;

/// One agent, which decides once per second.
struct Agent {
    maintenance: Maintenance,
    now: Time,
    view: View,
    me: MemberId,
    primary: Option<&'static str>,
    wanted: Timeouts,
    snapshot_age: Option<Span>,
}

impl Agent {
    fn new(letters: &str, me: MemberId) -> Agent {
        let maintenance = Maintenance::default();
        let view = sketch(letters);
        let wanted = Timeouts::DEFAULT;
        Agent { maintenance, now: Time(0), view, me, primary: None, wanted, snapshot_age: Some(Span::ZERO) }
    }

    /// Returns the first task within this time, and reports it as done.
    fn within(&mut self, seconds: u64) -> Option<Task> {
        let Agent { ref view, me, primary, wanted, snapshot_age, .. } = *self;
        let seen = Observation { view, me, primary, running: Timeouts::DEFAULT, wanted, snapshot_age };
        let task = (0..seconds).find_map(|_| {
            self.now = self.now + Span::secs(1);
            self.maintenance.next(self.now, &Settings::default(), &seen)
        })?;
        self.maintenance.done(self.now, task, true);
        Some(task)
    }

    fn resize(&mut self, ids: &[MemberId], db_size: u64) {
        let members = self.view.members.iter_mut().filter(|member| ids.contains(&member.id));
        for status in members.filter_map(|member| member.status.as_mut()) {
            status.db_size = db_size;
        }
    }
}

#[test]
fn compacts_to_the_revision_of_one_retention_ago() {
    let mut agent = Agent::new("VVV", 2);
    assert_eq!(agent.within(300), None);
    agent.view.revision = 900;
    assert_eq!(agent.within(1), Some(Task::Compact(100)));
    assert_eq!(agent.within(100), None);
    agent.view.revision = 50;
    assert_eq!(agent.within(301), Some(Task::Compact(50)), "restored from a snapshot");
}

#[test]
fn restarts_do_not_postpone_compaction() {
    let mut agent = Agent::new("VVV", 2);
    for _ in 0..3 {
        assert_eq!(agent.within(100), None);
        agent.view.revision += 100;
        let (revision, at) = agent.maintenance.checkpoint().unwrap();
        agent.maintenance = Maintenance::resume(revision, at);
    }
    assert_eq!(agent.within(1), Some(Task::Compact(100)));
}

#[test]
fn defragments_the_followers_and_then_hands_over() {
    let mut agent = Agent::new("VVV", 1);
    agent.primary = Some("db2");
    agent.resize(&[1, 2, 3], 100 * MIB);
    for id in [2, 3] {
        assert_eq!(agent.within(20), Some(Task::Defragment(id)));
        agent.resize(&[id], MIB);
    }
    assert_eq!(agent.within(1), Some(Task::MoveLeader(3)));
}

#[test]
fn recovers_from_no_space_without_the_lock() {
    let mut agent = Agent::new("VVVL", 1);
    agent.view.no_space = true;
    agent.resize(&[1, 2, 3, 4], 2_048 * MIB);
    let steps = [Task::Compact(100), Task::Reclaim(2), Task::Reclaim(3), Task::Reclaim(1)];
    assert_eq!(steps.map(|_| agent.within(1)), steps.map(Some));
    assert_eq!((agent.within(1), agent.within(9)), (Some(Task::ReportFull), None));
    assert_eq!(steps.map(|_| agent.within(1)), steps.map(Some));
    agent.resize(&[1, 2, 3], MIB);
    assert_eq!(agent.within(1), Some(Task::RemoveLearner(4)));
    agent.view.members.pop();
    assert_eq!(agent.within(1), Some(Task::Disarm));
}

#[test]
fn restarts_without_the_lock_only_to_raise_the_timeouts_of_an_unstable_cluster() {
    let mut agent = Agent { wanted: SLOW, ..Agent::new("VVV", 2) };
    assert_eq!(agent.within(20), Some(Task::Restart(SLOW)));
    agent.view.leader = None;
    assert_eq!((agent.within(20), agent.within(1)), (None, Some(Task::RestartUnstable(SLOW))));
    agent.wanted = Timeouts::DEFAULT;
    assert_eq!(agent.within(100), None);
}

#[test]
fn leader_lets_the_followers_restart_first() {
    let mut agent = Agent { wanted: SLOW, ..Agent::new("VVV", 1) };
    assert_eq!((agent.within(30), agent.within(1)), (None, Some(Task::MoveLeader(2))));
}

#[test]
fn handovers_become_rarer_while_leadership_returns_to_the_primary() {
    let mut agent = Agent { primary: Some("db1"), ..Agent::new("VVV", 1) };
    let seconds = [(); 4].map(|()| {
        assert_eq!(agent.within(200), Some(Task::MoveLeader(2)));
        agent.now.0 / 1_000_000
    });
    assert_eq!(seconds, [11, 41, 101, 221]);
}

#[test]
fn leadership_moves_from_the_primarys_site_to_the_smallest_one() {
    let first_task = |primary, letters| {
        let hosts = [("db1", "a"), ("db9", "a"), ("db2", "b"), ("db8", "b"), ("db3", "witness")];
        let mut agent = Agent { primary: Some(primary), ..Agent::new(letters, 1) };
        agent.maintenance.set_sites(Sites::new(
            Default::default(),
            hosts.map(|(name, site)| (name.into(), site.into())).into(),
        ));
        agent.within(20)
    };
    let in_home = ["VVV", "VVv", "V"].map(|letters| first_task("db9", letters));
    assert_eq!(in_home, [Some(Task::MoveLeader(3)), None, None]);
    assert_eq!([first_task("db8", "VVV"), first_task("db3", "VVV")], [Some(Task::MoveLeader(3)), None]);
}

#[test]
fn only_a_healthy_voter_saves_a_snapshot() {
    let first_task = |letters| Agent { snapshot_age: None, ..Agent::new(letters, 3) }.within(20);
    assert_eq!(["VVV", "VVv", "VVL"].map(first_task), [Some(Task::Snapshot), None, None]);
}

#[test]
fn failing_task_does_not_hold_up_the_others() {
    let mut agent = Agent { wanted: SLOW, snapshot_age: None, ..Agent::new("VVV", 2) };
    assert_eq!(agent.within(20), Some(Task::Restart(SLOW)));
    agent.maintenance.done(agent.now, Task::Restart(SLOW), false);
    assert_eq!(agent.within(1), Some(Task::Snapshot));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn working_cluster_keeps_its_leader_and_quorum(
        followers in prop::collection::vec(prop::sample::select(&["V", "V", "v"][..]), 0..6),
        me in 1..7u64,
        fragmented in prop::collection::vec(1..7u64, 0..4),
        is_slow: bool,
    ) {
        let mut agent = Agent::new(&alloc::format!("V{}", followers.concat()), me);
        agent.resize(&fragmented, 100 * MIB);
        agent.wanted = if is_slow { SLOW } else { Timeouts::DEFAULT };
        let stopped = match agent.within(100) {
            Some(Task::Defragment(id)) => id,
            Some(Task::Restart(_)) => me,
            Some(Task::MoveLeader(_)) | None => return Ok(()),
            Some(other) => return Err(TestCaseError::fail(alloc::format!("{other:?}"))),
        };
        let left = agent.view.voters().filter(|voter| voter.id != stopped && voter.status.is_some());
        prop_assert!(stopped != 1 && left.count() * 2 > agent.view.members.len());
    }
}
