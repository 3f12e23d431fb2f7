//! The last phase of some runs, in which a restore of the whole cluster, a major upgrade, its cleanup or a rolling restart is
//! interrupted.
//!
//! I54: the procedure ends complete or aborted, and the cluster then has the copy's data or its own. No member runs `initdb`. After
//! the switch, the old data is never writable and never rewound, and every member keeps it in quarantine.
//!
//! I55: the switch of an upgrade loses no WAL of an elected primary, and lists as many synchronous standbys as commits needed before.
//! No member installs a directory that lacks files or checksums, or deletes one before it has the new data.
//! An abort without a fault keeps the primary. A cleanup deletes nothing
//! while any member's data is damaged, and is complete only if all members have deleted their directories.

use super::procedure::{Runner, Simulated, Write};
use super::state::Run;
use crate::invariants::{Violation, progress};
use crate::plan::{FaultKind, name};
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::{Event, HostId};
use crate::world::postgres::{Data, Timeline};
use primacy_core::instance::Op;
use primacy_core::policy::procedure::{Cleanup, Goal, Procedure, Report, Restart, Restore, Stage, Upgrade};
use primacy_core::policy::restore::highest_used;
use primacy_core::store::{Record, Txn};
use primacy_core::{Command, Epoch, Input, Lsn};
use std::collections::BTreeSet;

/// One second in microseconds.
const SECOND: u64 = 1_000_000;

/// The time for a procedure to end and the cluster to become healthy after the last fault, beside a multiple of `ttl`.
const END_US: u64 = 150 * SECOND;

impl Run {
    /// Decides whether the run has this phase, and repairs the faults of the earlier ones.
    pub(super) fn plan_procedure(&mut self) -> bool {
        let is_possible =
            !self.world.setup.outside && self.world.setup.remote_site().is_none() && self.routine.is_none();
        let Some(inquiries) = self.inquiries.as_mut().filter(|_| is_possible) else { return false };
        let mut rng = Rng::new(inquiries.rng.next_u64());
        // No fault returns a lost address.
        if !rng.permille(600) || inquiries.address_loss.as_ref().is_some_and(|loss| loss.noticed.is_some()) {
            return false;
        }
        self.repair(None);
        (0..self.hosts()).for_each(|host| self.send_message(host, Input::StorageFails(false)));
        let (runners, deadline) =
            (vec![Runner::default(); self.world.hosts.len()], self.world.now + 30 * SECOND);
        self.procedure = Some(Simulated {
            rng,
            stored: None,
            copy: None,
            linked: BTreeSet::new(),
            without_checksums: BTreeSet::new(),
            damaged: BTreeSet::new(),
            cleaned: BTreeSet::new(),
            undisturbed_leader: None,
            has_switched: false,
            runners,
            faults: Vec::new(),
            deadline,
        });
        self.quiet = false;
        true
    }

    /// Lets each agent take a step, and returns the time until the next ones in microseconds.
    pub(super) fn advance_procedure(&mut self) -> Option<u64> {
        let mut this = self.procedure.take()?;
        if this.stored.is_none() {
            self.begin_procedure(&mut this);
        }
        self.interrupt_procedure(&mut this);
        for host in 0..self.hosts() {
            self.apply_write(&mut this, host);
            let holds = this.watch(&self.world, host);
            if self.world.hosts[usize::from(host)].running().is_some_and(|node| node.is_held() != holds) {
                self.send_message(host, Input::Hold(holds));
            }
            if this.discard_leftovers(&self.world, host) {
                let what =
                    format!("major upgrade: {} deletes its new directory after the switch", name(host));
                self.record_violation(Violation { id: "I55", what });
                return None;
            }
            if this.decide(&self.world, host) {
                self.step(&Event::Operate(host, Command::Restart));
            }
        }
        if let Some(problem) = check_cleanup(&this, self.hosts()).or_else(|| check_abort(&self.world, &this))
        {
            self.record_violation(Violation { id: "I55", what: format!("major upgrade: {problem}") });
            return None;
        }
        match self.check_procedure(&this) {
            Ok(false) => Some(self.procedure.insert(this).rng.between(10_000, 250_000)),
            Ok(true) => None,
            Err(problem) => {
                self.record_violation(Violation { id: "I54", what: format!("procedure: {problem}") });
                None
            }
        }
    }

