//! The subcommands of `primacy etcd`. The doc comments here are the text of `--help` and of the man pages.

use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum EtcdCommand {
    /// List etcd's members with their role, latency and database size; fails unless etcd accepts writes
    Status {
        #[command(flatten)]
        config: Config,
        /// Output format
        #[arg(short = 'o', long = "format", short_alias = 'f', alias = "output", default_value = "pretty")]
        format: Format,
    },
    /// Take this host out of the etcd cluster, and stop its etcd
    Leave {
        #[command(flatten)]
        config: Config,
        /// Do not ask for confirmation; the checks still apply
        #[arg(long)]
        force: bool,
    },
    /// Remove the etcd member of a host that is lost
    Remove {
        #[command(flatten)]
        config: Config,
        /// The member's name, ID or peer URL
        member: String,
        /// Do not ask for confirmation; the checks still apply
        #[arg(long)]
        force: bool,
    },
    /// Save a copy of etcd's database
    Snapshot {
        #[command(flatten)]
        config: Config,
        /// The file to create
        file: PathBuf,
    },
    /// Shrink the members' database files, one member at a time
    Defrag {
        #[command(flatten)]
        config: Config,
    },
    /// Replace an etcd cluster that has lost its quorum, and make this member the next primary
    ///
    /// Stop the agent and etcd on every host first. Run this on the member with the most recent PostgreSQL data,
    /// start its agent, and then start the others.
    Recover {
        #[command(flatten)]
        config: Config,
        /// Take the keys from this snapshot [default: this host's etcd data, else its newest snapshot]
        #[arg(long, value_name = "FILE")]
        snapshot: Option<PathBuf>,
        /// Check these hosts too, at this member's ports; needed if this host has no record of the members
        #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = host)]
        hosts: Vec<String>,
        /// Confirm that unreachable hosts stay stopped, and that transactions this member lacks may be lost
        #[arg(long)]
        accept_loss: bool,
    },
    /// Stop this host's etcd, if there is one; a running agent starts it again
    Stop {
        #[command(flatten)]
        config: Config,
    },
}

/// Parses a host name or an IP address.
pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let host = text.trim().trim_matches(['[', ']']);
    primacy_member::settings::is_host(host)
        .then(|| host.to_owned())
        .ok_or("expected a host name or an IP address, without a port")
}

/// The option that selects the configuration.
#[derive(Debug, Args)]
pub(crate) struct Config {
    /// This host's configuration file
    #[arg(short = 'c', long = "config-file", env = "PRIMACY_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A table
    Pretty,
    /// JSON
    Json,
}
