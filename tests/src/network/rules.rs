//! Rules that drop or delay packets. The first matching rule applies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::hosts::Host;
use super::packet::Packet;

/// One side of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// Matches every host.
    Any,
    /// Matches one host.
    Only(Host),
}

/// The effect of a rule on a matching packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Drops the packet.
    Drop,
    /// Delivers the packet after a delay.
    Delay {
        /// The delay in milliseconds.
        millis: u64,
    },
}

/// A rule for packets in one direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The sending host.
    pub from: Peer,
    /// The receiving host.
    pub to: Peer,
    /// Limits the rule to packets from or to these ports. An empty list matches all packets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
    /// The effect on matching packets.
    #[serde(rename = "act")]
    pub action: Action,
}

/// The switch's decision for one packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Deliver the packet immediately.
    Pass,
    /// Drop the packet.
    Drop,
    /// Deliver the packet after this delay.
    Delay(Duration),
}

impl Rule {
    /// Rules that drop all traffic from and to `host`, in that order.
    pub fn isolate(host: Host) -> Vec<Rule> {
        let (only, any) = (Peer::Only(host), Peer::Any);
        vec![
            Rule { from: only, to: any, ports: Vec::new(), action: Action::Drop },
            Rule { from: any, to: only, ports: Vec::new(), action: Action::Drop },
        ]
    }

    fn matches(&self, packet: &Packet) -> bool {
        let port_matches = || match packet.ports {
            Some((source, destination)) => self.ports.iter().any(|port| [source, destination].contains(port)),
            None => false,
        };
        self.from.matches(packet.from)
            && self.to.matches(packet.to)
            && (self.ports.is_empty() || port_matches())
    }
}

impl Peer {
    fn matches(self, host: Host) -> bool {
        match self {
            Peer::Any => true,
            Peer::Only(only) => only == host,
        }
    }
}

/// Applies the first rule that matches the packet. Without a match, the packet passes.
pub fn verdict(rules: &[Rule], packet: &Packet) -> Verdict {
    match rules.iter().find(|rule| rule.matches(packet)).map(|rule| rule.action) {
        None => Verdict::Pass,
        Some(Action::Drop) => Verdict::Drop,
        Some(Action::Delay { millis }) => Verdict::Delay(Duration::from_millis(millis)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(from: u8, to: u8, ports: (u16, u16)) -> Packet {
        Packet { from: Host(from), to: Host(to), ports: Some(ports) }
    }

    #[test]
    fn an_isolated_host_neither_sends_nor_receives() {
        let rules = Rule::isolate(Host(1));
        assert_eq!(verdict(&rules, &packet(1, 2, (1, 2))), Verdict::Drop);
        assert_eq!(verdict(&rules, &packet(3, 1, (1, 2))), Verdict::Drop);
        assert_eq!(verdict(&rules, &packet(3, 2, (1, 2))), Verdict::Pass);
    }

    #[test]
    fn rule_can_match_one_direction_and_some_ports() {
        let (from, to) = (Peer::Only(Host(1)), Peer::Only(Host(2)));
        let rules = [Rule { from, to, ports: vec![2379, 2380], action: Action::Delay { millis: 600 } }];
        let late = Verdict::Delay(Duration::from_millis(600));
        assert_eq!(verdict(&rules, &packet(1, 2, (40_000, 2379))), late);
        assert_eq!(verdict(&rules, &packet(1, 2, (2380, 40_000))), late);
        assert_eq!(verdict(&rules, &packet(1, 2, (40_000, 5432))), Verdict::Pass);
        assert_eq!(verdict(&rules, &packet(2, 1, (40_000, 2379))), Verdict::Pass);
    }
}
