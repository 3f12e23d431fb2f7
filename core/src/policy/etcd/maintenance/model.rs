//! Invariant I29: maintenance never takes the leader or the quorum from a working etcd cluster, and its timeouts and leadership do
//! not flap. Once the faults end, the cluster accepts writes, its timeouts suit the network, and the leader avoids the primary's host.
//!
//! The agents decide with [`crate::policy::etcd::maintenance`] and [`crate::policy::etcd::timing`] against a model of
//! etcd that has its own clock and hosts. Members crash and move apart, the database fills up, and the primary moves. A leader
//! does not last while its own or a follower's election timeout is shorter than two round trips between them.

use crate::models::*;
use crate::policy::etcd::maintenance::{Maintenance, Observation, Settings, Task};
use crate::policy::etcd::timing::{Timeouts, Tuner};
use crate::policy::etcd::view::{Member, Status, View};
use crate::{Span, Time};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const SETTINGS: Settings =
    Settings { quota_bytes: 10_000, retention: Span::secs(60), snapshot_interval: None };
/// The size of the data that no compaction removes.
const LIVE_BYTES: u64 = 100;

const STEP: Span = Span::secs(2);
const STEPS_PER_ROUND: u32 = 6;
/// The steps with faults, and the steps without faults that follow them.
const PHASES: (u64, u64) = (40, 130);

#[derive(Clone, Debug)]
struct Check {
    rng: Rng,
    now: Time,
    hosts: Vec<Host>,
    primary: usize,
    /// The leader, and when it was elected.
    leader: Option<(usize, Time)>,
    term: u64,
    no_space: bool,
    /// The bytes of history. The revision is the number of steps.
    history: u64,
    locked_until: Time,
    /// Updated in place before each decision.
    view: View,
}

#[derive(Clone, Debug)]
struct Host {
    /// The distance from a common switch. A round trip takes the sum of two distances.
    distance: Span,
    unavailable_until: Time,
    db_size: u64,
    running: Timeouts,
    wanted: Timeouts,
    raised_at: Option<Time>,
    handovers: Vec<Time>,
    tuner: Tuner,
    policy: Maintenance,
}

impl Check {
    fn new(seed: u64) -> Check {
        let mut rng = Rng::new(seed.rotate_left(29));
        let host = Host {
            distance: Span::millis(1),
            unavailable_until: Time(0),
            db_size: LIVE_BYTES,
            running: Timeouts::DEFAULT,
            wanted: Timeouts::DEFAULT,
            raised_at: None,
            handovers: Vec::new(),
            tuner: Tuner::new(Timeouts::DEFAULT),
            policy: Maintenance::default(),
        };
        let hosts = vec![host; [1, 2, 3, 3, 3, 5][rng.between(0, 5) as usize]];
        let now = Time(0);
        let locked_until = Time(0);
        let member =
            |index: usize| Member { id: index as u64, name: NAMES[index].into(), ..Member::default() };
        let view = View { cluster_id: 1, members: (0..hosts.len()).map(member).collect(), ..View::default() };
        Check {
            rng,
            now,
            hosts,
            primary: 0,
            leader: None,
            term: 0,
            no_space: false,
            history: 0,
            locked_until,
            view,
        }
    }

    fn advance(&mut self) -> Result<(), String> {
        for _ in 0..STEPS_PER_ROUND {
            self.now = self.now + STEP;
            if self.revision() <= PHASES.0 {
                self.inject_fault();
            }
            self.run_etcd();
            for (host, name) in NAMES.iter().enumerate().take(self.hosts.len()) {
                self.tune(host)?;
                self.maintain(host).map_err(|violation| format!("{name} {violation}"))?;
            }
            if self.revision() == PHASES.0 + PHASES.1 {
                self.check_settled()?;
                *self = Check::new(self.rng.next_u64());
            }
        }
        Ok(())
    }

    fn inject_fault(&mut self) {
        let host = self.rng.between(0, self.hosts.len() as u64 - 1) as usize;
        match self.rng.between(0, 49) {
            0 | 1 => self.hosts[host].unavailable_until = self.now + Span::secs(self.rng.between(2, 40)),
            2 | 3 => {
                self.hosts[host].distance = Span::millis(self.rng.between(0, 1) * self.rng.between(1, 900))
            }
            4 => self.primary = host,
            5 => self.history += self.rng.between(0, SETTINGS.quota_bytes * 2),
            _ => {}
        }
    }

    fn run_etcd(&mut self) {
        let available = self.available();
        let count = available.clone().count();
        let is_lasting = |leader: usize| {
            let is_patient = |host: &usize| {
                self.hosts[*host].running.election.min(self.hosts[leader].running.election)
                    >= self.round_trip(leader, *host).times(2)
            };
            available.clone().any(|host| host == leader) && available.clone().all(|host| is_patient(&host))
        };
        if count * 2 <= self.hosts.len() {
            self.leader = None;
        } else if !self.leader.is_some_and(|(leader, _)| is_lasting(leader)) {
            self.elect(
                available.clone().nth(self.term as usize % count).expect("the index is below the count"),
            );
        }
        let in_use = LIVE_BYTES + self.history;
        for host in available {
            self.hosts[host].db_size = self.hosts[host].db_size.max(in_use);
            self.no_space |= self.hosts[host].db_size > SETTINGS.quota_bytes;
        }
    }

