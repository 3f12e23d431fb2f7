//! Runs the same scenarios against real PostgreSQL and against the simulator's model of it. After each step,
//! both must agree on each instance's role, timeline and replication source, and on the order of their WAL
//! positions.

#[allow(dead_code)]
#[path = "../../postgres/tests/server/common.rs"]
mod common;

use crate::convert::data;
use common::{Node, as_postgres, runtime, soon};
use primacy_core::instance::{Instance, Op, Operation, PersistentState};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Config, Epoch, OpId, Span, Time};
use primacy_postgres::{DataDirState, Instant, Runner, TimelineHistory};
use primacy_sim::world::enumerate::Bounds;
use primacy_sim::world::event::{Event, Fault, HostId};
use primacy_sim::world::host::SimGuard;
use primacy_sim::world::layout::Layout;
use primacy_sim::world::{Setup, StepOutput, World};
use std::cmp::Ordering;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

/// An action on one of the three instances, which the first field names.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Runs `initdb` and starts the instance as primary.
    Bootstrap(HostId),
    /// Clones the second instance and follows it.
    Join(HostId, HostId),
    /// Starts the instance as a standby.
    Start(HostId),
    /// Starts the instance as primary on its current timeline.
    StartInPlace(HostId),
    /// Makes the instance stream from the second one.
    Follow(HostId, HostId),
    /// Stops streaming and archive recovery.
    Close(HostId),
    /// Promotes the instance to this timeline.
    Promote(HostId, u32),
    /// Commits a row.
    Write(HostId),
    /// Makes the second instance the synchronous standby.
    Require(HostId, HostId),
    /// Commits a row and cancels the wait for the synchronous standby.
    Unconfirmed(HostId),
    /// Kills all processes of the instance.
    Crash(HostId),
    /// Shuts the instance down cleanly.
    Stop(HostId),
    /// Rewinds the instance to the history of the second one.
    Rewind(HostId, HostId),
}

/// One instance's state, current timeline and timeline history. LSNs are left out, because they differ
/// between the real and the simulated server.
type State = (String, Option<Epoch>, Vec<Epoch>);

/// The state of every instance, and the order of the WAL positions of every pair that is comparable.
type Snapshot = (Vec<State>, Vec<Option<Ordering>>);

fn snapshot(instances: &[Instance]) -> Snapshot {
    let states = instances.iter().map(|one| {
        let state = match one {
            Instance::Stopped { clean, signal, .. } => format!("stopped, clean {clean}, signal {signal}"),
            Instance::Standby { streaming, ready, .. } => {
                format!("standby, streams {streaming}, ready {ready}")
            }
            Instance::Primary { followers, checkpointed, .. } => {
                format!("primary of {:?}, checkpoint {checkpointed}", followers.keys().collect::<Vec<_>>())
            }
            Instance::Unknown | Instance::Absent | Instance::Incomplete | Instance::Foreign(_) => {
                format!("{one:?}")
            }
        };
        let data = one.data();
        let history = data.map(|data| data.forks.keys().copied().collect());
        (state, data.map(|data| data.position.epoch), history.unwrap_or_default())
    });
    let pairs = instances.iter().flat_map(|one| instances.iter().map(move |other| compare_ends(one, other)));
    (states.collect(), pairs.collect())
}

/// Compares the end of `one`'s WAL with the point where `other` leaves that timeline, or else with `other`'s
/// end. A real primary also writes WAL in the background, so positions on its current timeline are not
/// compared.
fn compare_ends(one: &Instance, other: &Instance) -> Option<Ordering> {
    let writes = [one, other].iter().any(|either| matches!(either, Instance::Primary { .. }));
    let one = one.data()?;
    let other = other.data()?;
    let timeline = one.position.epoch;
    let left = other.forks.values().find(|fork| fork.epoch == timeline);
    let end = if other.position.epoch == timeline { Some(&other.position).filter(|_| !writes) } else { left };
    end.map(|end| one.position.lsn.cmp(&end.lsn))
}

