//! Injects planned faults into a lab and undoes them. Several faults can be active at once.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::context::{ETCD_PORTS, replication_rules};
use super::kind::{Kind, NetworkFault, PlannedFault, TargetRole, Victim};
use crate::client::Clients;
use crate::cluster::Cluster;
use crate::host::{Service, volume};
use crate::lab::Lab;
use crate::network::{Action, Host, NODES, Rule};
use crate::supervisor::protocol::Request;
use crate::system::processes::{Signal, Target};

/// The timeout for REST requests, sized for a switchover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Tracks the active faults, each under a number that the caller chooses.
#[derive(Debug)]
pub struct Injector<'a> {
    lab: &'a Lab,
    clients: &'a Clients,
    cluster: Cluster,
    /// The last known primary. While there is no primary, faults aimed at the primary hit this host.
    primary: Host,
    active: BTreeMap<usize, (Kind, Host)>,
    rules: BTreeMap<usize, Vec<Rule>>,
    responses: (Sender<String>, Receiver<String>),
    request_threads: Vec<JoinHandle<()>>,
}

impl<'a> Injector<'a> {
    /// Creates an injector with no active faults.
    pub fn new(lab: &'a Lab, clients: &'a Clients) -> Result<Injector<'a>> {
        let cluster = Cluster::attach(lab)?;
        let primary = clients.nodes().primary().unwrap_or(NODES[0]);
        let (active, rules) = (BTreeMap::new(), BTreeMap::new());
        Ok(Injector {
            lab,
            clients,
            cluster,
            primary,
            active,
            rules,
            responses: channel(),
            request_threads: Vec::new(),
        })
    }

    /// Injects a fault and returns a description of the affected host. An error means that the fault is not
    /// possible in the host's current state; that is expected when faults overlap.
    pub fn inject(&mut self, number: usize, fault: &PlannedFault) -> (String, Result<()>) {
        let host = self.resolve(fault.target);
        let role = if fault.target == TargetRole::Primary { "primary" } else { "standby" };
        let result = self.begin(number, fault.kind, host);
        // Track the fault even after an error, because it may have been applied in part.
        self.active.insert(number, (fault.kind, host));
        (format!("{host} ({role})"), result)
    }

    /// Undoes a fault.
    pub fn undo(&mut self, number: usize) -> Result<()> {
        let Some((kind, host)) = self.active.remove(&number) else { return Ok(()) };
        if self.rules.remove(&number).is_some() {
            self.set_rules()?;
        }
        match kind {
            Kind::AgentFrozen => self.lab.thaw(host, &[Target::Agent]),
            Kind::PostgresFrozen => self.lab.thaw(host, &Target::POSTGRES),
            Kind::StoreFrozen => self.lab.thaw(host, &[Target::Etcd]),
            Kind::StoreMajorityFrozen => {
                majority(host).iter().for_each(|host| self.lab.thaw(*host, &[Target::Etcd]))
            }
            Kind::AgentAway | Kind::AgentStopped => self.lab.set_enabled(host, Service::Agent, true)?,
            Kind::StoreAway => {
                NODES.into_iter().try_for_each(|host| self.lab.set_enabled(host, Service::Etcd, true))?;
            }
            Kind::PowerLost | Kind::Wiped | Kind::StoreWiped => self.lab.power(host, true)?,
            Kind::DiskFull => volume::grow(&self.lab.name, host)?,
            Kind::AllDisksFull => {
                NODES.into_iter().try_for_each(|host| volume::grow(&self.lab.name, host))?
            }
            Kind::ShutDown => {
                self.lab.power(host, false)?;
                self.lab.set_enabled(host, Service::Etcd, true)?;
                self.lab.set_enabled(host, Service::Agent, true)?;
                self.lab.power(host, true)?;
            }
            Kind::Killed(_)
            | Kind::Network(_)
            | Kind::Switchover
            | Kind::SwitchoverTo
            | Kind::Reinit
            | Kind::Restart => {}
        }
        Ok(())
    }

    /// Undoes all active faults, then restores the network, power and services of all hosts.
    pub(crate) fn undo_all(&mut self) -> Result<()> {
        for number in self.active.keys().copied().collect::<Vec<_>>() {
            self.undo(number)?;
        }
        self.cluster.repair()
    }

    /// Returns the responses to REST requests that have arrived since the last call.
    pub fn responses(&mut self) -> Vec<String> {
        self.responses.1.try_iter().collect()
    }

    /// Waits for the pending REST requests and returns their responses.
    pub fn finish(&mut self) -> Vec<String> {
        for thread in self.request_threads.drain(..) {
            let _ = thread.join();
        }
        self.responses()
    }

    fn resolve(&mut self, target: TargetRole) -> Host {
        self.primary = self.clients.nodes().primary().unwrap_or(self.primary);
        let mut others = self.primary.others().into_iter();
        let found = match target {
            TargetRole::Primary => None,
            TargetRole::OneStandby => others.next(),
            TargetRole::OtherStandby => others.nth(1),
        };
        found.unwrap_or(self.primary)
    }

    fn begin(&mut self, number: usize, kind: Kind, host: Host) -> Result<()> {
        match kind {
            Kind::Killed(victim) => self.kill(host, targets(victim)),
            Kind::AgentAway => {
                self.lab.set_enabled(host, Service::Agent, false)?;
                self.kill(host, &[Target::Agent])
            }
            Kind::AgentStopped => {
                self.lab.set_enabled(host, Service::Agent, false)?;
                self.signal(host, &[Target::Agent], Signal::Terminate)
            }
            Kind::AgentFrozen => self.signal(host, &[Target::Agent], Signal::Stop),
            Kind::PostgresFrozen => self.signal(host, &Target::POSTGRES, Signal::Stop),
            Kind::StoreFrozen => self.signal(host, &[Target::Etcd], Signal::Stop),
            Kind::StoreMajorityFrozen => {
                majority(host).iter().try_for_each(|host| self.signal(*host, &[Target::Etcd], Signal::Stop))
            }
            Kind::StoreAway => NODES.into_iter().try_for_each(|host| {
                self.lab.set_enabled(host, Service::Etcd, false)?;
                self.kill(host, &[Target::Etcd])
            }),
            Kind::PowerLost => {
                self.cut(number, Rule::isolate(host))?;
                self.lab.power(host, false)
            }
            Kind::ShutDown => self.lab.shut_down(host).map(drop),
            Kind::Wiped => self.wipe(number, host),
            Kind::StoreWiped => self.wipe_store(number, host),
            Kind::DiskFull => volume::shrink(&self.lab.name, host),
            Kind::AllDisksFull => NODES.into_iter().try_for_each(|host| volume::shrink(&self.lab.name, host)),
            Kind::Network(network_fault) => self.cut(number, rules(network_fault, host)),
            Kind::Switchover => self.switchover(host, None),
            Kind::SwitchoverTo => self.switchover(self.primary, Some(host)),
            Kind::Reinit => self.post(host, "reinitialize", json!({})),
            Kind::Restart => self.post(host, "restart", json!({})),
        }
    }

    /// Powers a standby off and deletes its data directory, but only while the other two nodes are healthy.
    fn wipe(&mut self, number: usize, host: Host) -> Result<()> {
        let nodes = self.clients.nodes();
        if !nodes.healthy() || nodes.primary() == Some(host) {
            bail!("skipped because this node's data may be needed");
        }
        self.cut(number, Rule::isolate(host))?;
        self.lab.power(host, false)?;
        self.lab.request(Request::WipeData(host)).map(drop)
    }

    /// Powers a host off and deletes its etcd directory, but only while the other two members vote. The loss of a
    /// majority needs an operator.
    fn wipe_store(&mut self, number: usize, host: Host) -> Result<()> {
        if self
            .cluster
            .etcd()
            .members()?
            .iter()
            .filter(|member| member.host != host && !member.is_learner)
            .count()
            < 2
        {
            bail!("skipped because this member's data may be needed");
        }
        self.cut(number, Rule::isolate(host))?;
        self.lab.power(host, false)?;
        self.lab.managed_etcd(host).wipe()
    }

    fn switchover(&mut self, from: Host, to: Option<Host>) -> Result<()> {
        self.post(from, "switchover", switchover_body(from, to))
    }

    /// Sends a POST request to an agent on a separate thread, because the response can take many seconds.
    fn post(&mut self, host: Host, endpoint: &'static str, body: Value) -> Result<()> {
        let (node, sender) = (self.cluster.node(host).clone(), self.responses.0.clone());
        self.request_threads.push(thread::spawn(move || {
            let text = match node.call(&format!("/{endpoint}"), Some(&body), REQUEST_TIMEOUT) {
                Ok(response) => format!("{}: {}", response.code, response.text.trim()),
                Err(error) => format!("{error:#}"),
            };
            let _ = sender.send(format!("{host} responded to /{endpoint}: {text}"));
        }));
        Ok(())
    }

    fn cut(&mut self, number: usize, rules: Vec<Rule>) -> Result<()> {
        self.rules.insert(number, rules);
        self.set_rules()
    }

    /// Installs the rules of all active faults. Drop rules come before delay rules, because the first match
    /// applies.
    fn set_rules(&self) -> Result<()> {
        let mut all: Vec<Rule> = self.rules.values().flatten().cloned().collect();
        all.sort_by_key(|rule| rule.action != Action::Drop);
        self.lab.set_rules(all).map(drop)
    }

    fn kill(&self, host: Host, targets: &[Target]) -> Result<()> {
        self.signal(host, targets, Signal::Kill)
    }

    fn signal(&self, host: Host, targets: &[Target], signal: Signal) -> Result<()> {
        self.lab.signal(host, targets, signal).map(drop)
    }
}

