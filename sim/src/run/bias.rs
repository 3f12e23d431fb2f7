//! Biases a run toward rare transitions: it adds faults right after the events that it has seldom seen.
//!
//! A fault at a random time almost always meets an idle cluster. Most bugs need one during an election, a handover or a rewind.
//! The added faults become part of the plan, which then replays the same run without the bias.

use super::labels::event_label;
use crate::invariants::succession;
use crate::plan::{FaultKind, PlanSettings, PlannedFault};
use crate::rng::Rng;
use crate::world::World;
use crate::world::event::{HostId, Site};
use primacy_core::Event;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The faults that a run has added. They are shared, because an engine consumes the run.
pub(crate) type AddedFaults = Arc<Mutex<Vec<PlannedFault>>>;

/// The faults that may follow an event. Those that are listed twice are chosen more often.
const KINDS: [fn(HostId) -> FaultKind; 26] = [
    FaultKind::AgentDies,
    FaultKind::AgentDiesAfterOrder,
    FaultKind::AgentDiesRewinding,
    FaultKind::AgentFreezes,
    FaultKind::AgentFreezesAsking,
    FaultKind::AgentStops,
    FaultKind::HostDies,
    FaultKind::HostSuspends,
    FaultKind::HostCutOff,
    FaultKind::HostCutOff,
    FaultKind::StoreCutOff,
    FaultKind::PostgresDies,
    FaultKind::PostgresHangs,
    FaultKind::PostgresRefuses,
    FaultKind::WalStalls,
    FaultKind::WalStalls,
    FaultKind::WatchBreaks,
    FaultKind::OperatorImpatient,
    |host| FaultKind::LinkCut(Site::Store, Site::Host(host)),
    |host| FaultKind::LinkCut(Site::Host(host), Site::Store),
    |host| FaultKind::Switchover(host, None),
    |host| FaultKind::Reinit(host, false),
    |_| FaultKind::StoreDown,
    |_| FaultKind::WalRecycled,
    FaultKind::StorageSlow,
    |host| FaultKind::Failover(host, true),
];

/// The most added faults that are pending or active at once. With more, the cluster only waits for their end.
const CONCURRENT_MAX: usize = 3;

#[derive(Clone)]
pub(super) struct Bias {
    rng: Rng,
    /// The chance, per thousand, of a fault after the first event of its kind. After the Nth it is divided by the root of N.
    chance: u32,
    /// The few kinds of fault that this run adds, so that the same ones meet many times.
    kinds: Vec<fn(HostId) -> FaultKind>,
    /// The end of each added fault that is not over yet, in milliseconds.
    ends_ms: Vec<u64>,
    /// How often each role has emitted each kind of event.
    seen: BTreeMap<(&'static str, &'static str), u32>,
    pub(super) added: AddedFaults,
}

impl Bias {
    pub(super) fn new(seed: u64) -> Bias {
        let mut rng = Rng::new(seed.rotate_left(56));
        let chance = rng.between(200, 900) as u32;
        let count = rng.between(2, 6);
        let mut kinds: Vec<_> =
            (0..count).map(|_| KINDS[rng.between(0, KINDS.len() as u64 - 1) as usize]).collect();
        // Lost writes exempt the commits that they affect from the invariants.
        if rng.permille(50) {
            kinds.push(FaultKind::HostDiesForgetting);
        }
        Bias { rng, chance, kinds, ends_ms: Vec::new(), seen: BTreeMap::new(), added: AddedFaults::default() }
    }

    /// Counts an event, and may return a fault for the host that has emitted it, for the leader, or for any host.
    pub(super) fn fault_after(
        &mut self,
        world: &World,
        settings: &PlanSettings,
        emitter: HostId,
        event: &Event,
    ) -> Option<PlannedFault> {
        let role = world.hosts[usize::from(emitter)].node().map_or("", |node| node.role().label());
        let (seen, rng) = (self.seen.entry((role, event_label(event))).or_default(), &mut self.rng);
        *seen += 1;
        let now_ms = world.now / 1_000;
        self.ends_ms.retain(|end| *end > now_ms);
        if self.ends_ms.len() >= CONCURRENT_MAX || !rng.permille(self.chance / seen.isqrt()) {
            return None;
        }
        let host = match rng.between(0, 3) {
            0 => rng.between(0, u64::from(settings.hosts()) - 1) as HostId,
            1 => succession::last_leader(world).unwrap_or(emitter),
            _ => emitter,
        };
        let mut up_to = |limits: [u64; 3]| {
            let limit = limits[rng.between(0, 2) as usize];
            rng.between(1, limit)
        };
        let delay_ms = up_to([5, 200, 2 * settings.ttl_ms]);
        let for_ms = up_to([settings.ttl_ms / 5, 2 * settings.ttl_ms, 4 * settings.ttl_ms]);
        let what = self.kinds[rng.between(0, self.kinds.len() as u64 - 1) as usize](host);
        self.ends_ms.push(now_ms + delay_ms + for_ms);
        Some(PlannedFault { at_ms: now_ms + delay_ms, for_ms, what })
    }
}
