use super::*;
use crate::types::{Lsn, Position, Revision};
use alloc::sync::Arc;

/// A data directory with timelines 1, 2, ... beginning at `starts`.
fn data(starts: &[u64]) -> Data {
    let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
    let forks = (1..).zip(starts).map(|(epoch, lsn)| (Epoch(epoch), at(epoch - 1, *lsn))).collect();
    Data { system: SystemId(7), position: at(starts.len() as u32, 900), forks: Arc::new(forks) }
}

fn state(server: &Server) -> PersistentState {
    adopted_state(&PersistentState::default(), &server.data, DataDirId(1))
}

fn waiting_for(needed: usize, names: &[&str]) -> Role {
    let members = names.iter().map(|name| Name::from(*name)).collect();
    Role::Primary { sync_standbys: Some(SyncStandbys { members, needed }), checkpointed: true }
}

/// The primary `a` on timeline 2, whose commits wait for `b`, with the prepared standbys `b` and `c`.
fn ready() -> (Cluster, Server) {
    let server =
        Server { name: "a".into(), data: data(&[0, 100]), role: waiting_for(1, &["b"]), managed: false };
    let peer = |name: &str| {
        let member = Member {
            name: name.into(),
            copy: DataDirId(2),
            priority: 1,
            sync_priority: 1,
            fitness: Default::default(),
        };
        let registration = Some(Registration { member, lineage: state(&server).lineage });
        (Name::from(name), Peer { registration, streaming: true, ..Peer::default() })
    };
    let leader = Some("a".into());
    let system = Some(SystemId(7));
    (Cluster { paused: true, leader, system, timeline: Epoch(2), peers: ["b", "c"].map(peer).into() }, server)
}

fn peer<'a>(cluster: &'a mut Cluster, name: &str) -> &'a mut Peer {
    cluster.peers.get_mut(&Name::from(name)).expect("a peer")
}

fn blockers_after(change: impl FnOnce(&mut Cluster, &mut Server)) -> Vec<Blocker> {
    let (mut cluster, mut server) = ready();
    change(&mut cluster, &mut server);
    records(&View::default(), &cluster, &server, &state(&server)).err().unwrap_or_default()
}

fn taken_over() -> View {
    let (cluster, server) = ready();
    let mut view = View::default();
    let records = records(&view, &cluster, &server, &state(&server)).expect("no blockers");
    for record in records {
        view.put(record, Revision(1));
    }
    view
}

#[test]
fn records_describe_a_paused_leader_on_the_current_timeline() {
    let view = taken_over();
    let (_, server) = ready();
    let lease = view.lease.as_ref().expect("a lease");
    assert_eq!((lease.epoch, lease.ttl, &lease.released), (Epoch(2), FOREVER, &None));
    assert_eq!(state(&server).lineage.last(), Some(&(lease.epoch, lease.nonce)));
    assert_eq!(lineage::path(&view, Epoch(2)), Some(state(&server).lineage));
    assert_eq!(view.quorum_record.as_ref().map(|record| &record.quorum), Some(&Quorum::default()));
    assert!(view.members.keys().map(Name::as_str).eq(["b", "c"]));
}

#[test]
fn each_unsafe_condition_is_a_blocker() {
    type Change = fn(&mut Cluster, &mut Server);
    let a = Name::from("a");
    let b = Name::from("b");
    let c = Name::from("c");
    let cases: [(Change, Blocker); 13] = [
        (|cluster, _| cluster.paused = false, Blocker::NotPaused),
        (|_, server| server.managed = true, Blocker::ManagerRunning(a)),
        (|cluster, _| peer(cluster, "c").manager = Manager::Running, Blocker::ManagerRunning(c.clone())),
        (|cluster, _| peer(cluster, "c").manager = Manager::Unreachable, Blocker::Unreachable(c.clone())),
        (|cluster, _| peer(cluster, "c").streaming = false, Blocker::NotStreaming(c.clone())),
        (|cluster, _| peer(cluster, "c").registration = None, Blocker::NotRegistered(c.clone())),
        (|cluster, _| cluster.leader = Some("c".into()), Blocker::OtherLeader(c)),
        (|cluster, _| cluster.system = Some(SystemId(8)), Blocker::OtherSystem(SystemId(8))),
        (|cluster, _| cluster.timeline = Epoch(3), Blocker::LaterTimeline(Epoch(3))),
        (|cluster, _| peer(cluster, "b").excluded = true, Blocker::SyncStandbyLost(b)),
        (|_, server| server.role = waiting_for(1, &[]), Blocker::CommitsBlocked),
        (|_, server| server.role = Role::Standby { streaming: true }, Blocker::LeaderInRecovery),
        (
            |_, server| server.role = Role::Primary { sync_standbys: None, checkpointed: true },
            Blocker::SyncSettingLost,
        ),
    ];
    for (change, expected) in cases {
        assert_eq!(blockers_after(change), [expected]);
    }
    let promoted_again = blockers_after(|_, server| server.data = data(&[0, 100, 500]));
    assert_eq!(promoted_again, ["b", "c"].map(|name| Blocker::OtherHistory(name.into())));
}

#[test]
fn exclusion_waives_everything_but_a_running_patroni() {
    let excluded = |manager| {
        blockers_after(|cluster, _| *peer(cluster, "c") = Peer { manager, excluded: true, ..Peer::default() })
    };
    assert_eq!(excluded(Manager::Unreachable), []);
    assert_eq!(excluded(Manager::Running), [Blocker::ManagerRunning("c".into())]);
}

#[test]
fn commits_must_keep_enough_synchronous_standbys() {
    let with_b_tagged = |role| {
        blockers_after(|cluster, server| {
            peer(cluster, "b").registration.as_mut().expect("prepared").member.priority = 0;
            server.role = role;
        })
    };
    assert_eq!(with_b_tagged(waiting_for(1, &["b", "c"])), []);
    assert_eq!(with_b_tagged(waiting_for(2, &["b", "c"])), [Blocker::SyncStandbyLost("b".into())]);
}

#[test]
fn repetition_writes_nothing_and_admits_no_second_primary() {
    let view = taken_over();
    let (cluster, primary) = ready();
    let again = |server: &Server| records(&view, &cluster, server, &state(server));
    let standby = Server { name: "b".into(), role: Role::Standby { streaming: true }, ..primary.clone() };
    assert_eq!([again(&primary), again(&standby)], [Ok(Vec::new()), Ok(Vec::new())]);
    let second_primary = Server { name: "b".into(), ..primary };
    let diverged = Server { data: data(&[0, 90]), ..standby };
    for server in [second_primary, diverged] {
        assert_eq!(again(&server), Err(Vec::from([Blocker::ClusterExists])));
    }
}
