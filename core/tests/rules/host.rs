//! The test harness: one `Node` with a fake store, PostgreSQL and guard.
//!
//! The harness queues the node's effects. A test completes, fails or drops each one explicitly, or calls
//! `settle` to let all of them succeed.

use primacy_core::Conditions;
use primacy_core::Timer;
use primacy_core::inquiry::{Answer, Inquiry, Question};
use primacy_core::instance::{
    Data, Failure, Instance, Observation, Op, Operation, OperationResult, PersistentState,
};
use primacy_core::output::Reply;
use primacy_core::policy::disk_space::Level;
use primacy_core::quorum::{Quorum, SyncStandbys};
use primacy_core::store::{
    EpochRecord, Heartbeat, Initialize, LeaseRecord, Member, QuorumRecord, Record, Request, Response, Txn,
    TxnResult, View, WalSeal, WatchEvent,
};
use primacy_core::*;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The time at which tests start. It is far from zero, so that saturating subtraction cannot hide an error.
pub(crate) const START: Time = Time(1_000_000_000);

/// The cluster's system identifier.
pub(crate) const SYSTEM: SystemId = SystemId(77);

pub(crate) const fn us(n: u64) -> Span {
    Span(n)
}

pub(crate) const fn ms(n: u64) -> Span {
    Span::millis(n)
}

pub(crate) const fn secs(n: u64) -> Span {
    Span::secs(n)
}

/// A WAL position from a timeline and a byte offset.
pub(crate) fn at(epoch: u32, lsn: u64) -> Position {
    Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
}

/// The initial data directory ID of a member, derived from its name.
pub(crate) fn data_dir_id(member: &str) -> DataDirId {
    DataDirId(u64::from(member.as_bytes()[0]))
}

/// The nonce of an epoch that began before the test.
pub(crate) fn nonce_of(epoch: u32) -> Nonce {
    Nonce(u64::from(epoch) * 10)
}

/// The persistent state of a member whose WAL spans these epochs. Member `a` was the leader of the last one.
pub(crate) fn persistent_state(member: &str, lineage: &[u32]) -> PersistentState {
    let lineage: Vec<_> = lineage.iter().map(|epoch| (Epoch(*epoch), nonce_of(*epoch))).collect();
    let highest = lineage.last().map_or(Epoch(0), |(epoch, _)| *epoch);
    let led = if member == "a" { highest } else { Epoch(0) };
    PersistentState { copy: data_dir_id(member), lineage, highest, led, ..PersistentState::default() }
}

/// A data directory at this position. Timeline `n + 1` branches off timeline `n` at byte `100 * n`.
pub(crate) fn data(position: Position) -> Data {
    let forks = (1..=position.epoch.0).map(|epoch| (Epoch(epoch), fork_of(epoch)));
    Data { system: SYSTEM, position, forks: Arc::new(forks.collect()) }
}

/// The position at which the timeline of `epoch` branched off its parent.
pub(crate) fn fork_of(epoch: u32) -> Position {
    at(epoch - 1, u64::from(epoch - 1) * 100)
}

/// A cleanly stopped PostgreSQL that was a standby.
pub(crate) fn stopped(position: Position) -> Instance {
    Instance::Stopped { data: data(position), clean: true, signal: true }
}

/// A standby that has no WAL source.
pub(crate) fn in_recovery(position: Position) -> Instance {
    Instance::Standby { data: data(position), source: None, streaming: false, ready: true, starved: false }
}

/// A writable PostgreSQL with these streaming standbys and their WAL positions.
pub(crate) fn writable(position: Position, followers: &[(&str, u64)]) -> Instance {
    let followers = followers.iter().map(|(name, lsn)| ((*name).into(), Lsn(*lsn))).collect();
    Instance::Primary {
        data: data(position),
        followers,
        left_out: Vec::new(),
        checkpointed: true,
        acks: SyncStandbys::default(),
    }
}

/// Live standbys with the ends of their WAL.
pub(crate) fn peers(ends: &[(&str, u64)]) -> BTreeMap<Name, successor::Candidacy> {
    ends.iter().map(|(name, end)| ((*name).into(), successor::Candidacy::new(Lsn(*end)))).collect()
}

