//! The state of the procedure phase: the record in the store, and each agent's loop around [`next`].

use crate::plan::FaultKind;
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::{HostId, Site};
use crate::world::postgres::{Data, Timeline};
use primacy_core::policy::procedure::{
    Facts, Goal, LinkedDirectory, NewDirectory, Procedure, Report, Stage, Step, may_delete_upgrade, next,
    switch,
};
use primacy_core::policy::restore::highest_used;
use primacy_core::store::Txn;
use primacy_core::{DataDirId, Incarnation, Lsn, Name, SystemId, Time, instance};
use std::collections::BTreeSet;

/// A procedure in a run.
#[derive(Clone)]
pub(super) struct Simulated {
    pub rng: Rng,
    /// The record in the store; `None` until the cluster is healthy again.
    pub stored: Option<Procedure>,
    /// The copy of a restore, or the result of `pg_upgrade`.
    pub copy: Option<Data>,
    /// The hosts that have linked their files for an upgrade.
    pub linked: BTreeSet<HostId>,
    /// The hosts whose pages have no checksums.
    pub without_checksums: BTreeSet<HostId>,
    /// The hosts that lack a file. Only an upgrade and its cleanup look for that.
    pub damaged: BTreeSet<HostId>,
    /// The hosts that have deleted their old directory.
    pub cleaned: BTreeSet<HostId>,
    /// The primary when the procedure began, unless a fault may have replaced it.
    pub undisturbed_leader: Option<HostId>,
    pub has_switched: bool,
    pub runners: Vec<Runner>,
    /// The faults to come, each with the number of the step in which it begins. `None` is an operator's abort.
    pub faults: Vec<(u32, Option<FaultKind>)>,
    /// The true time by which the present wait must end, in microseconds.
    pub deadline: u64,
}

/// One agent's part.
#[derive(Clone, Default)]
pub(super) struct Runner {
    boot: Incarnation,
    /// The record and the registered members, as the watch has last delivered them.
    seen: Option<(Procedure, BTreeSet<Name>)>,
    /// When it first saw that stage.
    since: Time,
    /// The true time at which the agent has last renewed its registration.
    pub registered: u64,
    /// The true time at which the work in progress ends at the earliest.
    work: Option<u64>,
    /// A write on its way to the store, with the step that it compares. It outlives the agent.
    pub write: Option<(u32, Write)>,
}

#[derive(Clone)]
pub(super) enum Write {
    Report(Report),
    Enter(Stage),
    Switch(Box<Procedure>, Txn),
}

/// Whether the agent of `host` runs, and can use the store.
fn is_online(world: &World, host: HostId) -> bool {
    let (here, store) = (Site::Host(host), Site::Store);
    world.hosts[usize::from(host)].listens()
        && world.store.up
        && world.passes(here, store)
        && world.passes(store, here)
}

fn own_data(world: &World, host: HostId) -> Option<&Data> {
    world.hosts[usize::from(host)].postgres.data.as_ref()
}

/// The result of `pg_upgrade` on `host`.
fn upgraded(world: &World, host: HostId) -> Option<Data> {
    let (data, epoch) = (own_data(world, host)?, highest_used(&world.store.view).next());
    let timelines =
        data.timelines.iter().copied().chain([Timeline { epoch, by: host, start: data.end }]).collect();
    Some(Data { system: SystemId(data.system.0 + 100), timelines, end: Lsn(data.end.0 + 2), ..data.clone() })
}

impl Simulated {
    /// Whether `host` would serve wrong data from its own files, with the control file of `source`.
    pub(super) fn is_unfit(&self, host: HostId, source: HostId) -> bool {
        self.damaged.contains(&host)
            || self.without_checksums.contains(&host) && !self.without_checksums.contains(&source)
    }

    /// Does the work of `host` in the stage of `seen`.
    fn work(&mut self, world: &World, host: HostId, seen: &Procedure) -> Report {
        let me = world.setup.name(host);
        match (&seen.goal, &seen.stage) {
            (Goal::Upgrade(goal), Stage::Convert { .. }) if goal.source == *me => {
                self.copy = upgraded(world, host)
            }
            (Goal::Upgrade(goal), Stage::Link { end, .. }) => {
                let source = world.setup.host(&goal.source).expect("the source is a member");
                let found = NewDirectory {
                    is_at_checkpoint: own_data(world, host).is_some_and(|data| data.position() == *end),
                    has_all_files: !self.damaged.contains(&host),
                    has_checksums: !self.without_checksums.contains(&host),
                    needs_checksums: !self.without_checksums.contains(&source),
                };
                if found.defect().is_none() {
                    self.linked.insert(host);
                    return Report::Linked { copy: DataDirId(u64::MAX - u64::from(host)) };
                }
            }
            (Goal::Cleanup(_), Stage::Check) if self.damaged.contains(&host) => {
                return Report::Failed { reason: "a file is missing".into(), is_uncertain: false };
            }
            (Goal::Cleanup(goal), Stage::Delete) if goal.members.contains(me) => {
                self.cleaned.insert(host);
            }
            _ => {}
        }
        Report::Done
    }

