//! The rows of the comparison.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::bench::system::System;
use crate::cluster::size::Size;

/// One measurement. The order is that of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Row {
    NetsplitIdle,
    NetsplitPgbench,
    SwitchoverIdle,
    SwitchoverPgbench,
    CrashPgbench,
    CrashRestart,
    SwitchoverProduction,
    SwitchoverWritesProduction,
    HostLossProduction,
    CrashProduction,
    SwitchoverDirect,
    CrashDirect,
    RejoinAgent,
    RejoinDirect,
    ReturnPause,
    Cpu,
    ThroughputReads,
    ThroughputWrites,
    ThroughputConnections,
    Warming,
}

/// The phases of an outage.
pub(crate) const OUTAGE_PHASES: [&str; 4] = ["detection", "election", "promotion", "admission"];

/// The phases of a rejoin.
pub(crate) const REJOIN_PHASES: [&str; 3] = ["recovery", "rewind", "replay"];

/// The detail with the seconds from the end of the outage until 80 % of the former throughput.
pub(super) const RAMP: &str = "ramp";

/// The detail that marks [`RAMP`] as a lower bound.
pub(crate) const RAMP_UNFINISHED: &str = "ramp unfinished";

/// The detail with the transactions a second before the fault.
pub(crate) const FORMER_RATE: &str = "former tps";

impl Row {
    /// The size of the cluster on which the row is measured.
    pub(super) fn size(self) -> Size {
        match self {
            Row::SwitchoverProduction
            | Row::SwitchoverWritesProduction
            | Row::HostLossProduction
            | Row::CrashProduction
            | Row::Warming => Size::Production,
            _ => Size::Small,
        }
    }

    /// The name for `--only` and in JSON.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The name in tables.
    pub(super) fn title(self) -> &'static str {
        match self {
            Row::NetsplitIdle => "Netsplit, idle",
            Row::NetsplitPgbench => "Netsplit, pgbench",
            Row::SwitchoverIdle => "Switchover, idle",
            Row::SwitchoverPgbench => "Switchover, pgbench",
            Row::CrashPgbench => "Postmaster killed, pgbench",
            Row::CrashRestart => "Postmaster killed, pgbench; Patroni restarts in place",
            Row::SwitchoverProduction => "Switchover, production size",
            Row::SwitchoverWritesProduction => "Switchover, production size, heavy writes",
            Row::HostLossProduction => "Host loss, production size",
            Row::CrashProduction => "Postmaster killed, production size; Patroni restarts in place",
            Row::SwitchoverDirect => "Switchover, pgbench; PostgreSQL's steps, run directly",
            Row::CrashDirect => "Postmaster killed, pgbench; PostgreSQL's steps, run directly",
            Row::RejoinAgent => "Rejoin after a netsplit in a bulk load",
            Row::RejoinDirect => "The same steps, run directly",
            Row::ReturnPause => "Longest pause of commits while a former primary rejoins",
            Row::Cpu => "Idle agent CPU",
            Row::ThroughputReads => "Reads, relative to PostgreSQL without agents",
            Row::ThroughputWrites => "Writes, relative to PostgreSQL without agents",
            Row::ThroughputConnections => "New connections, relative to PostgreSQL without agents",
            Row::Warming => "Throughput with warm standbys, relative to that without",
        }
    }

    /// Whether the row measures a write outage.
    pub(crate) fn is_outage(self) -> bool {
        self <= Row::CrashProduction
    }

    /// Whether the row compares the throughput with that of PostgreSQL without agents.
    pub(crate) fn is_throughput(self) -> bool {
        matches!(self, Row::ThroughputReads | Row::ThroughputWrites | Row::ThroughputConnections)
    }

    /// The unit of the row's values.
    pub(super) fn unit(self) -> &'static str {
        if self.is_throughput() || matches!(self, Row::Cpu | Row::Warming) { "%" } else { "s" }
    }

    /// Whether the row also measures the time until the throughput is back.
    pub(crate) fn has_ramp(self) -> bool {
        self.is_outage() && self.size() == Size::Production
    }

    /// For a row that times PostgreSQL's steps of an outage without agents, the row that times the agents.
    pub(crate) fn with_agents(self) -> Option<Row> {
        match self {
            Row::SwitchoverDirect => Some(Row::SwitchoverPgbench),
            Row::CrashDirect => Some(Row::CrashPgbench),
            _ => None,
        }
    }

    /// Whether the row needs pgbench's tables.
    pub(super) fn is_loaded(self) -> bool {
        !matches!(self, Row::NetsplitIdle | Row::SwitchoverIdle | Row::Cpu)
    }

    /// Whether the row is measured on a cluster of this system.
    pub(super) fn applies_to(self, system: System) -> bool {
        match self {
            Row::CrashRestart => system == System::Patroni,
            Row::SwitchoverDirect
            | Row::CrashDirect
            | Row::RejoinAgent
            | Row::RejoinDirect
            | Row::ThroughputReads
            | Row::ThroughputWrites
            | Row::ThroughputConnections
            | Row::Warming => system == System::Primacy,
            _ => true,
        }
    }

    /// Whether `filter` is the row's name or the first words of it.
    pub(super) fn matches(self, filter: &str) -> bool {
        self.name().strip_prefix(filter).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    }

    /// Checks a value of `--only`.
    pub(crate) fn parse_filter(filter: &str) -> Result<String, String> {
        if Row::value_variants().iter().any(|row| row.matches(filter)) {
            return Ok(filter.to_owned());
        }
        let names: Vec<String> = Row::value_variants().iter().map(|row| row.name()).collect();
        Err(format!("use one of {}, or the first word of a name", names.join(", ")))
    }
}