    /// Stores a procedure and draws its faults, if the cluster is healthy and no exemption applies.
    fn begin_procedure(&mut self, this: &mut Simulated) {
        let (hosts, world, rng) = (self.hosts(), &mut self.world, &mut this.rng);
        let Some(leader) = progress::healthy(world).ok().filter(|_| !world.record.loss_is_excused()) else {
            return;
        };
        let draw = |rng: &mut Rng| rng.between(0, u64::from(hosts) - 1) as HostId;
        let source = draw(rng);
        let is_restore = world.setup.configs[usize::from(source)].priority > 0 && rng.permille(850);
        let is_upgrade = rng.permille(450);
        let source = if is_upgrade { leader } else { source };
        let goal = if is_upgrade {
            Goal::Upgrade(Upgrade::new(world.setup.name(leader).clone(), "18".into()))
        } else if rng.permille(250) {
            Goal::Cleanup(Cleanup::default())
        } else if is_restore {
            let data = world.hosts[usize::from(leader)].postgres.data.as_ref().expect("a primary has data");
            let start = Lsn(rng.between(1, data.end.0));
            let epoch = Epoch(highest_used(&world.store.view).0 + rng.between(33, 64) as u32);
            let kept = data.timelines.iter().copied().filter(|timeline| timeline.start < start);
            let timelines = kept.chain([Timeline { epoch, by: source, start }]).collect();
            this.copy = Some(Data { timelines, end: Lsn(start.0 + 2), ..data.clone() });
            Goal::Restore(Restore::new(world.setup.name(source).clone(), "1".into()))
        } else {
            let restart = Restart { timeout: 30, ..Restart::default() };
            Goal::Restart(restart)
        };
        let last_step = match goal {
            Goal::Upgrade(_) => 7,
            Goal::Cleanup(_) => 1,
            _ => 4,
        };
        for _ in 0..rng.between(0, 3) {
            let (step, host) =
                (rng.between(0, last_step) as u32, [source, leader, draw(rng)][rng.between(0, 2) as usize]);
            match rng.between(0, 8) {
                0 | 1 => this.faults.push((step, Some(FaultKind::HostDies(host)))),
                2 => this.faults.push((step, Some(FaultKind::AgentDies(host)))),
                3 => this.faults.push((step, Some(FaultKind::AgentFreezes(host)))),
                4 => this.faults.push((step, Some(FaultKind::HostCutOff(host)))),
                5 => this.faults.push((step, Some(FaultKind::StoreDown))),
                6 => this.faults.push((step, None)),
                // The others can keep their primary in failsafe mode.
                _ => this.faults.extend(
                    (0..hosts).filter(|it| *it != source).map(|it| (step, Some(FaultKind::StoreCutOff(it)))),
                ),
            }
        }
        this.without_checksums = (0..hosts).filter(|_| rng.permille(120)).collect();
        this.damaged = (0..hosts).filter(|_| rng.permille(80)).collect();
        this.undisturbed_leader = Some(leader);
        world.hosts.iter_mut().for_each(|machine| machine.postgres.aside = 0);
        this.runners.iter_mut().for_each(|runner| runner.registered = world.now);
        (this.stored, this.deadline) = (Procedure::begin(None, goal), world.now + END_US);
        self.add_trace_line(
            None,
            format_args!("  ! a procedure begins: {:?}", this.stored.as_ref().map(|it| &it.goal)),
        );
    }