    /// Delivers the stored record to the agent of `host`, after a random delay. Returns whether the agent must be held.
    pub(super) fn watch(&mut self, world: &World, host: HostId) -> bool {
        let (machine, at) = (&world.hosts[usize::from(host)], usize::from(host));
        if self.runners[at].boot != machine.boot {
            let Runner { registered, write, .. } = std::mem::take(&mut self.runners[at]);
            self.runners[at] = Runner { boot: machine.boot, registered, write, ..Runner::default() };
        }
        if is_online(world, host) {
            self.runners[at].registered = world.now;
        }
        if let Some(stored) =
            self.stored.as_ref().filter(|_| is_online(world, host) && self.rng.permille(700))
        {
            let members = self.runners.iter().zip(&world.setup.configs);
            let running = members.filter(|(it, config)| world.now < it.registered + config.ttl.0);
            let (running, runner) = (running.map(|(_, it)| it.me.clone()).collect(), &mut self.runners[at]);
            if runner.seen.as_ref().is_none_or(|(seen, _)| seen.step != stored.step) {
                (runner.since, runner.work) = (world.local(host), None);
            }
            runner.seen = Some((stored.clone(), running));
        }
        self.runners[at].seen.as_ref().is_some_and(|(seen, _)| seen.holds(world.setup.name(host)))
    }

    /// Lets the agent of `host` delete the directory that it has linked for an upgrade, if the core permits that. Returns whether
    /// it has deleted one that it has yet to install.
    pub(super) fn discard_leftovers(&mut self, world: &World, host: HostId) -> bool {
        let at = usize::from(host);
        let Some(node) = world.hosts[at].running().filter(|_| self.linked.contains(&host)) else {
            return false;
        };
        let Some((seen, _)) = &self.runners[at].seen else { return false };
        let system = self.copy.as_ref().expect("a linked directory has the result of pg_upgrade").system;
        if !may_delete_upgrade(node, Some(seen), Some(LinkedDirectory::new(seen.id, system))) {
            return false;
        }
        self.linked.remove(&host);
        self.has_switched && own_data(world, host).is_none_or(|data| data.system != system)
    }

    /// Takes the agent's next decision. Returns whether it begins to restart its server.
    pub(super) fn decide(&mut self, world: &World, host: HostId) -> bool {
        let at = usize::from(host);
        let runner = &mut self.runners[at];
        let (Some(node), Some((seen, running)), None) =
            (world.hosts[at].running(), runner.seen.clone(), &runner.write)
        else {
            return false;
        };
        let rng = &mut self.rng;
        let step = next(&seen, &Facts::new(node, world.local(host), &running, runner.since));
        let write = match (step, runner.work.take()) {
            (Step::Work, None) => {
                runner.work = Some(world.now + rng.between(0, 1_000_000));
                return matches!(seen.stage, Stage::Restart { .. });
            }
            (Step::Work, Some(end)) if world.now < end || node.is_restarting() => {
                runner.work = Some(end);
                return false;
            }
            // Each member is restarted once, in the order of the hosts.
            (Step::Work, _) if matches!(seen.goal, Goal::Restart(_)) && seen.stage == Stage::Choose => {
                let member = world.setup.configs.get(seen.step as usize / 2).map(|it| it.me.clone());
                Write::Enter(member.map_or(Stage::Complete, |member| Stage::Restart {
                    member,
                    started: None,
                    is_leader: false,
                }))
            }
            (Step::Work, _) if rng.permille(20) => {
                Write::Report(Report::Failed { reason: "a simulated error".into(), is_uncertain: false })
            }
            (Step::Work, _) => Write::Report(self.work(world, host, &seen)),
            (Step::Report(report), _) => Write::Report(report),
            (Step::Enter(stage), _) => Write::Enter(stage),
            (Step::Switch, _) => {
                let (copy, mut after) = (self.copy.as_ref().expect("a switch has a copy"), seen.clone());
                let found =
                    instance::Data { system: copy.system, position: copy.position(), forks: copy.forks() };
                match switch(&mut after, node, &found, DataDirId(u64::MAX - u64::from(host))) {
                    Ok(txn) => Write::Switch(Box::new(after), txn),
                    Err(reason) => Write::Enter(seen.abort_stage(reason)),
                }
            }
            _ => return false,
        };
        self.runners[at].write = Some((seen.step, write)).filter(|_| is_online(world, host));
        false
    }
}