    fn tune(&mut self, me: usize) -> Result<(), String> {
        for other in self.available().filter(|other| *other != me) {
            let retransmission = Span::secs(u64::from(self.rng.permille(50)));
            let sample =
                Span(self.round_trip(me, other).0 * self.rng.between(100, 120) / 100) + retransmission;
            self.hosts[me].tuner.record_round_trip(self.now, NAMES[other], sample);
        }
        let host = &mut self.hosts[me];
        let wanted = host.tuner.decide(self.now);
        if wanted.heartbeat.times(5) > wanted.election || wanted.election > Span::secs(50) {
            return Err(format!("etcd would not start with {wanted:?}"));
        }
        if wanted.election > host.wanted.election {
            host.raised_at = Some(self.now);
        } else if wanted != host.wanted
            && host.raised_at.is_some_and(|at| self.now.since(at) < Span::secs(600))
        {
            return Err(format!("{} lowers its timeouts less than 10 minutes after raising them", NAMES[me]));
        }
        host.wanted = wanted;
        Ok(())
    }

    fn maintain(&mut self, me: usize) -> Result<(), String> {
        self.update_view();
        let now = self.now;
        let view = &self.view;
        let host = &mut self.hosts[me];
        let primary = Some(NAMES[self.primary]);
        let running = host.running;
        let wanted = host.wanted;
        let seen = Observation { view, me: me as u64, primary, running, wanted, snapshot_age: None };
        let Some(task) = host.policy.next(now, &SETTINGS, &seen) else { return Ok(()) };
        if task.needs_lock() && (now < self.locked_until || self.no_space || self.leader.is_none()) {
            return Ok(());
        }
        host.policy.done(now, task, true);
        match task {
            Task::Compact(revision) => {
                let kept = STEP.times(self.revision().checked_sub(revision).ok_or("compacts the future")?);
                if kept < SETTINGS.retention && !self.no_space {
                    return Err(format!("keeps only {kept} of history"));
                }
                self.history = 0;
            }
            Task::Defragment(id) | Task::Reclaim(id) => {
                self.interrupt(id as usize, task)?;
                self.hosts[id as usize].db_size = LIVE_BYTES + self.history;
            }
            Task::Restart(timeouts) | Task::RestartUnstable(timeouts) => {
                self.interrupt(me, task)?;
                self.hosts[me].running = timeouts;
            }
            Task::MoveLeader(id) => {
                if host.handovers.last().is_some_and(|at| now.since(*at) < Span::secs(30)) {
                    return Err("hands over twice within 30 s".into());
                }
                host.handovers.push(now);
                self.elect(id as usize);
            }
            Task::Disarm => self.no_space = false,
            _ => {}
        }
        Ok(())
    }

    /// Makes a member unavailable for a task. A cluster is working if it has accepted writes under one leader for 15 s.
    fn interrupt(&mut self, host: usize, task: Task) -> Result<(), String> {
        let working =
            self.leader.filter(|(_, since)| self.now.since(*since) >= Span::secs(15) && !self.no_space);
        let left = self.available().filter(|other| *other != host).count();
        if working.is_some_and(|(leader, _)| leader == host || left * 2 <= self.hosts.len()) {
            return Err(format!("interrupts a working cluster with {task:?}"));
        }
        // The agent waits for a defragmentation, and the member's Raft node goes on meanwhile.
        if !matches!(task, Task::Reclaim(_)) {
            let until = self.now + Span::secs(self.rng.between(1, 6));
            self.hosts[host].unavailable_until = self.hosts[host].unavailable_until.max(until);
            self.locked_until = if task.needs_lock() { until } else { self.locked_until };
        }
        Ok(())
    }

    fn check_settled(&self) -> Result<(), String> {
        let (leader, elected_at) = self.leader.ok_or("there is no leader")?;
        if self.no_space {
            return Err("the NOSPACE alarm is still raised".into());
        }
        // With fewer than three voters, no member can be spared for maintenance.
        let is_redundant = self.hosts.len() >= 3;
        for (me, host) in self.hosts.iter().enumerate() {
            let longest =
                (0..self.hosts.len()).map(|other| self.round_trip(me, other)).max().unwrap_or_default();
            let needed = if is_redundant && me != leader { longest.times(10) } else { longest.times(2) };
            if host.running.election < needed {
                return Err(format!(
                    "{} still runs with {:?} at a round trip of {longest}",
                    NAMES[me], host.running
                ));
            }
        }
        let may_hand_over =
            self.hosts[leader].handovers.len() < 2 && self.now.since(elected_at) > Span::secs(60);
        if is_redundant && may_hand_over && leader == self.primary {
            return Err("the leader stays on the primary's host".into());
        }
        Ok(())
    }

    fn elect(&mut self, leader: usize) {
        self.leader = Some((leader, self.now));
        self.term += 1;
    }

    fn revision(&self) -> u64 {
        self.now.0 / STEP.0
    }

    fn round_trip(&self, from: usize, to: usize) -> Span {
        if from == to { Span::ZERO } else { self.hosts[from].distance + self.hosts[to].distance }
    }

    fn available(&self) -> impl Iterator<Item = usize> + Clone + use<> {
        let bits = self
            .hosts
            .iter()
            .rfold(0, |bits, host| bits << 1 | u32::from(self.now >= host.unavailable_until));
        (0..self.hosts.len()).filter(move |host| bits >> host & 1 == 1)
    }

    fn update_view(&mut self) {
        let leader = self.leader.map(|(leader, _)| leader as u64);
        let db_size_in_use = LIVE_BYTES + self.history;
        self.view.revision = self.revision();
        self.view.leader = leader;
        self.view.term = self.term;
        self.view.no_space = self.no_space;
        for (member, host) in self.view.members.iter_mut().zip(&self.hosts) {
            let status = Status { leader, applied_index: 0, db_size: host.db_size, db_size_in_use };
            member.status = if self.now >= host.unavailable_until { Some(status) } else { None };
        }
    }
}

#[test]
fn maintenance_interrupts_no_working_cluster() {
    for_seeds(|seed| rounds(Check::new(seed), Check::advance));
}