/// A lease record with a `ttl` of 5 s.
pub(crate) fn lease_record(epoch: u32, holder: &str) -> LeaseRecord {
    let nonce = nonce_of(epoch);
    LeaseRecord {
        epoch: Epoch(epoch),
        holder: holder.into(),
        boot: Incarnation(1),
        machine: MachineId(0),
        nonce,
        ttl: secs(5),
        suspect_after: Span::ZERO,
        released: None,
    }
}

/// A heartbeat from the leader of `epoch`, whose WAL ends at `end`.
pub(crate) fn heartbeat(epoch: u32, end: u64) -> Record {
    Record::Heartbeat(Heartbeat::new(Epoch(epoch), Lsn(end), Nonce(0)))
}

/// The asynchronous election quorum record that `leader` wrote in `epoch`.
pub(crate) fn quorum_record(epoch: u32, leader: &str, electable: &[&str]) -> QuorumRecord {
    let members = electable.iter().map(|name| ((*name).into(), data_dir_id(name))).collect();
    QuorumRecord {
        epoch: Epoch(epoch),
        leader: leader.into(),
        leader_copy: data_dir_id(leader),
        quorum: Quorum { members, acks: 0 },
    }
}

/// The record that a member publishes about itself, with this failover priority.
pub(crate) fn member(name: &str, priority: u32) -> Member {
    Member {
        name: name.into(),
        copy: data_dir_id(name),
        priority,
        sync_priority: 1,
        fitness: Default::default(),
    }
}

/// A member's WAL seal: its statement that it receives no more WAL of `epoch`.
pub(crate) fn wal_seal(name: &str, epoch: u32, position: Position) -> WalSeal {
    WalSeal { member: name.into(), epoch: Epoch(epoch), held: true, position, copy: data_dir_id(name) }
}

/// The history record of `epoch`. `fork` is `None` until the epoch's timeline switch point is known.
pub(crate) fn epoch_record(epoch: u32, holder: &str, fork: Option<Position>) -> EpochRecord {
    EpochRecord {
        epoch: Epoch(epoch),
        holder: holder.into(),
        nonce: nonce_of(epoch),
        fork,
        checkpointed: fork.is_some(),
    }
}

/// A store in which `a` leads `epoch`, all timeline switch points are recorded, and `b` and `c` are
/// electable.
pub(crate) fn store_led_by_a(epoch: u32) -> View {
    let mut view = View::default();
    let (by, system) = ("a".into(), Some(SYSTEM));
    write(&mut view, [Record::Initialize(Initialize { by, boot: Incarnation(1), system, foreign: false })]);
    write(&mut view, ["a", "b", "c"].map(|name| Record::Member(member(name, 1))));
    // Another member has led the epoch before, so that WAL beyond its end is no sign of a loss on `a`.
    for number in 1..=epoch {
        let holder = if number + 1 == epoch { "d" } else { "a" };
        write(&mut view, [Record::Epoch(epoch_record(number, holder, Some(fork_of(number))))]);
    }
    write(&mut view, [Record::Quorum(quorum_record(epoch, "a", &["b", "c"]))]);
    write(&mut view, [Record::Lease(lease_record(epoch, "a"))]);
    write(&mut view, [heartbeat(epoch, u64::from(epoch) * 100)]);
    view
}

/// Writes records into a store, at its next revision.
pub(crate) fn write(store: &mut View, records: impl IntoIterator<Item = Record>) -> Revision {
    let revision = Revision(store.as_of.0 + 1);
    for record in records {
        store.put(record, revision);
    }
    revision
}

/// A store request that has not been answered yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingRequest {
    pub id: OpId,
    pub sent: Time,
    pub until: Time,
    pub request: Request,
}

impl PendingRequest {
    pub(crate) fn txn(&self) -> &Txn {
        let Request::Transact(txn) = &self.request else { panic!("expected a transaction, found a read") };
        txn
    }

    /// The records that the transaction writes, with heartbeat nonces zeroed so that they can be compared.
    pub(crate) fn put(&self) -> Vec<Record> {
        let mut put = self.txn().put.clone();
        put.iter_mut().for_each(|record| {
            if let Record::Heartbeat(heartbeat) = record {
                heartbeat.mark = Nonce(0);
            }
        });
        put
    }