    /// Begins the faults of the present stage.
    fn interrupt_procedure(&mut self, this: &mut Simulated) {
        let Some(stored) = &mut this.stored else { return };
        let ttl =
            self.world.hosts.iter().filter_map(|it| Some(it.node()?.config().ttl.0)).max().unwrap_or(SECOND);
        let step = stored.step;
        let (start, length) =
            (self.world.now + this.rng.between(0, SECOND / 2), this.rng.between(0, 5 * ttl));
        for (_, fault) in this.faults.extract_if(.., |(at, _)| *at <= step) {
            match fault {
                Some(kind) => {
                    this.undisturbed_leader = None;
                    self.schedule_fault(start, length, kind);
                }
                None if stored.may_abort() => stored.enter(stored.abort_stage("an operator has aborted it")),
                None => {}
            }
            this.deadline = this.deadline.max(start + length + END_US + 4 * ttl);
        }
    }

    /// Lets the store receive the write of `host`, after a random delay.
    fn apply_write(&mut self, this: &mut Simulated, host: HostId) {
        let write = this.runners[usize::from(host)].write.take_if(|_| this.rng.permille(600));
        let unfit: BTreeSet<HostId> = (0..self.hosts()).filter(|other| this.is_unfit(*other, host)).collect();
        let (Some((step, write)), Some(stored)) = (write, &mut this.stored) else { return };
        match write {
            _ if step != stored.step || !self.world.store.up => return,
            Write::Report(report) => {
                let name = self.world.setup.name(host).clone();
                if stored.stage == Stage::Check && report == Report::Done {
                    match &mut stored.goal {
                        Goal::Upgrade(goal) => {
                            goal.checksums.insert(name.clone(), !this.without_checksums.contains(&host));
                        }
                        Goal::Cleanup(goal) => drop(goal.members.insert(name.clone())),
                        _ => {}
                    }
                }
                return drop(stored.reports.insert(name, report));
            }
            Write::Enter(stage) => stored.enter(stage),
            Write::Switch(after, txn) if self.world.store.would_commit(&txn) => {
                let (copy, is_restore) = (
                    this.copy.as_ref().expect("a switch has a copy"),
                    matches!(stored.goal, Goal::Restore(_)),
                );
                if let Some(problem) =
                    check_upgrade(&self.world, copy, &this.linked, &unfit, &txn).filter(|_| !is_restore)
                {
                    return self.record_violation(Violation {
                        id: "I55",
                        what: format!("major upgrade: {problem}"),
                    });
                }
                self.conformance.suspend();
                self.apply_external(self.world.now, |world, output| {
                    this.has_switched = world.switch_to(copy, is_restore, txn, output)
                });
                *stored = *after;
            }
            Write::Switch(..) => return,
        }
        self.add_trace_line(None, format_args!("{} stores the stage {:?}", name(host), stored.stage));
    }

    /// Checks I54, and returns whether the phase has ended.
    fn check_procedure(&mut self, this: &Simulated) -> Result<bool, String> {
        let world = &self.world;
        let Some(stored) = &this.stored else { return Ok(world.now > this.deadline) };
        for (host, machine) in (0..).zip(&world.hosts) {
            let is_replaced = machine.postgres.data.as_ref().is_some_and(|data| world.is_replaced(data));
            match machine.order.as_ref().map(|(_, operation)| &operation.op) {
                Some(Op::Initdb) => return Err(format!("{} runs initdb", name(host))),
                _ if is_replaced && machine.postgres.can_acknowledge() => {
                    return Err(format!("{} accepts writes to the replaced data", name(host)));
                }
                _ => {}
            }
        }
        let leader = match progress::healthy(world) {
            Ok(leader) if stored.has_ended() => leader,
            _ if world.now < this.deadline => return Ok(false),
            Ok(_) => return Err(format!("it remains in the stage {:?}", stored.stage)),
            Err(problem) => return Err(format!("{problem} in the stage {:?}", stored.stage)),
        };
        let is_complete = stored.stage == Stage::Complete;
        let label = match (&stored.goal, is_complete) {
            (Goal::Restore(_), true) => "cluster restored",
            (Goal::Restore(_), false) => "restore of the cluster aborted",
            (Goal::Upgrade(_), true) => "cluster upgraded",
            (Goal::Upgrade(_), false) => "major upgrade aborted",
            (Goal::Cleanup(_), true) => "old directories deleted",
            (Goal::Cleanup(_), false) => "deletion of old directories aborted",
            _ => "rolling restart ended",
        };
        *self.counts.events.entry(label).or_default() += 1;
        let Some(copy) = &this.copy else { return Ok(true) };
        let data = world.hosts[usize::from(leader)].postgres.data.as_ref();
        let has_copy = data
            .is_some_and(|data| data.system == copy.system && data.timelines.starts_with(&copy.timelines));
        match world.hosts.iter().position(|machine| machine.postgres.aside == 0) {
            _ if has_copy != is_complete || this.has_switched != is_complete => {
                Err(format!("the primary's data contradicts the stage {:?}", stored.stage))
            }
            Some(host) if is_complete => Err(format!("{} has not kept its old data", name(host as HostId))),
            _ => Ok(true),
        }
    }
}