/// The simulated instances.
struct Simulated {
    world: World,
}

impl Simulated {
    fn new() -> Simulated {
        let config = |name: &str| Arc::new(Config::new(name.into(), Span::secs(5)));
        let configs = ["a", "b", "c"].map(config).to_vec();
        let setup =
            Setup { configs, layout: Layout::FLAT, instant: true, outside: false, bounds: Bounds::default() };
        Simulated { world: World::new(Arc::new(setup)) }
    }

    fn apply(&mut self, event: &Event) {
        assert!(self.world.apply(event, &mut StepOutput::default()), "{event}");
    }

    fn perform(&mut self, host: HostId, op: Op, epoch: Epoch) {
        let far = Time(u64::MAX / 2);
        let id = OpId(1);
        let saved = PersistentState { highest: epoch, ..PersistentState::default() };
        let one = self.world.host(host);
        if op.enables_writes() {
            one.guard = SimGuard::armed(epoch, far);
        }
        one.order = Some((id, Operation { op, epoch, start_by: far, until: far, saved, left: None }));
        self.apply(&Event::Perform(host, id));
    }

    fn take(&mut self, step: Step) {
        let name = |host: HostId| self.world.setup.configs[usize::from(host)].me.clone();
        let writes = |host| self.instance(host).data().map_or(Epoch(1), |data| data.position.epoch);
        match step {
            Step::Bootstrap(host) => {
                self.perform(host, Op::Initdb, Epoch(1));
                self.perform(host, Op::StartInPlace, Epoch(1));
            }
            Step::Join(host, from) => {
                let from = (name(from), writes(from));
                self.perform(host, Op::Clone(from.0.clone()), from.1);
                self.perform(host, Op::StartStandby, from.1);
                self.perform(host, Op::Follow(from.0), from.1);
            }
            Step::Start(host) => self.perform(host, Op::StartStandby, Epoch(1)),
            Step::StartInPlace(host) => self.perform(host, Op::StartInPlace, Epoch(1)),
            Step::Follow(host, from) => self.perform(host, Op::Follow(name(from)), writes(from)),
            Step::Close(host) => self.perform(host, Op::CloseSources, Epoch(1)),
            Step::Promote(host, timeline) => self.perform(host, Op::Promote, Epoch(timeline)),
            Step::Write(host) => self.apply(&Event::Commit(host)),
            Step::Require(host, by) => {
                let acks = SyncStandbys { members: [name(by)].into(), needed: 1 };
                self.perform(host, Op::Require(acks), writes(host));
            }
            Step::Unconfirmed(host) => {
                let before = self.world.record.acknowledged.clone();
                self.apply(&Event::Commit(host));
                assert_eq!(self.world.record.acknowledged, before);
            }
            Step::Crash(host) => self.apply(&Event::Fault(Fault::PostgresDies(host))),
            Step::Stop(host) => self.perform(host, Op::Stop, Epoch(1)),
            Step::Rewind(host, from) => self.perform(host, Op::Rewind(name(from)), writes(from)),
        }
    }

    fn instance(&self, host: HostId) -> Instance {
        self.world.observe(host).instance
    }

    fn snapshot(&self) -> Snapshot {
        snapshot(&[0, 1, 2].map(|host| self.instance(host)))
    }
}

/// The real instances.
struct Real {
    nodes: [Node; 3],
}