    /// The lease record that the transaction writes.
    pub(crate) fn lease_record(&self) -> &LeaseRecord {
        let lease_record = self.txn().put.iter().find_map(|record| match record {
            Record::Lease(lease_record) => Some(lease_record),
            _ => None,
        });
        lease_record.unwrap_or_else(|| panic!("no lease record in {self:?}"))
    }
}

/// A PostgreSQL operation that has not completed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingOperation {
    pub id: OpId,
    pub operation: Operation,
}

/// A node and its simulated environment.
#[derive(Clone)]
pub(crate) struct Host {
    pub node: Node,
    pub now: Time,
    /// The current contents of the store.
    pub store: View,
    /// The actual state of PostgreSQL.
    pub postgres: Instance,
    /// The end of the crash recovery that operations report.
    pub recovered_to: Option<Lsn>,
    /// The persistent state as stored on disk, which can lag behind the node's copy.
    pub durable: PersistentState,
    /// The unanswered store requests, in the order in which they were sent.
    pub requests: Vec<PendingRequest>,
    /// The PostgreSQL operation in flight.
    pub in_flight: Option<PendingOperation>,
    /// The kill deadlines that the guard has not acknowledged yet.
    pub pending_arms: Vec<(Epoch, Time)>,
    events: Vec<Event>,
    replies: Vec<(RequestId, Reply)>,
    pub exited: bool,
    /// Whether the test answers drains. Otherwise they end at once.
    pub has_pooler: bool,
    /// The answers of the other members to a query for a successor.
    pub peers: BTreeMap<Name, successor::Candidacy>,
    answers_inquiries: bool,
}

impl Host {
    /// A host whose node has received no input yet.
    pub(crate) fn new(config: Config, saved: PersistentState, store: View, postgres: Instance) -> Host {
        Host {
            recovered_to: None,
            peers: peers(&[("b", 200), ("c", 200)]),
            answers_inquiries: true,
            node: Node::new(Arc::new(config), Incarnation(7), saved.clone(), None),
            now: START,
            store,
            postgres,
            durable: saved,
            requests: Vec::new(),
            in_flight: None,
            pending_arms: Vec::new(),
            events: Vec::new(),
            replies: Vec::new(),
            exited: false,
            has_pooler: false,
        }
    }

    /// A host without data, in a cluster that has not been bootstrapped.
    pub(crate) fn empty(name: &str) -> Host {
        Host::new(config(name), PersistentState::default(), View::default(), Instance::Absent)
    }

    /// Member `a` just after its agent started: PostgreSQL is stopped, and the store still names `a` as the
    /// leader of epoch 1.
    pub(crate) fn last_leader(config: Config) -> Host {
        let mut host = Host::new(config, persistent_state("a", &[1]), store_led_by_a(1), stopped(at(1, 100)));
        host.input(Input::Guard(Guard::Idle));
        host
    }

    /// Member `a`, elected for epoch 2 by a claim sent 200 ms ago. Its guard has not acknowledged the kill
    /// deadline yet.
    pub(crate) fn elected() -> Host {
        let mut host = Host::last_leader(config("a"));
        host.settle_until("claiming");
        let claim = host.take_claim();
        host.advance(ms(200));
        host.respond(&claim);
        assert_eq!(host.role(), "promoting");
        host.take_events();
        host
    }

    /// Member `a` as the primary of epoch 2, promoted at position 1/100. It has just sent a heartbeat.
    pub(crate) fn primary() -> Host {
        Host::primary_with(config("a"))
    }

    /// Like [`Host::primary`], with the given configuration.
    pub(crate) fn primary_with(config: Config) -> Host {
        let mut host = Host::last_leader(config);
        host.settle();
        assert_eq!(host.role(), "primary");
        assert_eq!(host.node.lease().map(|lease| lease.epoch), Some(Epoch(2)));
        host.take_events();
        host
    }

    /// A primary with these streaming standbys and their WAL positions.
    pub(crate) fn primary_of(followers: &[(&str, u64)]) -> Host {
        let mut host = Host::primary();
        host.observe(writable(at(2, 200), followers));
        host.settle();
        host
    }

