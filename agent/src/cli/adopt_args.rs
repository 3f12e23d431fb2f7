//! The arguments of the commands for a migration.

use clap::Args;
use std::path::PathBuf;

/// The arguments of `adopt`.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// Take over a paused Patroni cluster without stopping PostgreSQL
    #[arg(long)]
    pub running: bool,
    /// List all blockers, and the settings and pg_hba lines that would change; change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm that this member is off for good or will never be promoted, and proceed without it and its WAL
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// Hand this member of a paused cluster back to Patroni, without stopping PostgreSQL
    #[arg(long, conflicts_with_all = ["running", "dry_run", "accept_loss"])]
    pub revert: bool,
    /// Keep this member of a paused cluster in Consul's DNS until Patroni or the agent next starts; run it before stopping either
    #[arg(long, conflicts_with_all = ["running", "dry_run", "accept_loss", "revert", "exclude"])]
    pub hold_dns: bool,
    /// Only remove the data directory from Debian's clusters, so that pg_dropcluster and apt purge cannot delete it; PostgreSQL may be running
    #[arg(long, conflicts_with_all = ["running", "dry_run", "accept_loss", "revert", "exclude", "hold_dns"])]
    pub unregister: bool,
    /// Confirm that all members are stopped, and that transactions the first adopted member lacks may be lost
    #[arg(long, conflicts_with = "running")]
    pub accept_loss: bool,
}

/// The arguments of `generate-config`.
#[derive(Debug, Args)]
pub(crate) struct GenerateArgs {
    /// The file to create [default: stdout]
    pub file: Option<PathBuf>,
    /// libpq connection string for a superuser of the running server
    #[arg(long, default_value = "dbname=postgres")]
    pub dsn: String,
    /// The etcd endpoints to put into the configuration
    #[arg(long, value_name = "HOST:PORT,...", default_value = "127.0.0.1:2379")]
    pub etcd: String,
    /// The cluster's name [default: the server's cluster_name, or main]
    #[arg(long)]
    pub scope: Option<String>,
    /// Convert the output of `stolonctl clusterdata read` or `stolonctl spec` instead; - reads stdin
    #[arg(long, value_name = "FILE", conflicts_with = "dsn")]
    pub stolon: Option<PathBuf>,
    /// The --data-dir of this host's Stolon keeper, which supplies the member's name, roles and data directory
    #[arg(long, value_name = "DIR", requires = "stolon")]
    pub keeper_dir: Option<PathBuf>,
}
