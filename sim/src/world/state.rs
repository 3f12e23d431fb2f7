//! The state of a world and its basic queries.

use super::bounds::{Bounds, EventCounts};
use super::event::{HostId, MessageId, Site};
use super::ghost::GhostState;
use super::host::{Agent, Clock, Envelope, Host, SimGuard};
use super::layout::Layout;
use super::postgres::Postgres;
use super::store::Store;
use primacy_core::instance::PersistentState;
use primacy_core::store::View;
use primacy_core::{Config, Epoch, Incarnation, Name, Time};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The constant parameters of a world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The configuration of each host's node. Its length is the number of hosts.
    pub configs: Vec<Arc<Config>>,
    /// The members' sites and `replicatefrom` tags.
    pub layout: Layout,
    /// Set for models: steps within a host take no time, and watch events arrive at once or not at all.
    pub instant: bool,
    /// Whether an external driver runs the nodes. The world then holds clones, updated after each input.
    pub outside: bool,
    /// The limits on the events that [`World::events`] lists.
    pub bounds: Bounds,
}

/// Hashes nothing: the setup is the same for all states of a model, and states are hashed millions of times.
impl std::hash::Hash for Setup {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

impl Setup {
    /// The name of the member on this host.
    pub fn name(&self, host: HostId) -> &Name {
        &self.configs[usize::from(host)].me
    }

    /// The host of this name.
    pub fn host(&self, name: &Name) -> Option<HostId> {
        self.configs.iter().position(|config| config.me == *name).and_then(|at| u8::try_from(at).ok())
    }
}

/// The complete state of a simulated cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    /// The constant parameters.
    pub setup: Arc<Setup>,
    /// True time: microseconds in the simulator, ticks in a model.
    pub now: u64,
    /// The store.
    pub store: Store,
    /// The hosts.
    pub hosts: Vec<Host>,
    /// The messages in flight, oldest first.
    pub flights: Vec<Envelope>,
    /// The ID of the next message.
    pub next_flight: MessageId,
    /// The directed links that drop all messages.
    pub cuts: BTreeSet<(Site, Site)>,
    /// Whether maintenance mode is on in the cluster's settings.
    pub paused: bool,
    /// The last backup of the store.
    pub backup: Option<Arc<View>>,
    /// The history that the invariants need.
    pub record: GhostState,
    /// How often each bounded event has happened (models only).
    pub spent: EventCounts,
}

impl World {
    /// An empty cluster: hosts with power, no agent running yet, no data.
    pub fn new(setup: Arc<Setup>) -> World {
        let hosts = (0..setup.configs.len()).map(|host| Host {
            last_seen: None,
            up: true,
            suspended: false,
            clock: Clock::default(),
            agent: Agent::Down,
            freezes_asking: false,
            has_long_transaction: false,
            dies_rewinding: false,
            impatient: false,
            consents: false,
            given_up: None,
            heard_of_lease: 0,
            quiet: 0,
            patient: false,
            trusting: false,
            paused: false,
            closed: false,
            doubts: Epoch(0),
            elected: Epoch(0),
            starts: 0,
            boot: Incarnation(1_000 * (host as u64 + 1)),
            guard: SimGuard::IDLE,
            postgres: Postgres::default(),
            saved: PersistentState::default(),
            order: None,
            rewinds: false,
            waiting: Vec::new(),
            asked: Vec::new(),
        });
        World {
            now: 0,
            store: Store::default(),
            hosts: hosts.collect(),
            flights: Vec::new(),
            next_flight: 0,
            cuts: BTreeSet::new(),
            paused: false,
            backup: None,
            record: GhostState::default(),
            spent: EventCounts::default(),
            setup,
        }
    }

    /// The current time on this host's clock.
    pub fn local(&self, host: HostId) -> Time {
        self.hosts[usize::from(host)].clock.at(self.now)
    }

    /// Mutable access to a host.
    pub fn host(&mut self, host: HostId) -> &mut Host {
        &mut self.hosts[usize::from(host)]
    }

    /// Whether a message can pass from one site to the other.
    #[inline]
    pub fn passes(&self, from: Site, to: Site) -> bool {
        let awake = |site: Site| match site {
            Site::Host(host) => self.hosts[usize::from(host)].awake(),
            Site::Store => true,
        };
        awake(from) && awake(to) && (self.cuts.is_empty() || !self.is_cut(from, to))
    }

    /// Kept out of line, so that the common case without any cut link is inlined.
    #[inline(never)]
    fn is_cut(&self, from: Site, to: Site) -> bool {
        self.cuts.contains(&(from, to))
    }
}