    /// Member `b` as a standby that streams from `a`, the primary of epoch 2.
    pub(crate) fn standby() -> Host {
        Host::standby_with(config("b"))
    }

    /// Like [`Host::standby`], with the given configuration.
    pub(crate) fn standby_with(config: Config) -> Host {
        let mut host =
            Host::new(config, persistent_state("b", &[1, 2]), store_led_by_a(2), stopped(at(2, 200)));
        host.start();
        assert_eq!(host.role(), "standby");
        host.take_events();
        host
    }

    /// A host whose node has probed PostgreSQL and read the store once. The resulting effects are still
    /// pending.
    pub(crate) fn started(config: Config, saved: PersistentState, store: View, postgres: Instance) -> Host {
        let mut host = Host::new(config, saved, store, postgres);
        host.input(Input::Guard(Guard::Idle));
        host.complete_startup();
        host
    }

    /// Completes the node's initial probe of PostgreSQL and read of the store.
    pub(crate) fn complete_startup(&mut self) {
        let (probe, read) = (self.take_operation(), self.take_read());
        assert_eq!(probe.operation.op, Op::Probe);
        self.complete(&probe);
        self.respond(&read);
    }

    /// Reports an idle guard and lets all resulting effects succeed.
    pub(crate) fn start(&mut self) {
        self.input(Input::Guard(Guard::Idle));
        self.settle();
    }

    /// Passes an input to the node, answers its inquiries if the host does that, and queues the resulting effects.
    pub(crate) fn input(&mut self, input: Input) -> Vec<Output> {
        let mut effects = self.effects(input);
        while let Some(answer) = self.automatic_answer() {
            effects.extend(self.effects(answer));
        }
        self.queue(effects)
    }

    /// The `peers` answer queries for a successor, and nobody answers a comparison of WAL.
    fn automatic_answer(&self) -> Option<Input> {
        if !self.answers_inquiries {
            return None;
        }
        self.node.inquiries().find_map(|inquiry| {
            let answer = match &inquiry.question {
                Question::Candidacy(member) => Answer::Candidacy(Some(*self.peers.get(member)?)),
                Question::WalEnd(_) => Answer::Unknown,
                _ => return None,
            };
            Some(Input::Answer(inquiry.id, answer))
        })
    }

    /// Fails the open inquiries.
    pub(crate) fn refuse_inquiries(&mut self) {
        let open: Vec<OpId> = self.node.inquiries().map(|inquiry| inquiry.id).collect();
        for id in open {
            self.step(Input::Answer(id, Answer::Unknown));
        }
    }

    /// Leaves all inquiries to the test.
    pub(crate) fn answering_by_hand(mut self) -> Host {
        self.answers_inquiries = false;
        self
    }

    /// Delivers the answer to a question as if the node had asked it at `asked`, so that a test can choose any delay. `purpose` is the
    /// serialized reason of the inquiry.
    pub(crate) fn answer_as_if_asked(
        &mut self,
        purpose: &str,
        question: Question,
        asked: Time,
        answer: Answer,
    ) {
        let inquiry = Inquiry { id: OpId(u32::MAX), question, asked, timeout: secs(3_600) };
        let mut state = serde_json::to_value(&self.node).expect("a node is serializable");
        let open = &mut state["inquiries"];
        if open.is_null() {
            *open = json!([]);
        }
        open.as_array_mut().expect("a list of inquiries").push(json!([purpose, inquiry]));
        self.node = serde_json::from_value(state).expect("a node");
        let effects = self.effects(Input::Answer(inquiry.id, answer));
        self.queue(effects);
    }

    /// Delivers the result of a probe of the leader of `epoch` that began at `asked`.
    pub(crate) fn deliver_probe(&mut self, epoch: Epoch, asked: Time, answered: bool) {
        let question = Question::Liveness("a".into(), epoch);
        self.answer_as_if_asked("EarlyFailover", question, asked, Answer::Liveness(answered));
    }

