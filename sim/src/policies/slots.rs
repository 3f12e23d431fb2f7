//! Invariant I23: a member has a replication slot while it is present, and for exactly `member_slots_ttl` afterwards.
//! No slot is created for a member that the agent has never seen and that cannot be elected.
//!
//! Each running agent plans its slots with [`primacy_core::policy::slots`] from its own view of the store. Besides the
//! world's crashes, member keys expire at random although their agents are running.

use crate::rng::Rng;
use crate::world::World;
use primacy_core::policy::slots::SlotRetention;
use primacy_core::{Incarnation, Name, Node, Span, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The state of each host's running agent, by host number.
#[derive(Clone, Debug, Default)]
pub(super) struct Check {
    agents: BTreeMap<usize, Agent>,
}

/// One agent's policy state, and the checker's own record of what that agent has observed.
#[derive(Clone, Debug)]
struct Agent {
    incarnation: Incarnation,
    ttl: Span,
    retention: SlotRetention,
    seen: BTreeSet<Name>,
    /// The time until which each known member is entitled to a slot if it stays absent.
    expires: BTreeMap<Name, Time>,
}

impl Check {
    pub(super) fn advance(&mut self, world: &World, rng: &mut Rng) -> Result<(), String> {
        let running = world.hosts.iter().filter_map(|host| host.running());
        let present = running.filter(|_| !rng.permille(200)).map(|node| node.config().me.clone()).collect();
        for (index, host) in world.hosts.iter().enumerate() {
            let Some(node) = host.running() else { continue };
            if self.agents.get(&index).is_none_or(|agent| agent.incarnation != host.boot) {
                let agent = Agent {
                    incarnation: host.boot,
                    ttl: Span::secs(rng.between(0, 10)),
                    retention: SlotRetention::default(),
                    seen: BTreeSet::new(),
                    expires: BTreeMap::new(),
                };
                self.agents.insert(index, agent);
            }
            if let Some(agent) = self.agents.get_mut(&index) {
                agent.check(Time(world.now), node, &present)?;
            }
        }
        Ok(())
    }
}

impl Agent {
    fn check(&mut self, now: Time, node: &Node, present: &BTreeSet<Name>) -> Result<(), String> {
        let (me, view) = (&node.config().me, node.view());
        self.seen.extend(present.iter().cloned());
        let plan = self.retention.plan(now, view, present, &self.seen, self.ttl);
        self.expires.retain(|name, _| self.seen.contains(name) || view.members.contains_key(name));
        self.expires.extend(present.iter().map(|name| (name.clone(), now + self.ttl)));
        for name in view.members.keys() {
            self.expires.entry(name.clone()).or_insert(now + self.ttl);
        }
        for (name, expires) in &self.expires {
            let entitled = present.contains(name) || now < *expires;
            let (created, kept) = (plan.create.contains(name), plan.keep_existing.contains(name));
            let electable = view
                .quorum_record
                .iter()
                .any(|it| it.leader == *name || it.quorum.members.contains_key(name));
            let needed = self.seen.contains(name) || electable;
            let violation = match (entitled, created || kept) {
                (true, false) => "drops the slot before member_slots_ttl has passed",
                (false, true) => "keeps the slot after member_slots_ttl has passed",
                (true, true) if created && !needed => {
                    "creates a slot although the member may have left long ago"
                }
                (true, true) if needed && !created => "does not create the slot that the member needs",
                _ => continue,
            };
            return Err(format!("for member {name}, {me} {violation}"));
        }
        Ok(())
    }
}
