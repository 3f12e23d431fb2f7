//! The same stories told to real PostgreSQL and to that of the simulated world: who runs how, on which timeline, who streams
//! from whom, and who has more must be the same after each step.

#[allow(dead_code)]
#[path = "../../postgres/tests/server/common.rs"]
mod common;

use super::look::data;
use common::{Node, as_postgres, runtime, soon};
use primacy_core::instance::{Instance, Op, Operation, PersistentState};
use primacy_core::quorum::SyncStandbys;
use primacy_core::{Config, Epoch, OpId, Span, Time};
use primacy_postgres::{Forks, Found, Instant, Runner};
use primacy_sim::world::enumerate::Bounds;
use primacy_sim::world::event::{Event, Fault, HostId};
use primacy_sim::world::host::Warden;
use primacy_sim::world::{Setup, Trail, World};
use std::cmp::Ordering;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

/// Something that is done to one of three instances.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// It begins a cluster.
    Begin(HostId),
    /// It is copied from another one, and follows that.
    Join(HostId, HostId),
    /// It starts in recovery.
    Start(HostId),
    /// It starts as a primary, as it is.
    StartInPlace(HostId),
    /// It is told to take WAL from another one.
    Follow(HostId, HostId),
    /// Its sources of WAL are closed.
    Close(HostId),
    /// It is promoted to this timeline.
    Promote(HostId, u32),
    /// A row is committed there.
    Write(HostId),
    /// Commits there wait for this member from now on.
    Require(HostId, HostId),
    /// A row is committed there that nobody has confirmed, and its client waits no longer.
    Unconfirmed(HostId),
    /// All its processes are killed.
    Crash(HostId),
    /// It is stopped in order.
    Stop(HostId),
    /// It is brought back to where it left the history of another one.
    Rewind(HostId, HostId),
}

/// How it stands, with no number in it that only one of the two could have.
type Stand = (String, Option<Epoch>, Vec<Epoch>);

/// How all stand, and who has more than whom, as far as their histories can be compared.
type Facts = (Vec<Stand>, Vec<Option<Ordering>>);

