//! The kinds of faults that chaos runs and scenarios can inject.

use std::fmt;

use serde::Serialize;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// `kill -9` of a process. The agent and etcd are restarted at once.
    Killed(Victim),
    /// The agent is killed and stays down until the fault ends.
    AgentAway,
    /// The agent receives SIGTERM and stays down until the fault ends.
    AgentStopped,
    /// The agent is frozen with SIGSTOP.
    AgentFrozen,
    /// All PostgreSQL processes are frozen with SIGSTOP.
    PostgresFrozen,
    /// The host loses power.
    PowerLost,
    /// All processes of the host receive SIGTERM. The host is power-cycled when the fault ends.
    ShutDown,
    /// A network fault on the host.
    Network(NetworkFault),
    /// The host's etcd member is frozen.
    StoreFrozen,
    /// Two etcd members are frozen, so etcd has no quorum.
    StoreMajorityFrozen,
    /// All etcd members are killed and stay down until the fault ends.
    StoreAway,
    /// A switchover without a named candidate.
    Switchover,
    /// A switchover to the targeted standby.
    SwitchoverTo,
    /// A standby receives a re-clone request.
    Reinit,
    /// A member receives a request to restart PostgreSQL.
    Restart,
    /// A host loses power and returns with an empty data directory.
    Wiped,
    /// A host loses power and returns without its etcd directory.
    StoreWiped,
    /// The host's volume is full.
    DiskFull,
    /// The volumes of all hosts are full.
    AllDisksFull,
}

/// The processes that [`Kind::Killed`] kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Victim {
    /// PostgreSQL's postmaster.
    Postmaster,
    /// All PostgreSQL processes except the postmaster and the checkpointer.
    Backends,
    /// PostgreSQL's checkpointer.
    Checkpointer,
    /// The Primacy agent.
    Agent,
    /// The guard process.
    Guard,
    /// The agent and the guard at the same time.
    AgentAndGuard,
    /// The host's etcd member.
    Etcd,
}

/// A fault in one host's network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NetworkFault {
    /// All traffic from and to the host is dropped.
    CutOff,
    /// Incoming traffic is dropped.
    Inbound,
    /// Outgoing traffic is dropped.
    Outbound,
    /// etcd traffic from and to the host is dropped.
    Etcd,
    /// PostgreSQL traffic between the host and the other nodes is dropped.
    Replication,
    /// All traffic from and to the host is delayed.
    Slow {
        /// The delay in each direction, in milliseconds.
        millis: u64,
    },
}

/// The role of the node that a fault targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetRole {
    /// The primary at the time of injection.
    Primary,
    /// The first standby in host order.
    OneStandby,
    /// The second standby in host order.
    OtherStandby,
}

/// A fault with its schedule and target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedFault {
    /// The injection time, in milliseconds from the start of the round.
    pub at: u64,
    /// The time at which the fault is undone; equal to `at` for instantaneous faults.
    pub until: u64,
    /// The kind of fault.
    pub kind: Kind,
    /// The targeted node.
    #[serde(rename = "whom")]
    pub target: TargetRole,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Killed(victim) => write!(f, "{victim} killed"),
            Kind::AgentAway => f.write_str("agent killed and kept down"),
            Kind::AgentStopped => f.write_str("agent stopped with SIGTERM"),
            Kind::AgentFrozen => f.write_str("agent frozen"),
            Kind::PostgresFrozen => f.write_str("PostgreSQL frozen"),
            Kind::PowerLost => f.write_str("power lost"),
            Kind::ShutDown => f.write_str("SIGTERM to all processes"),
            Kind::Network(network_fault) => write!(f, "{network_fault}"),
            Kind::StoreFrozen => f.write_str("etcd frozen"),
            Kind::StoreMajorityFrozen => f.write_str("etcd frozen on this host and one other"),
            Kind::StoreAway => f.write_str("all etcd members killed and kept down"),
            Kind::Switchover => f.write_str("switchover requested"),
            Kind::SwitchoverTo => f.write_str("switchover to this node requested"),
            Kind::Reinit => f.write_str("re-clone requested"),
            Kind::Restart => f.write_str("restart requested"),
            Kind::StoreWiped => f.write_str("power lost and etcd directory removed"),
            Kind::DiskFull => f.write_str("volume full"),
            Kind::AllDisksFull => f.write_str("volumes of all hosts full"),
            Kind::Wiped => f.write_str("power lost and data directory removed"),
        }
    }
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Victim::Postmaster => "postmaster",
            Victim::Backends => "backends",
            Victim::Checkpointer => "checkpointer",
            Victim::Agent => "agent",
            Victim::Guard => "guard",
            Victim::AgentAndGuard => "agent and guard",
            Victim::Etcd => "etcd",
        })
    }
}

impl fmt::Display for NetworkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetworkFault::CutOff => f.write_str("partitioned from all hosts"),
            NetworkFault::Inbound => f.write_str("incoming packets dropped"),
            NetworkFault::Outbound => f.write_str("outgoing packets dropped"),
            NetworkFault::Etcd => f.write_str("etcd traffic dropped"),
            NetworkFault::Replication => f.write_str("replication traffic dropped"),
            NetworkFault::Slow { millis } => write!(f, "packets delayed by {millis} ms each way"),
        }
    }
}