/// Checks I55 for a switch to `copy` that is about to commit.
fn check_upgrade(
    world: &World,
    copy: &Data,
    linked: &BTreeSet<HostId>,
    unfit: &BTreeSet<HostId>,
    txn: &Txn,
) -> Option<String> {
    let (view, kept) = (&world.store.view, |data: &Data| {
        data.timeline().is_none_or(|it| copy.holds(it.epoch, it.by, data.end))
    });
    let leader = view.quorum_record.as_ref().and_then(|rule| world.setup.host(&rule.leader))?;
    if !world.hosts[usize::from(leader)].postgres.data.as_ref().is_none_or(kept) {
        return Some(format!("the new version lacks WAL of {}", name(leader)));
    }
    let before = view.quorum_record.as_ref().map(|rule| rule.quorum.acks.min(rule.quorum.members.len()))?;
    let rule = txn
        .put
        .iter()
        .find_map(|record| if let Record::Quorum(rule) = record { Some(rule) } else { None })?;
    let quorum = &rule.quorum;
    let mut installing =
        quorum.members.keys().chain([&rule.leader]).filter_map(|name| world.setup.host(name));
    if let Some(host) = installing.find(|host| unfit.contains(host)) {
        return Some(format!("{} installs a directory that lacks files or checksums", name(host)));
    }
    let has_linked = |name| world.setup.host(name).is_some_and(|host| linked.contains(&host));
    let is_kept = quorum.acks.min(quorum.members.len()) >= before && quorum.members.keys().all(has_linked);
    (!is_kept).then(|| format!("commits needed {before} standbys, but the quorum is {quorum:?} and the hosts {linked:?} have linked their files"))
}

/// Checks I55 for an upgrade that was aborted without a fault.
fn check_abort(world: &World, this: &Simulated) -> Option<String> {
    let stored = this.stored.as_ref().filter(|it| matches!(it.goal, Goal::Upgrade(_)))?;
    let Stage::Aborted { reason, .. } = &stored.stage else { return None };
    let before = this.undisturbed_leader?;
    let after = progress::healthy(world).ok().filter(|after| *after != before)?;
    Some(format!("{} was the primary, but {} is after the abort ({reason})", name(before), name(after)))
}

/// Checks I55 for a cleanup in a cluster of this many `hosts`.
fn check_cleanup(this: &Simulated, hosts: HostId) -> Option<String> {
    let stored = this.stored.as_ref().filter(|it| matches!(it.goal, Goal::Cleanup(_)))?;
    if let Some((cleaned, damaged)) = this.cleaned.first().zip(this.damaged.first()) {
        return Some(format!(
            "{} has deleted its old directory, although {} lacks a file",
            name(*cleaned),
            name(*damaged)
        ));
    }
    let left =
        (0..hosts).find(|host| !this.cleaned.contains(host)).filter(|_| stored.stage == Stage::Complete)?;
    Some(format!("the cleanup is complete, but {} has its old directory", name(left)))
}
