//! Invariant I28: no change of etcd's membership costs the quorum, no member returns under its ID without its data, no two voters
//! share a name, and every node becomes a member once the faults end. If no third member ever gets a vote, the second loses its own.
//!
//! The agents decide with [`crate::policy::etcd::membership`] against a model of etcd that has its own clock and hosts.
//! Requests are delayed, so several are in flight, each from an older view. Hosts crash and lose their disks, and an operator
//! removes members at random. Hosts change their addresses or cannot run etcd, and etcd lists stopped voters without their names.
//! Of etcd's strict reconfiguration check the model has only the refusal to remove the last voter.

use crate::models::*;
use crate::policy::etcd::membership::{self, Change, Identity, Local, Membership, Relocation, Start};
use crate::policy::etcd::view::{Member, MemberId, Status, View};
use crate::{Span, Time};
use std::collections::BTreeSet;

/// The hosts' names. The last host is misconfigured with the name of another.
const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "b"];
/// Each host has two addresses.
const URLS: [[&str; 6]; 2] = [["0", "1", "2", "3", "4", "5"], ["6", "7", "8", "9", "10", "11"]];

const STEP: Span = Span::secs(10);
const STEPS_PER_ROUND: u32 = 6;
/// The steps with faults, and the steps without faults that follow them.
const PHASES: (u32, u32) = (70, 40);

#[derive(Clone, Debug)]
struct Check {
    rng: Rng,
    step: u32,
    hosts: Vec<Host>,
    members: Vec<Entry>,
    leader: MemberId,
    last_id: MemberId,
    requests: Vec<Request>,
    /// Whether there are three hosts, of which the last cannot run etcd and is switched off when the faults end.
    third_fails: bool,
    /// Updated in place before each decision.
    view: View,
}

#[derive(Clone, Debug, Default)]
struct Host {
    is_down: bool,
    is_etcd_running: bool,
    data: Option<Identity>,
    is_provisional: bool,
    address: usize,
    policy: Membership,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    id: MemberId,
    host: usize,
    address: usize,
    is_learner: bool,
    has_started: bool,
}

#[derive(Clone, Debug)]
struct Request {
    host: usize,
    change: Change,
    /// The members that have run at any time since the sender's view. No policy can foresee their failure.
    seen_running: BTreeSet<MemberId>,
    /// How often the voters have changed since it was sent. It times out at the second change.
    overtaken: u32,
}

impl Check {
    /// Starts with a cluster of one member.
    fn new(seed: u64) -> Check {
        let mut rng = Rng::new(seed.rotate_left(28));
        let mut hosts = vec![Host::default(); rng.between(2, NAMES.len() as u64) as usize];
        hosts[0].data = Some(Identity { cluster_id: 1, member_id: 1, was_voter: true });
        let members = vec![Entry { id: 1, host: 0, address: 0, is_learner: false, has_started: true }];
        Check {
            third_fails: hosts.len() == 3 && rng.permille(500),
            rng,
            step: 0,
            hosts,
            members,
            leader: 1,
            last_id: 1,
            requests: Vec::new(),
            view: View { cluster_id: 1, ..View::default() },
        }
    }

    fn advance(&mut self) -> Result<(), String> {
        for _ in 0..STEPS_PER_ROUND {
            self.step += 1;
            let is_calm = self.step > PHASES.0;
            for host in 0..self.hosts.len() {
                if is_calm {
                    self.hosts[host].is_down = self.third_fails && host == 2;
                } else {
                    self.inject_fault(host);
                }
                self.run_agent(host, is_calm)?;
                if !self.requests.is_empty() && (is_calm || self.rng.permille(200)) {
                    let index = self.rng.between(0, self.requests.len() as u64 - 1) as usize;
                    let request = self.requests.swap_remove(index);
                    self.apply(&request)?;
                }
            }
            if self.step == PHASES.0 + PHASES.1 {
                self.check_complete()?;
                *self = Check::new(self.rng.next_u64());
            }
        }
        Ok(())
    }