    /// Delivers a grant for a whole `ttl` that the leader of `epoch` requested at `asked`.
    pub(crate) fn deliver_grant_in(&mut self, epoch: Epoch, member: &str, asked: Time) {
        let ttl = self.node.config().ttl;
        let question = Question::Grant { member: member.into(), epoch, nonce: Nonce(0), ttl, end: Lsn(0) };
        self.answer_as_if_asked("Failsafe", question, asked, Answer::Granted);
    }

    /// Delivers a grant that the leader of epoch 2 requested at `asked`.
    pub(crate) fn deliver_grant(&mut self, member: &str, asked: Time) {
        self.deliver_grant_in(Epoch(2), member, asked);
    }

    /// The questions that would be open if the node were next woken at `time`.
    pub(crate) fn questions_at(&self, time: Time) -> Vec<Question> {
        let mut node = self.node.clone();
        let _ = node.step(time, Input::Wake);
        node.inquiries().map(|inquiry| inquiry.question.clone()).collect()
    }

    /// The members that would be asked if the node were next woken at `time`.
    pub(crate) fn asked_at(&self, time: Time) -> Vec<String> {
        self.questions_at(time).iter().filter_map(Question::peer).map(Name::to_string).collect()
    }

    /// Passes an input to the node, and returns its effects without queueing them.
    pub(crate) fn effects(&mut self, input: Input) -> Vec<Output> {
        let mut outputs = self.node.step(self.now, input);
        let drain = self.node.inquiries().find(|open| matches!(open.question, Question::Drain { .. }));
        if let Some(id) = drain.map(|drain| drain.id)
            && !self.has_pooler
        {
            outputs.extend(self.node.step(self.now, Input::Answer(id, Answer::Drained { open: [].into() })));
        }
        outputs
            .into_iter()
            .filter(|output| {
                !matches!(output, Output::Ask(_) | Output::Suspend { .. } | Output::SuspendEarly(_))
            })
            .collect()
    }

    /// Changes the configuration of the running node and queues the resulting effects.
    pub(crate) fn reconfigure(&mut self, config: Config) -> Vec<Output> {
        let effects = self.effects(Input::Configure(config.into()));
        self.queue(effects)
    }

    /// Passes an input to the node without answering its inquiries, queues its effects and returns its events.
    pub(crate) fn step(&mut self, input: Input) -> Vec<Event> {
        let known = self.events.len();
        let effects = self.effects(input);
        self.queue(effects);
        self.events[known..].to_vec()
    }

    /// Answers the oldest open inquiry.
    pub(crate) fn answer(&mut self, answer: Answer) -> Vec<Event> {
        let id = self.node.inquiries().next().expect("an open inquiry").id;
        self.step(Input::Answer(id, answer))
    }

    /// Changes the configuration of the running node.
    pub(crate) fn with_config(mut self, change: fn(&mut Config)) -> Host {
        let mut config = self.node.config().clone();
        change(&mut config);
        self.step(Input::Configure(config.into()));
        self
    }

    /// Changes what the node knows about the cluster, as if it had always known that.
    pub(crate) fn with_cluster(mut self, change: fn(&mut ClusterFacts)) -> Host {
        let mut facts = self.node.cluster().clone();
        change(&mut facts);
        self.node = self.node.with_cluster(facts);
        self
    }

    fn queue(&mut self, effects: Vec<Output>) -> Vec<Output> {
        for effect in effects.clone() {
            match effect {
                Output::Store { id, until, request } => {
                    self.requests.push(PendingRequest { id, sent: self.now, until, request });
                }
                Output::Postgres(id, operation) => self.in_flight = Some(PendingOperation { id, operation }),
                Output::Arm { epoch, until } => self.pending_arms.push((epoch, until)),
                Output::Reply(request, reply) => self.replies.push((request, reply)),
                Output::Event(event) => self.events.push(event),
                Output::Exit => self.exited = true,
                Output::Ask(_) | Output::Suspend { .. } | Output::SuspendEarly(_) => {}
            }
        }
        effects
    }

    pub(crate) fn advance(&mut self, span: Span) {
        self.now = self.now + span;
    }

    pub(crate) fn wake_at(&mut self, time: Time) -> Vec<Output> {
        assert!(time >= self.now, "time must not go backwards");
        self.now = time;
        self.input(Input::Wake)
    }

