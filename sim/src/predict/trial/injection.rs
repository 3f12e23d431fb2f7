//! Injects a fault into a trial, and repairs it.

use super::etcd::Etcd;
use super::network::{Machine, machines, site};
use super::queue::Step;
use super::state::Trial;
use crate::predict::fault::Fault as Kind;
use crate::world::event::{Event, Fault, HostId, Site};
use primacy_core::{Command, Name};

/// The length of [`Kind::NetworkOutage`], in microseconds.
const NETWORK_OUTAGE_US: u64 = 8_000_000;

impl Trial {
    fn fault(&mut self, fault: Fault) {
        self.apply(&Event::Fault(fault));
    }

    fn choose<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.rng.between(0, choices.len().saturating_sub(1) as u64) as usize).cloned()
    }

    /// Puts etcd's leader where the fault assumes it.
    pub(super) fn place_etcd_leader(&mut self, kind: Kind) {
        let primary = self.cluster.primary;
        if kind == Kind::PrimaryAndEtcdLeaderLoss {
            self.etcd.move_leader(&mut self.rng, |machine| machine == primary);
        } else if matches!(kind, Kind::PrimaryHostLoss | Kind::PrimaryPartition | Kind::EtcdLeaderLoss) {
            self.etcd.move_leader(&mut self.rng, |machine| machine != primary);
        }
    }

    /// Injects a fault, and returns the machines that it removes from the cluster.
    pub(super) fn inject(&mut self, kind: Kind) -> Vec<Machine> {
        let (now, primary) = (self.now(), self.cluster.primary as HostId);
        let all: Vec<_> = machines(&self.cluster).collect();
        let at_site = |wanted| all.iter().copied().filter(|it| site(&self.cluster, *it) == wanted).collect();
        match kind {
            Kind::Switchover => {
                let to = self.switchover_candidate();
                self.apply(&Event::Operate(primary, Command::switchover(to)));
            }
            Kind::AgentStop => self.apply(&Event::Operate(primary, Command::Shutdown)),
            Kind::AgentCrash => {
                self.fault(Fault::AgentDies(primary));
                let takes = self.durations.agent_restart.draw(&mut self.rng);
                self.after(takes, Step::World(Event::Fault(Fault::AgentStarts(primary))));
            }
            Kind::AgentFreeze => self.fault(Fault::AgentFreezes(primary)),
            Kind::PostmasterCrash => {
                // The host stays up, so the WAL that is on its way to synchronous standbys still arrives.
                if self.run.world.host(primary).postgres.acks.needed > 0 {
                    self.all_hosts().for_each(|host| self.apply(&Event::Replicate(host)));
                }
                self.fault(Fault::PostgresDies(primary));
            }
            Kind::PostgresFreeze => self.fault(Fault::PostgresHangs(primary)),
            Kind::PrimaryCutFromEtcd => self.etcd.isolate(&[primary.into()], now, &mut self.rng),
            Kind::EtcdOutage => self.etcd.stop(&all, now, &mut self.rng),
            Kind::NetworkOutage => self.interrupt_network(&all),
            Kind::PrimaryHostLoss | Kind::PrimaryAndEtcdLeaderLoss => {
                return self.power_off(vec![primary.into()]);
            }
            Kind::PrimaryPartition => {
                self.client.unreachable = Some(primary);
                return self.partition(vec![primary.into()]);
            }
            Kind::StandbyHostLoss => {
                let standby = self.choose_standby();
                return self.power_off(Vec::from_iter(standby));
            }
            Kind::EtcdLeaderLoss => return self.power_off(Vec::from_iter(self.etcd.leader())),
            Kind::SiteLoss(site) => return self.power_off(at_site(site)),
            Kind::SitePartition(site) => return self.partition(at_site(site)),
        }
        Vec::new()
    }

    /// Cuts every link, including those of the clients, and restores them after a while. etcd then elects a leader.
    fn interrupt_network(&mut self, machines: &[Machine]) {
        let pairs = self.all_hosts().flat_map(|from| self.all_hosts().map(move |to| (from, to)));
        let cuts = pairs.map(|(from, to)| Fault::Cut(Site::Host(from), Site::Host(to))).collect();
        self.etcd.stop(machines, self.now(), &mut self.rng);
        self.client.unreachable = Some(self.cluster.primary as HostId);
        self.faults(cuts);
        self.advance(NETWORK_OUTAGE_US);
        self.add_trace_line(format_args!("! the links are up again"));
        self.etcd.stop(&[], self.now(), &mut self.rng);
        self.heal_links();
    }

    fn heal_links(&mut self) {
        self.client.unreachable = None;
        self.faults(self.run.world.cuts.iter().map(|(from, to)| Fault::Heal(*from, *to)).collect());
    }

    /// One of the electable standbys with the highest priority.
    fn switchover_candidate(&mut self) -> Option<Name> {
        let world = &self.run.world;
        let listed = &world.store.view.quorum_record.as_ref()?.quorum.members;
        let configs = || world.setup.configs.iter().filter(|config| listed.contains_key(&config.me));
        let highest = configs().map(|config| config.priority).max()?;
        let best: Vec<_> = configs().filter(|it| it.priority == highest).map(|it| it.me.clone()).collect();
        self.choose(&best)
    }

    /// A synchronous standby if there is one, and otherwise any.
    fn choose_standby(&mut self) -> Option<Machine> {
        let (world, primary) = (&self.run.world, self.cluster.primary);
        let acks = &world.hosts[primary].postgres.acks;
        let counts =
            |host: &Machine| acks.needed == 0 || acks.members.contains(&world.setup.configs[*host].me);
        let standbys: Vec<_> = (0..self.hosts.len()).filter(|host| *host != primary).filter(counts).collect();
        self.choose(&standbys)
    }

    fn power_off(&mut self, machines: Vec<Machine>) -> Vec<Machine> {
        self.etcd.stop(&machines, self.now(), &mut self.rng);
        let hosts: Vec<_> = self.all_hosts().filter(|host| machines.contains(&usize::from(*host))).collect();
        self.faults(hosts.into_iter().map(Fault::HostDies).collect());
        machines
    }

    fn partition(&mut self, machines: Vec<Machine>) -> Vec<Machine> {
        self.etcd.isolate(&machines, self.now(), &mut self.rng);
        let is_inside = |host: HostId| machines.contains(&usize::from(host));
        let pairs = self.all_hosts().flat_map(|from| self.all_hosts().map(move |to| (from, to)));
        let cuts = pairs.filter(|(from, to)| is_inside(*from) != is_inside(*to));
        self.faults(cuts.map(|(from, to)| Fault::Cut(Site::Host(from), Site::Host(to))).collect());
        machines
    }

    /// Applies faults in one step.
    fn faults(&mut self, faults: Vec<Fault>) {
        self.change(|world, output| {
            for fault in faults {
                world.apply(&Event::Fault(fault), output);
            }
            true
        });
    }

    /// Undoes any fault. etcd and its clients return to their `healthy` state, because another leader or endpoint may be too
    /// distant for the cluster to recover.
    pub(super) fn repair(&mut self, healthy: Etcd) {
        self.etcd = healthy;
        self.heal_links();
        for host in self.all_hosts() {
            self.connect_to_etcd(host, 0);
            for fault in [Fault::HostStarts, Fault::AgentThaws, Fault::AgentStarts, Fault::PostgresGoesOn] {
                self.fault(fault(host));
            }
        }
    }
}