    fn inject_fault(&mut self, host: usize) {
        if self.hosts[host].is_down {
            self.hosts[host].is_down = !self.rng.permille(200);
        } else if self.rng.permille(40) {
            let data = match self.hosts[host].data {
                Some(_) if self.rng.permille(150) => None,
                data => data,
            };
            let Host { is_provisional, address, .. } = self.hosts[host];
            let address = address ^ usize::from(self.rng.permille(200));
            self.hosts[host] = Host { is_down: true, data, is_provisional, address, ..Host::default() };
        }
        if self.rng.permille(50) && !self.third_fails {
            let id = self.members[self.rng.between(0, self.members.len() as u64 - 1) as usize].id;
            let decide = if self.rng.permille(500) { membership::leave } else { membership::remove };
            self.update_view();
            if let Ok(Some(change)) = decide(&self.view, id) {
                self.send(host, change);
            }
        }
    }

    fn run_agent(&mut self, index: usize, is_calm: bool) -> Result<(), String> {
        if self.hosts[index].is_down || self.requests.iter().any(|request| request.host == index) {
            return Ok(());
        }
        self.update_view();
        if self.hosts[index].is_etcd_running { self.tend(index) } else { self.start(index, is_calm) }
    }

    fn tend(&mut self, index: usize) -> Result<(), String> {
        let now = Time(STEP.0 * u64::from(self.step));
        let view = &self.view;
        let host = &mut self.hosts[index];
        let Some(identity) = &mut host.data else { return Ok(()) };
        let me = identity.member_id;
        let own = view.member(identity.member_id);
        // etcd exits when it has been removed.
        host.is_etcd_running = own.is_some();
        host.is_provisional = membership::is_provisional(host.is_provisional, view, me);
        identity.was_voter |= own.is_some_and(|own| !own.is_learner) && !host.is_provisional;
        let mut change =
            host.policy.step_down(now, me, host.is_provisional, view).or(host.policy.tend(now, me, view));
        let relocation = membership::relocate(view, me, URLS[host.address][index]);
        match relocation.zip(self.members.iter_mut().find(|entry| entry.id == me)) {
            Some((Relocation::Update, entry)) if entry.is_learner => {
                return Err(format!("an update of its address lists learner {me} as a voter"));
            }
            Some((Relocation::Update, entry)) => entry.address = host.address,
            Some(_) => change = Some(Change::Remove(me)),
            None => {}
        }
        if let Some(change) = change {
            self.send(index, change);
        }
        Ok(())
    }

    fn start(&mut self, index: usize, is_calm: bool) -> Result<(), String> {
        let host = &mut self.hosts[index];
        if let Some(own) = self.members.iter().position(|entry| entry.host == index && host.data.is_none()) {
            // A host that has lost both its data and its address needs an operator.
            host.address = self.members[own].address;
            if !self.members[own].is_learner && self.rng.permille(300) {
                self.view.members[own].name.clear();
            }
        }
        let now = Time(STEP.0 * u64::from(self.step));
        let view = &self.view;
        let name = NAMES[index];
        let peer_url = URLS[host.address][index];
        let identity = host.data;
        let local = Local { name, peer_url, has_data: identity.is_some(), identity, ..Local::default() };
        let is_reachable = is_calm || !self.rng.permille(200);
        match host.policy.start(now, &local, if is_reachable { Some(view) } else { None }) {
            Start::Bootstrap => return Err(format!("host {index} creates a second cluster")),
            Start::Existing => host.is_etcd_running = true,
            Start::Join(_) if self.third_fails && index == 2 => {}
            Start::Join(id) => {
                host.is_provisional = membership::is_provisional(host.is_provisional, view, id);
                let entry =
                    self.members.iter_mut().find(|it| it.id == id && it.host == index && !it.has_started);
                entry
                    .ok_or_else(|| format!("host {index} starts member {id} without its data"))?
                    .has_started = true;
                host.data = Some(Identity { cluster_id: 1, member_id: id, was_voter: false });
                host.is_etcd_running = true;
            }
            Start::Change(change) => self.send(index, change),
            // In the case of `Removed`, the operator lets the node join again.
            Start::DiscardData | Start::Removed => {
                if identity.is_some_and(|it| view.member(it.member_id).is_some()) {
                    return Err(format!("host {index} gives up the data of a member"));
                }
                host.data = None;
            }
            Start::Wait(_) | Start::Refuse(_) => {}
        }
        if !self.requests.is_empty() {
            let running = self.running();
            for request in &mut self.requests {
                request.seen_running.extend(&running);
            }
        }
        Ok(())
    }