    /// Advances past the 100 ms retry delay that follows a failure, and wakes the node.
    pub(crate) fn pass_retry_delay(&mut self) {
        self.wake_at(self.now + ms(100));
    }

    /// Wakes the node at each of its deadlines, up to and including the next one for `timer`.
    pub(crate) fn wake_for(&mut self, timer: Timer) -> Vec<Output> {
        for _ in 0..1_000 {
            let (time, why) =
                self.node.deadline(self.now).unwrap_or_else(|| panic!("no {timer:?} timer is pending"));
            let effects = self.wake_at(time);
            if why == timer {
                return effects;
            }
        }
        panic!("no {timer:?} timer is pending")
    }

    /// The time at which [`Host::wake_for`] would end.
    pub(crate) fn next_wake_for(&self, timer: Timer) -> Time {
        let mut copy = self.clone();
        copy.wake_for(timer);
        copy.now
    }

    /// Removes and returns the pending heartbeat request.
    pub(crate) fn take_heartbeat(&mut self) -> PendingRequest {
        self.take("heartbeat", |txn| matches!(txn.put[0], Record::Heartbeat(_)))
    }

    /// Removes and returns the pending request that claims the lease.
    pub(crate) fn take_claim(&mut self) -> PendingRequest {
        self.take("claim", |txn| matches!(txn.put[0], Record::Lease(_)))
    }

    /// Removes and returns the pending write that is neither a heartbeat nor a claim.
    pub(crate) fn take_write(&mut self) -> PendingRequest {
        self.take("write", |txn| !matches!(txn.put[0], Record::Lease(_) | Record::Heartbeat(_)))
    }

    fn take(&mut self, kind: &str, expected: impl Fn(&Txn) -> bool) -> PendingRequest {
        let found = self
            .requests
            .iter()
            .position(|pending| matches!(&pending.request, Request::Transact(txn) if expected(txn)));
        self.requests.remove(found.unwrap_or_else(|| panic!("no {kind} in {:?}", self.requests)))
    }

    /// Removes and returns the pending read.
    pub(crate) fn take_read(&mut self) -> PendingRequest {
        let found = self.requests.iter().position(|pending| pending.request == Request::Read);
        self.requests.remove(found.unwrap_or_else(|| panic!("no read in {:?}", self.requests)))
    }

    /// Applies a transaction without responding. Returns its revision, or `None` if a comparison fails.
    pub(crate) fn apply(&mut self, pending: &PendingRequest) -> Option<Revision> {
        let txn = pending.txn();
        let holds = txn.compare.iter().all(|(key, revision)| self.store.revision(key) == *revision);
        holds.then(|| write(&mut self.store, txn.put.clone()))
    }

    /// Executes a request and delivers the store's response.
    pub(crate) fn respond(&mut self, pending: &PendingRequest) -> Vec<Output> {
        let response = match &pending.request {
            Request::Read => Response::Read(Some(self.store.clone())),
            Request::Transact(_) => Response::Transact(match self.apply(pending) {
                Some(revision) => TxnResult::Committed(revision),
                None => TxnResult::Refused(self.store.clone()),
            }),
        };
        self.input(Input::Response(pending.id, response))
    }

    /// Reports that a request timed out, so its outcome is unknown.
    pub(crate) fn time_out(&mut self, pending: &PendingRequest) -> Vec<Output> {
        let response = match pending.request {
            Request::Read => Response::Read(None),
            Request::Transact(_) => Response::Transact(TxnResult::Unknown),
        };
        self.input(Input::Response(pending.id, response))
    }

    /// Writes records as another member, without a watch event.
    pub(crate) fn write_unwatched(&mut self, records: impl IntoIterator<Item = Record>) -> Revision {
        write(&mut self.store, records)
    }

    /// Writes records as another member and delivers the watch event.
    pub(crate) fn write_watched(&mut self, records: impl IntoIterator<Item = Record>) -> Vec<Output> {
        let records: Vec<_> = records.into_iter().collect();
        let revision = self.write_unwatched(records.clone());
        self.input(Input::Watch(WatchEvent::Changed(revision, records)))
    }