fn switchover_body(from: Host, to: Option<Host>) -> Value {
    match to {
        Some(to) => json!({ "leader": from.to_string(), "candidate": to.to_string() }),
        None => json!({ "leader": from.to_string() }),
    }
}

/// A majority of the nodes: `host` and the next one.
fn majority(host: Host) -> [Host; 2] {
    let next = NODES.iter().position(|node| *node == host).map_or(0, |at| (at + 1) % NODES.len());
    [host, NODES[next]]
}

fn targets(victim: Victim) -> &'static [Target] {
    match victim {
        Victim::Postmaster => &[Target::Postmaster],
        Victim::Backends => &[Target::Backends],
        Victim::Checkpointer => &[Target::Checkpointer],
        Victim::Agent => &[Target::Agent],
        Victim::Guard => &[Target::Guard],
        Victim::AgentAndGuard => &[Target::Guard, Target::Agent],
        Victim::Etcd => &[Target::Etcd],
    }
}

/// The network rules that implement a fault on `host`.
fn rules(network_fault: NetworkFault, host: Host) -> Vec<Rule> {
    let both = Rule::isolate(host);
    let with = |change: &dyn Fn(Rule) -> Rule| both.iter().cloned().map(change).collect::<Vec<Rule>>();
    match network_fault {
        NetworkFault::CutOff => both,
        NetworkFault::Outbound => both[..1].to_vec(),
        NetworkFault::Inbound => both[1..].to_vec(),
        NetworkFault::Etcd => with(&|rule| Rule { ports: ETCD_PORTS.to_vec(), ..rule }),
        NetworkFault::Slow { millis } => with(&|rule| Rule { action: Action::Delay { millis }, ..rule }),
        NetworkFault::Replication => replication_rules(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Peer;

    #[test]
    fn network_rules_match_direction_and_ports() {
        let outbound = rules(NetworkFault::Outbound, Host(1));
        assert_eq!((outbound.len(), outbound[0].from), (1, Peer::Only(Host(1))));
        let inbound = rules(NetworkFault::Inbound, Host(1));
        assert_eq!((inbound.len(), inbound[0].to), (1, Peer::Only(Host(1))));
        let replication = rules(NetworkFault::Replication, Host(1));
        let nodes = |peer| matches!(peer, Peer::Only(host) if NODES.contains(&host));
        assert_eq!(replication.len(), 4);
        assert!(replication.iter().all(|rule| nodes(rule.from) && nodes(rule.to) && rule.ports == [5432]));
    }

    #[test]
    fn a_majority_is_two_different_members() {
        assert_eq!(NODES.map(majority), [[Host(1), Host(2)], [Host(2), Host(3)], [Host(3), Host(1)]]);
    }
}