    fn send(&mut self, host: usize, change: Change) {
        self.requests.push(Request { host, change, seen_running: self.running(), overtaken: 0 });
    }

    fn apply(&mut self, request: &Request) -> Result<(), String> {
        let running = self.running();
        if !self.is_majority(&running) || request.overtaken >= 2 {
            return Ok(());
        }
        let voters = self.voters().count();
        match request.change {
            Change::AddLearner if self.members.iter().any(|it| it.is_learner || it.host == request.host) => {}
            Change::AddLearner => {
                self.last_id += 1;
                let id = self.last_id;
                let host = request.host;
                let address = self.hosts[host].address;
                self.members.push(Entry { id, host, address, is_learner: true, has_started: false });
            }
            Change::Promote(id) => self.members.iter_mut().for_each(|it| it.is_learner &= it.id != id),
            Change::Remove(id) if self.voters().all(|voter| voter.id == id) => {}
            Change::Remove(id) => self.members.retain(|member| member.id != id),
            Change::MoveLeader(id) => self.leader = id,
        }
        if self.voters().count() != voters {
            for other in &mut self.requests {
                other.overtaken += 1;
            }
        }
        if !self.is_majority(&request.seen_running) {
            return Err(format!("{:?} leaves {:?} without a quorum", request.change, self.members));
        }
        if self.voters().map(|voter| NAMES[voter.host]).collect::<BTreeSet<_>>().len() < self.voters().count()
        {
            return Err(format!("{:?} gives two voters the same name", request.change));
        }
        Ok(())
    }

    /// Lost disks can cost the quorum for good, which needs `primacy etcd recover`.
    fn check_complete(&self) -> Result<(), String> {
        let running = self.running();
        let names = BTreeSet::from_iter(&NAMES[..self.hosts.len()]).len();
        let is_complete =
            match self.third_fails {
                true => running.len() == 2 && self.voters().count() == 1,
                false => running.len() == names && (names == 2 || self.voters().count() == names),
            } && self.members.iter().all(|entry| entry.address == self.hosts[entry.host].address);
        if self.is_majority(&running) && !is_complete {
            return Err(format!("{names} nodes without faults remain at {:?}", self.members));
        }
        Ok(())
    }

    fn voters(&self) -> impl Iterator<Item = &Entry> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    fn is_majority(&self, ids: &BTreeSet<MemberId>) -> bool {
        self.voters().filter(|voter| ids.contains(&voter.id)).count() * 2 > self.voters().count()
    }

    /// A member ID belongs to one host only.
    fn is_running(&self, member: &Entry) -> bool {
        let host = &self.hosts[member.host];
        host.is_etcd_running && host.data.is_some_and(|it| it.member_id == member.id)
    }

    fn running(&self) -> BTreeSet<MemberId> {
        self.members.iter().filter(|member| self.is_running(member)).map(|member| member.id).collect()
    }

    fn update_view(&mut self) {
        let candidates = || self.voters().filter(|voter| self.is_running(voter)).map(|voter| voter.id);
        let has_quorum = candidates().count() * 2 > self.voters().count();
        let leader = if has_quorum { candidates().min_by_key(|id| *id != self.leader) } else { None };
        self.leader = leader.unwrap_or_default();
        self.view.leader = leader;
        let mut members = std::mem::take(&mut self.view.members);
        members.resize_with(self.members.len(), Member::default);
        for (member, entry) in members.iter_mut().zip(&self.members) {
            if (member.id, !member.name.is_empty()) != (entry.id, entry.has_started) {
                member.name = if entry.has_started { NAMES[entry.host].into() } else { String::new() };
                member.id = entry.id;
            }
            URLS[entry.address][entry.host].clone_into(&mut member.peer_url);
            member.is_learner = entry.is_learner;
            member.status = self.is_running(entry).then(|| Status { leader, ..Status::default() });
        }
        self.view.members = members;
    }
}

#[test]
fn membership_changes_keep_the_quorum() {
    for_seeds(|seed| rounds(Check::new(seed), Check::advance));
}