impl Real {
    async fn take(&self, step: Step) {
        let node = |host: HostId| &self.nodes[usize::from(host)];
        let follow = async |host, from: &Node| {
            node(host).postgres.follow(&from.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
        };
        match step {
            Step::Bootstrap(host) => {
                let one = node(host);
                one.postgres.initdb(&serde_json::json!({}), soon()).await.unwrap();
                one.postgres.start_primary(&one.runner, soon()).await.unwrap();
                one.postgres.prepare_roles(soon()).await.unwrap();
                if one.postgres.current_settings().synchronous {
                    one.postgres
                        .set_sync_standbys(&primacy_postgres::SyncStandbys::default(), soon())
                        .await
                        .unwrap();
                }
                one.run_sql("CREATE TABLE t (n int)").await;
            }
            Step::Join(host, from) => {
                let one = node(host);
                let source = node(from).upstream();
                one.postgres.clone_from(&source, &serde_json::json!({}), soon()).await.unwrap();
                one.postgres.start_standby(&one.runner, soon()).await.unwrap();
                follow(host, node(from)).await;
            }
            Step::Start(host) => node(host).postgres.start_standby(&node(host).runner, soon()).await.unwrap(),
            Step::StartInPlace(host) => {
                node(host).postgres.start_primary(&node(host).runner, soon()).await.unwrap();
            }
            Step::Follow(host, from) => follow(host, node(from)).await,
            Step::Close(host) => node(host).postgres.stop_wal_sources(soon()).await.unwrap(),
            Step::Promote(host, timeline) => node(host).postgres.promote(timeline, soon()).await.unwrap(),
            Step::Write(host) => node(host).run_sql("INSERT INTO t VALUES (1)").await,
            Step::Require(host, by) => {
                let members = [node(by).postgres.current_settings().name.clone()].into();
                let acks = primacy_postgres::SyncStandbys { members, needed: 1 };
                node(host).postgres.set_sync_standbys(&acks, soon()).await.unwrap();
            }
            Step::Unconfirmed(host) => unconfirmed(node(host)).await,
            Step::Crash(host) => node(host).runner.kill_all().await.unwrap(),
            Step::Stop(host) => node(host).postgres.stop(&node(host).runner, soon()).await.unwrap(),
            Step::Rewind(host, from) => {
                let timeline = node(from).position().await.timeline;
                let one = node(host);
                let source = node(from).upstream();
                one.postgres.rewind(&source, timeline, || Ok(()), soon()).await.unwrap();
            }
        }
    }

    async fn snapshot(&self) -> Snapshot {
        let mut instances = Vec::new();
        for node in &self.nodes {
            instances.push(observe(node).await);
        }
        snapshot(&instances)
    }
}

/// Commits a row that needs a synchronous standby's acknowledgement, and cancels it. The backend keeps waiting.
async fn unconfirmed(node: &Node) {
    let waits = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let earlier = node.query(waits).lines().count();
    let mut client = node.psql("INSERT INTO t VALUES (1)");
    let client = client.stderr(Stdio::piped()).spawn().unwrap();
    let until = soon();
    while node.query(waits).lines().count() <= earlier {
        assert!(Instant::now() < until, "the commit does not wait for a standby");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.query(&format!("SELECT pg_cancel_backend(pid) FROM ({waits}) AS waits"));
    let done = client.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&done.stderr);
    assert!(!done.status.success() && stderr.contains("connection to server was lost"), "{stderr}");
}

async fn observe(node: &Node) -> Instance {
    if !node.runner.is_running() {
        return match node.postgres.inspect(soon()).await.unwrap() {
            DataDirState::Present(found) => Instance::Stopped {
                data: data(found.system_id, found.position, &found.forks),
                clean: found.clean,
                signal: found.signal,
            },
            DataDirState::Absent => Instance::Absent,
            other => panic!("{other:?}"),
        };
    }
    let probe = node.postgres.probe(soon()).await.unwrap();
    let data = data(probe.system_id, probe.position, &probe.forks);
    if probe.in_recovery {
        return Instance::Standby {
            data,
            source: None,
            streaming: probe.streaming,
            ready: true,
            starved: false,
        };
    }
    let followers =
        probe.followers.into_iter().map(|(name, lsn)| (name.as_str().into(), primacy_core::Lsn(lsn)));
    let checkpointed = probe.checkpoint == probe.position.timeline;
    Instance::Primary {
        data,
        followers: followers.collect(),
        left_out: Vec::new(),
        checkpointed,
        acks: Default::default(),
    }
}

/// Runs a scenario on both sides. After each step, the real instances must reach the simulated state and stay
/// in it.
async fn run_on_both(steps: &[Step]) {
    let mut simulated = Simulated::new();
    let waits = steps.iter().any(|step| matches!(step, Step::Require(..)));
    let node = |name| Node::new(name).reconfigured(|settings| settings.synchronous = waits);
    let real = Real { nodes: ["a", "b", "c"].map(node) };
    for step in steps {
        simulated.take(*step);
        real.take(*step).await;
        let expected = simulated.snapshot();
        let until = Instant::now() + Duration::from_secs(20);
        let mut matches = 0;
        while matches < 3 {
            let found = real.snapshot().await;
            matches = if found == expected { matches + 1 } else { 0 };
            assert!(
                matches > 0 || Instant::now() < until,
                "after {step:?}:\nreal {found:?}\nsimulated {expected:?}"
            );
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
    }
}

use Step::{
    Bootstrap, Close, Crash, Follow, Join, Promote, Require, Rewind, Start, StartInPlace, Stop, Unconfirmed,
    Write,
};

#[test]
fn crash_and_failover() {
    if as_postgres("parity::crash_and_failover") {
        let before = [Bootstrap(0), Join(1, 0), Join(2, 0), Write(0), Crash(0), Close(1), Promote(1, 3)];
        let after = [Follow(2, 1), Write(1), Start(0), Follow(0, 1), Write(1)];
        runtime().block_on(run_on_both(&[&before[..], &after].concat()));
    }
}

#[test]
fn diverged_primary_follows_only_after_a_rewind() {
    if as_postgres("parity::diverged_primary_follows_only_after_a_rewind") {
        let before = [Bootstrap(0), Join(1, 0), Close(1), Write(0), Crash(0), Promote(1, 2), Write(1)];
        let after = [Start(0), Follow(0, 1), Crash(0), Rewind(0, 1), Start(0), Follow(0, 1), Write(1)];
        runtime().block_on(run_on_both(&[&before[..], &after].concat()));
    }
}

#[test]
fn diverged_standby_follows_only_after_a_rewind() {
    if as_postgres("parity::diverged_standby_follows_only_after_a_rewind") {
        let before = [Bootstrap(0), Join(1, 0), Join(2, 0), Close(1), Write(0), Crash(0), Promote(1, 2)];
        let after = [Follow(2, 1), Crash(2), Rewind(2, 1), Start(2), Follow(2, 1)];
        runtime().block_on(run_on_both(&[&before[..], &after].concat()));
    }
}

#[test]
fn clean_switchover() {
    if as_postgres("parity::clean_switchover") {
        let before =
            [Bootstrap(0), Join(1, 0), Write(0), Stop(0), Close(1), Promote(1, 2), Start(0), Follow(0, 1)];
        let after = [Write(1), Stop(1), Start(1), Close(0), Promote(0, 5), Follow(1, 0), Stop(1), Write(0)];
        runtime().block_on(run_on_both(&[&before[..], &after].concat()));
    }
}

#[test]
fn restart_in_place() {
    if as_postgres("parity::restart_in_place") {
        let steps = [
            Bootstrap(0),
            Join(1, 0),
            Write(0),
            Crash(0),
            StartInPlace(0),
            Write(0),
            Crash(1),
            Start(1),
            Follow(1, 0),
        ];
        runtime().block_on(run_on_both(&steps));
    }
}

/// A commit whose wait is cancelled is still committed: the row survives a crash although the standby lacks
/// it.
#[test]
fn commit_with_cancelled_wait() {
    if as_postgres("parity::commit_with_cancelled_wait") {
        let before = [Bootstrap(0), Join(1, 0), Require(0, 1), Write(0), Crash(1), Unconfirmed(0)];
        runtime().block_on(run_on_both(&[&before[..], &[Start(1), Crash(0), Start(0)]].concat()));
    }
}