    /// Sets the state of PostgreSQL and reports it to the node.
    pub(crate) fn observe(&mut self, instance: Instance) -> Vec<Output> {
        self.postgres = instance.clone();
        let found = Observation { instance, saved: Some(self.durable.clone()) };
        self.input(Input::Instance(found))
    }

    /// Reports the free space of this member. The others have enough.
    pub(crate) fn measure_space(&mut self, space: Level) {
        let others =
            ["a", "b", "c"].map(Name::from).into_iter().filter(|name| *name != self.node.config().me);
        let others = others.map(|name| (name, Level::Ample)).collect();
        self.input(Input::Conditions(Conditions { space, others, ..Conditions::default() }));
    }

    /// Lets the volume be full for so long that it counts at the next probe. A leader sends its heartbeats meanwhile.
    pub(crate) fn fill_disk(&mut self) {
        self.measure_space(Level::Exhausted);
        self.observe(self.postgres.clone());
        let is_leader = self.node.lease().is_some();
        for _ in 0..4 {
            self.advance(ms(751));
            if is_leader {
                self.input(Input::Wake);
                self.settle();
            }
        }
    }

    /// Removes and returns the operation in flight.
    pub(crate) fn take_operation(&mut self) -> PendingOperation {
        self.in_flight.take().expect("an operation in flight")
    }

    /// Shuts down a primary's agent, completes the checkpoint and returns the pending stop operation.
    pub(crate) fn shut_down(&mut self) -> PendingOperation {
        self.command(Command::Shutdown);
        let checkpoint = self.take_operation();
        self.complete(&checkpoint);
        self.take_operation()
    }

    /// The kind of the operation in flight, if there is one.
    pub(crate) fn op(&self) -> Option<&Op> {
        self.in_flight.as_ref().map(|in_flight| &in_flight.operation.op)
    }

    /// Performs an operation and reports success.
    pub(crate) fn complete(&mut self, in_flight: &PendingOperation) -> Vec<Output> {
        self.perform(in_flight);
        self.report_result(in_flight, None)
    }

    /// Performs an operation but reports a timeout.
    pub(crate) fn complete_but_time_out(&mut self, in_flight: &PendingOperation) -> Vec<Output> {
        self.perform(in_flight);
        self.report_result(in_flight, Some(Failure::TimedOut))
    }

    fn perform(&mut self, PendingOperation { operation, .. }: &PendingOperation) {
        self.postgres = state_after(&self.postgres, operation, &self.store);
        if operation.op.enables_writes() && self.node.config().acks > 0 {
            self.postgres = with_sync_standbys(self.postgres.clone(), SyncStandbys::block_commits());
        }
        // A completed clone or rewind clears the rewind-in-progress marker.
        self.durable = PersistentState { rewinding: false, ..operation.saved.clone() };
    }

    /// Reports that an operation failed without any effect.
    pub(crate) fn fail(&mut self, in_flight: &PendingOperation, why: Failure) -> Vec<Output> {
        self.report_result(in_flight, Some(why))
    }

    fn report_result(&mut self, in_flight: &PendingOperation, failure: Option<Failure>) -> Vec<Output> {
        let found = Observation { instance: self.postgres.clone(), saved: Some(self.durable.clone()) };
        self.input(Input::Performed(
            in_flight.id,
            OperationResult { failure, found, recovered_to: self.recovered_to },
        ))
    }

    /// Lets the guard acknowledge all pending kill deadlines.
    pub(crate) fn acknowledge_arms(&mut self) {
        for (epoch, until) in std::mem::take(&mut self.pending_arms) {
            self.input(Input::Guard(Guard::Armed { epoch, until }));
        }
    }

    /// Lets all pending effects, and those that follow from them, succeed without advancing time.
    pub(crate) fn settle(&mut self) {
        self.settle_until("no such role");
    }

    /// Like [`Host::settle`], but stops as soon as the node has this role.
    pub(crate) fn settle_until(&mut self, role: &str) {
        for _ in 0..100 {
            if self.role() == role {
                return;
            }
            self.acknowledge_arms();
            if !self.requests.is_empty() {
                let pending = self.requests.remove(0);
                self.respond(&pending);
            } else if let Some(in_flight) = self.in_flight.take() {
                self.complete(&in_flight);
            } else if self.pending_arms.is_empty() {
                return;
            }
        }
        panic!("the node is still busy in role {}: {:?}", self.role(), self.events);
    }