fn facts(instances: &[Instance]) -> Facts {
    let stands = instances.iter().map(|one| {
        let how = match one {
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
        (how, data.map(|data| data.position.epoch), history.unwrap_or_default())
    });
    let pairs = instances.iter().flat_map(|one| instances.iter().map(move |other| beside(one, other)));
    (stands.collect(), pairs.collect())
}

/// Where a copy ends beside where another one's history has left its timeline, or ends. A real primary writes by itself,
/// too: what is on its own timeline can't be compared.
fn beside(one: &Instance, other: &Instance) -> Option<Ordering> {
    let writes = [one, other].iter().any(|either| matches!(either, Instance::Primary { .. }));
    let (one, other) = (one.data()?, other.data()?);
    let timeline = one.position.epoch;
    let left = other.forks.values().find(|fork| fork.epoch == timeline);
    let end = if other.position.epoch == timeline { Some(&other.position).filter(|_| !writes) } else { left };
    end.map(|end| one.position.lsn.cmp(&end.lsn))
}

/// That of the simulated world.
struct Fake {
    world: World,
}

impl Fake {
    fn new() -> Fake {
        let config = |name: &str| Arc::new(Config::new(name.into(), Span::secs(5)));
        let configs = ["a", "b", "c"].map(config).to_vec();
        let setup = Setup { configs, instant: true, outside: false, bounds: Bounds::default() };
        Fake { world: World::new(Arc::new(setup)) }
    }

    fn happens(&mut self, event: &Event) {
        assert!(self.world.apply(event, &mut Trail::default()), "{event}");
    }

    fn order(&mut self, host: HostId, op: Op, epoch: Epoch) {
        let (far, id) = (Time(u64::MAX / 2), OpId(1));
        let saved = PersistentState { highest: epoch, ..PersistentState::default() };
        let one = self.world.host(host);
        if op.enables_writes() {
            one.guard = Warden::Armed { epoch, until: far };
        }
        one.order = Some((id, Operation { op, epoch, start_by: far, until: far, saved, left: None }));
        self.happens(&Event::Perform(host, id));
    }

    fn take(&mut self, step: Step) {
        let name = |host: HostId| self.world.setup.configs[usize::from(host)].me.clone();
        let writes = |host| self.instance(host).data().map_or(Epoch(1), |data| data.position.epoch);
        match step {
            Step::Begin(host) => {
                self.order(host, Op::Initdb, Epoch(1));
                self.order(host, Op::StartInPlace, Epoch(1));
            }
            Step::Join(host, from) => {
                let from = (name(from), writes(from));
                self.order(host, Op::Clone(from.0.clone()), from.1);
                self.order(host, Op::StartStandby, from.1);
                self.order(host, Op::Follow(from.0), from.1);
            }
            Step::Start(host) => self.order(host, Op::StartStandby, Epoch(1)),
            Step::StartInPlace(host) => self.order(host, Op::StartInPlace, Epoch(1)),
            Step::Follow(host, from) => self.order(host, Op::Follow(name(from)), writes(from)),
            Step::Close(host) => self.order(host, Op::CloseSources, Epoch(1)),
            Step::Promote(host, timeline) => self.order(host, Op::Promote, Epoch(timeline)),
            Step::Write(host) => self.happens(&Event::Commit(host)),
            Step::Require(host, by) => {
                let acks = SyncStandbys { members: [name(by)].into(), needed: 1 };
                self.order(host, Op::Require(acks), writes(host));
            }
            Step::Unconfirmed(host) => {
                let before = self.world.record.acknowledged.clone();
                self.happens(&Event::Commit(host));
                assert_eq!(self.world.record.acknowledged, before);
            }
            Step::Crash(host) => self.happens(&Event::Fault(Fault::PostgresDies(host))),
            Step::Stop(host) => self.order(host, Op::Stop, Epoch(1)),
            Step::Rewind(host, from) => self.order(host, Op::Rewind(name(from)), writes(from)),
        }
    }

    fn instance(&self, host: HostId) -> Instance {
        self.world.found(host).instance
    }

    fn facts(&self) -> Facts {
        facts(&[0, 1, 2].map(|host| self.instance(host)))
    }
}

/// The real one.
struct Real {
    nodes: [Node; 3],
}

impl Real {
    async fn take(&self, step: Step) {
        let node = |host: HostId| &self.nodes[usize::from(host)];
        let follow = async |host, from: &Node| {
            node(host).postgres.follow(&from.upstream(), &Forks::new(), soon()).await.unwrap();
        };
        match step {
            Step::Begin(host) => {
                let one = node(host);
                one.postgres.initdb(&serde_json::json!({}), soon()).await.unwrap();
                one.postgres.start_in_place(&one.runner, soon()).await.unwrap();
                one.postgres.prepare_roles(soon()).await.unwrap();
                if one.postgres.settings().synchronous {
                    one.postgres.require(&primacy_postgres::Acks::default(), soon()).await.unwrap();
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
                node(host).postgres.start_in_place(&node(host).runner, soon()).await.unwrap();
            }
            Step::Follow(host, from) => follow(host, node(from)).await,
            Step::Close(host) => node(host).postgres.close_sources(soon()).await.unwrap(),
            Step::Promote(host, timeline) => node(host).postgres.promote(timeline, soon()).await.unwrap(),
            Step::Write(host) => node(host).run_sql("INSERT INTO t VALUES (1)").await,
            Step::Require(host, by) => {
                let members = [node(by).postgres.settings().name.clone()].into();
                let acks = primacy_postgres::Acks { members, needed: 1 };
                node(host).postgres.require(&acks, soon()).await.unwrap();
            }
            Step::Unconfirmed(host) => unconfirmed(node(host)).await,
            Step::Crash(host) => node(host).runner.kill_all().await.unwrap(),
            Step::Stop(host) => node(host).postgres.stop(&node(host).runner, soon()).await.unwrap(),
            Step::Rewind(host, from) => {
                let timeline = node(from).position().await.timeline;
                let (one, source) = (node(host), node(from).upstream());
                one.postgres.rewind(&source, timeline, || Ok(()), soon()).await.unwrap();
            }
        }
    }

    async fn facts(&self) -> Facts {
        let mut instances = Vec::new();
        for node in &self.nodes {
            instances.push(seen(node).await);
        }
        facts(&instances)
    }
}

/// Commits a row that a standby would have to confirm, and cancels the wait for that.
async fn unconfirmed(node: &Node) {
    let mut client = node.psql("INSERT INTO t VALUES (1)");
    let client = client.stderr(Stdio::piped()).spawn().unwrap();
    let (waits, until) = ("SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'", soon());
    while node.ask(waits).is_empty() {
        assert!(Instant::now() < until, "it doesn't wait");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.ask(&format!("SELECT pg_cancel_backend(pid) FROM ({waits}) AS waits"));
    let done = client.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && said.contains("canceling wait"), "{said}");
}

async fn seen(node: &Node) -> Instance {
    if !node.runner.lives() {
        return match node.postgres.inspect(soon()).await.unwrap() {
            Found::Present(found) => Instance::Stopped {
                data: data(found.system_id, found.position, &found.forks),
                clean: found.clean,
                signal: found.signal,
            },
            Found::Absent => Instance::Absent,
            other => panic!("{other:?}"),
        };
    }
    let standing = node.postgres.probe(soon()).await.unwrap();
    let data = data(standing.system_id, standing.position, &standing.forks);
    if standing.in_recovery {
        return Instance::Standby {
            data,
            source: None,
            streaming: standing.streaming,
            ready: true,
            starved: false,
        };
    }
    let followers =
        standing.followers.into_iter().map(|(name, lsn)| (name.as_str().into(), primacy_core::Lsn(lsn)));
    let checkpointed = standing.checkpoint == standing.position.timeline;
    Instance::Primary { data, followers: followers.collect(), checkpointed, acks: Default::default() }
}

/// Tells a story to both. The real one takes its time until it stands as the other does, and then has to stay so.
async fn told(story: &[Step]) {
    let mut fake = Fake::new();
    let waits = story.iter().any(|step| matches!(step, Step::Require(..)));
    let node = |name| Node::new(name).but(|settings| settings.synchronous = waits);
    let real = Real { nodes: ["a", "b", "c"].map(node) };
    for step in story {
        fake.take(*step);
        real.take(*step).await;
        let (expected, until) = (fake.facts(), Instant::now() + Duration::from_secs(20));
        let mut alike = 0;
        while alike < 3 {
            let found = real.facts().await;
            alike = if found == expected { alike + 1 } else { 0 };
            assert!(
                alike > 0 || Instant::now() < until,
                "after {step:?}:\nreal {found:?}\nfake {expected:?}"
            );
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
    }
}

use Step::{
    Begin, Close, Crash, Follow, Join, Promote, Require, Rewind, Start, StartInPlace, Stop, Unconfirmed,
    Write,
};

#[test]
fn a_crash_and_a_takeover() {
    if as_postgres("instance::parity::a_crash_and_a_takeover") {
        let before = [Begin(0), Join(1, 0), Join(2, 0), Write(0), Crash(0), Close(1), Promote(1, 3)];
        let after = [Follow(2, 1), Write(1), Start(0), Follow(0, 1), Write(1)];
        runtime().block_on(told(&[&before[..], &after].concat()));
    }
}

#[test]
fn a_primary_that_was_ahead_can_not_follow_before_it_is_rewound() {
    if as_postgres("instance::parity::a_primary_that_was_ahead_can_not_follow_before_it_is_rewound") {
        let before = [Begin(0), Join(1, 0), Close(1), Write(0), Crash(0), Promote(1, 2), Write(1)];
        let after = [Start(0), Follow(0, 1), Crash(0), Rewind(0, 1), Start(0), Follow(0, 1), Write(1)];
        runtime().block_on(told(&[&before[..], &after].concat()));
    }
}

#[test]
fn a_standby_that_was_ahead_can_not_follow_either() {
    if as_postgres("instance::parity::a_standby_that_was_ahead_can_not_follow_either") {
        let before = [Begin(0), Join(1, 0), Join(2, 0), Close(1), Write(0), Crash(0), Promote(1, 2)];
        let after = [Follow(2, 1), Crash(2), Rewind(2, 1), Start(2), Follow(2, 1)];
        runtime().block_on(told(&[&before[..], &after].concat()));
    }
}

#[test]
fn a_hand_over_in_order() {
    if as_postgres("instance::parity::a_hand_over_in_order") {
        let before =
            [Begin(0), Join(1, 0), Write(0), Stop(0), Close(1), Promote(1, 2), Start(0), Follow(0, 1)];
        let after = [Write(1), Stop(1), Start(1), Close(0), Promote(0, 5), Follow(1, 0), Stop(1), Write(0)];
        runtime().block_on(told(&[&before[..], &after].concat()));
    }
}

#[test]
fn a_restart_in_place() {
    if as_postgres("instance::parity::a_restart_in_place") {
        let story = [
            Begin(0),
            Join(1, 0),
            Write(0),
            Crash(0),
            StartInPlace(0),
            Write(0),
            Crash(1),
            Start(1),
            Follow(1, 0),
        ];
        runtime().block_on(told(&story));
    }
}

/// Whoever cancels the wait has committed all the same: the row is there after a crash, and the other member lacks it.
#[test]
fn a_commit_whose_wait_is_cancelled() {
    if as_postgres("instance::parity::a_commit_whose_wait_is_cancelled") {
        let before = [Begin(0), Join(1, 0), Require(0, 1), Write(0), Crash(1), Unconfirmed(0)];
        runtime().block_on(told(&[&before[..], &[Start(1), Crash(0), Start(0)]].concat()));
    }
}