    /// Sends an operator command with request ID 1.
    pub(crate) fn command(&mut self, command: Command) -> Vec<Output> {
        self.input(Input::Command(RequestId(1), command))
    }

    /// Requests a switchover, optionally to a named member.
    pub(crate) fn switchover(&mut self, to: Option<&str>) -> Vec<Output> {
        self.command(Command::switchover(to.map(Name::from)))
    }

    /// Removes and returns the events emitted since the last call.
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Removes and returns the replies to commands since the last call.
    pub(crate) fn take_replies(&mut self) -> Vec<(RequestId, Reply)> {
        std::mem::take(&mut self.replies)
    }

    pub(crate) fn role(&self) -> &'static str {
        self.node.role().label()
    }

    /// The lease deadline. Panics if the node holds no lease.
    pub(crate) fn lease_deadline(&self) -> Time {
        self.node.lease_deadline().expect("a lease")
    }

    /// The kill deadline: the lease deadline minus the kill budget of 500 ms.
    pub(crate) fn kill_deadline(&self) -> Time {
        self.lease_deadline() - ms(500)
    }
}

/// The default configuration for tests: a `ttl` of 5 s and no health timeout.
pub(crate) fn config(name: &str) -> Config {
    Config { health_age: Span::ZERO, ..Config::new(name.into(), secs(5)) }
}

/// The state of PostgreSQL after an operation has succeeded.
fn state_after(before: &Instance, operation: &Operation, store: &View) -> Instance {
    let data = before.data().cloned();
    let known = || data.clone().expect("data");
    match &operation.op {
        Op::Probe => before.clone(),
        Op::Require(acks) => with_sync_standbys(before.clone(), acks.clone()),
        Op::Initdb => Instance::Stopped { data: crate::host::data(at(1, 50)), clean: true, signal: false },
        Op::Clone(_) | Op::Rewind(_) => {
            let epoch = store.lease.as_ref().expect("a lease record").epoch;
            let lsn = store.heartbeat.as_ref().expect("a heartbeat").end;
            stopped(Position { epoch, lsn })
        }
        Op::Quarantine => Instance::Absent,
        Op::StartStandby | Op::CloseSources => {
            Instance::Standby { data: known(), source: None, streaming: false, ready: true, starved: false }
        }
        Op::StartInPlace => primary(known()),
        Op::Follow(name) => {
            let source = Some((name.clone(), operation.epoch));
            Instance::Standby { data: known(), source, streaming: true, ready: true, starved: false }
        }
        Op::Promote => primary(promoted(known(), operation.epoch)),
        Op::FinishPromotion | Op::Checkpoint => checkpointed_primary(before.clone()),
        Op::Stop | Op::Kill if before.is_running() => {
            let (clean, signal) = (operation.op == Op::Stop, matches!(before, Instance::Standby { .. }));
            Instance::Stopped { data: known(), clean, signal }
        }
        Op::Stop | Op::Kill => before.clone(),
    }
}

/// A PostgreSQL that has just become writable and has no standbys yet.
fn primary(data: Data) -> Instance {
    Instance::Primary {
        data,
        followers: BTreeMap::new(),
        left_out: Vec::new(),
        checkpointed: false,
        acks: SyncStandbys::default(),
    }
}

fn with_sync_standbys(mut instance: Instance, expected: SyncStandbys) -> Instance {
    if let Instance::Primary { acks, .. } = &mut instance {
        *acks = expected;
    }
    instance
}

fn checkpointed_primary(mut instance: Instance) -> Instance {
    if let Instance::Primary { checkpointed, .. } = &mut instance {
        *checkpointed = true;
    }
    instance
}

fn promoted(mut data: Data, epoch: Epoch) -> Data {
    let fork = std::mem::replace(&mut data.position.epoch, epoch);
    Arc::make_mut(&mut data.forks).insert(epoch, Position { epoch: fork, lsn: data.position.lsn });
    data
}
