//! What may be said on the command line.

use super::dsn;
use crate::control::switchover;
use clap::{Args, Parser, Subcommand, ValueEnum};
use jiff::Timestamp;
use std::ffi::OsString;
use std::path::PathBuf;

const EXIT_CODES: &str = "Exit codes: 0 done; 1 not done; 2 the command line makes no sense; 3 not known whether it was done; \
                          4 neither the store nor a member could be reached";

/// What is wanted of this program.
#[derive(Debug, Parser)]
#[command(name = "primacy", version, about = "Keeps a PostgreSQL cluster with exactly one primary", after_help = EXIT_CODES)]
pub struct Cli {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the agent of one member
    Agent {
        /// The member's configuration, as for Patroni; without it PATRONI_CONFIGURATION has the text, or the variables
        /// for its keys say everything
        config: Option<PathBuf>,
    },
    /// Check a configuration and what it needs on this host; nothing is touched
    Validate {
        /// As for the agent
        config: Option<PathBuf>,
        /// As for Patroni; ports in use are never a mistake
        #[arg(short = 'i', long)]
        ignore_listen_port: bool,
    },
    /// Write a configuration for a PostgreSQL that runs here
    GenerateConfig(GenerateArgs),
    /// List the members of a cluster
    List(ListArgs),
    /// List the members below the one they follow
    Topology(ListArgs),
    /// Print how to connect to the primary, or to another member
    Dsn(DsnArgs),
    /// Send SQL to the primary, or to another member, by psql
    Query(QueryArgs),
    /// Show how the primary moved, and what was lost on the way
    History(Shown),
    /// Show what happened at a member lately
    Events(EventsArgs),
    /// Say why this host's member did something, or nothing, at some time
    Explain(ExplainArgs),
    /// Move the primary to another member
    Switchover(SwitchoverArgs),
    /// Forget what is planned
    Flush(FlushArgs),
    /// Let a member lead that may lack commits, for when nobody can be elected
    Failover(FailoverArgs),
    /// Have all agents keep their hands off, to work on hosts, PostgreSQL or etcd
    Pause(PauseArgs),
    /// End a pause
    Resume {
        #[command(flatten)]
        cluster: Cluster,
        /// As for patronictl; all members are waited for in any case
        #[arg(long)]
        wait: bool,
    },
    /// Show the dynamic configuration of a cluster
    ShowConfig(Shown),
    /// Change the dynamic configuration: in an editor, unless options say how
    EditConfig(EditArgs),
    /// Let members read their configuration again, and put in force what can be; all if none is named
    Reload(ReloadArgs),
    /// Restart PostgreSQL, on one member after the other, on the primary last unless limits are lowered
    Restart(RestartArgs),
    /// Let a member give up its data, which is kept aside, and take a new copy; this file's member if none is named
    Reinit(ReinitArgs),
    /// Make the store anew from this member's copy, when it was wiped or restored from an old backup
    RebuildStore(RebuildArgs),
    /// Remove a cluster that is gone from the store; all members must be stopped
    Remove(RemoveArgs),
    /// Make data that Patroni has looked after, or nobody, part of a cluster; all members must be stopped
    Adopt(AdoptArgs),
    /// Print what a shell needs to complete commands and options
    Completions {
        /// For which shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for this program and for each of its commands
    Man {
        /// Into this folder
        dir: PathBuf,
    },
    /// Print the version; with the name of a cluster or of members also that of their agents and PostgreSQL
    Version(Members),
}

/// A PostgreSQL without a configuration.
#[derive(Debug, Args)]
pub struct GenerateArgs {
    /// Where to write it; to stdout without one
    pub file: Option<PathBuf>,
    /// How to connect to it as a superuser, in libpq's words
    #[arg(long, default_value = "dbname=postgres")]
    pub dsn: String,
    /// Where etcd is
    #[arg(long, value_name = "HOST:PORT,...", default_value = "127.0.0.1:2379")]
    pub etcd: String,
}

/// Which cluster.
#[derive(Debug, Args)]
pub struct Cluster {
    /// The configuration of any member of the cluster; else what PATRONICTL_CONFIG_FILE names, or the environment as for the agent
    #[arg(short = 'c', long = "config-file", env = "PRIMACY_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The cluster's name, which may be left out: nothing is done unless it is that of the configuration
    pub scope: Option<String>,
}

/// Some members of a cluster.
#[derive(Debug, Args)]
pub struct Members {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The members that are meant
    pub members: Vec<String>,
}

/// What to show, and how.
#[derive(Debug, Args)]
pub struct Shown {
    #[command(flatten)]
    pub cluster: Cluster,
    /// How to print it
    #[arg(short = 'o', visible_short_alias = 'f', long = "format", default_value = "pretty")]
    pub output: Output,
}

/// What to show of the members, and how often.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    pub shown: Shown,
    /// Show the columns that are empty, too
    #[arg(short = 'e', long)]
    pub extended: bool,
    /// Say what time it is, first
    #[arg(short = 't', long)]
    pub timestamp: bool,
    /// Show it again every 2 s
    #[arg(short = 'W')]
    pub again: bool,
    /// Show it again every so many seconds
    #[arg(short = 'w', long = "watch", value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    pub every: Option<u32>,
}

/// Whom to connect to.
#[derive(Debug, Args)]
pub struct DsnArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// A member with this role
    #[arg(short = 'r', long, default_value = "primary", conflicts_with = "member")]
    pub role: dsn::Role,
    /// This member
    #[arg(short = 'm', long)]
    pub member: Option<String>,
}

/// What to ask, and whom.
#[derive(Debug, Args)]
pub struct QueryArgs {
    #[command(flatten)]
    pub to: DsnArgs,
    /// The statement; without one, and without a file, psql asks for them
    #[arg(long, value_name = "SQL", conflicts_with = "file")]
    pub command: Option<String>,
    /// A file of statements
    #[arg(short = 'f', long)]
    pub file: Option<PathBuf>,
    /// The database
    #[arg(short = 'd', long, default_value = "postgres")]
    pub dbname: String,
    /// The role; without one it is the superuser of the configuration, with the password there
    #[arg(short = 'U', long)]
    pub username: Option<String>,
    /// What else psql is told: --csv, say
    #[arg(last = true)]
    pub psql: Vec<OsString>,
}

/// A cluster that is gone.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Don't ask: the cluster's name, as in the configuration
    #[arg(long, value_name = "SCOPE")]
    pub confirm: Option<String>,
}

/// How to print something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// A table
    Pretty,
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// Lines with a tab between two values, the names of the columns first
    Tsv,
}

/// Whose events, and how.
#[derive(Debug, Args)]
pub struct EventsArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The member; that of the configuration if none is named
    #[arg(long)]
    pub member: Option<String>,
    /// Go on with what happens from now on
    #[arg(short = 'f', long)]
    pub follow: bool,
    /// Print each as a line of JSON
    #[arg(long)]
    pub json: bool,
}

/// Something that happened.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// When: 2026-12-24T03:00:12+01:00, or without an offset by the clock of this host; now without it
    #[arg(long, value_name = "TIME", value_parser = switchover::time)]
    pub at: Option<Timestamp>,
    /// Show what it told so many seconds before and after
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    pub around: u32,
}

/// A switchover.
#[derive(Debug, Args)]
pub struct SwitchoverArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The present primary, so that nothing is done if it is another one by now
    #[arg(long, visible_alias = "primary")]
    pub leader: Option<String>,
    /// The primary to be; the best member if none is named
    #[arg(long)]
    pub candidate: Option<String>,
    /// Not now, but then: 2026-12-24T03:00+01:00, or without an offset by the clock of this host
    #[arg(long, value_name = "TIME", value_parser = switchover::time)]
    pub scheduled: Option<Timestamp>,
    /// Don't ask
    #[arg(long)]
    pub force: bool,
}

/// What is planned.
#[derive(Debug, Args)]
#[command(override_usage = "primacy flush [OPTIONS] [SCOPE] [MEMBERS]... <restart|switchover>")]
pub struct FlushArgs {
    #[command(flatten)]
    pub of: Members,
    /// As for patronictl; nothing is asked in any case
    #[arg(long)]
    pub force: bool,
}

/// A failover.
#[derive(Debug, Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The primary to be; the one that goes furthest if none is named
    #[arg(long)]
    pub candidate: Option<String>,
    /// Don't ask: the old primary is stopped for good, and what it alone has may be lost
    #[arg(long)]
    pub accept_loss: bool,
    /// As for patronictl; it accepts no loss
    #[arg(long)]
    pub force: bool,
}

/// A pause.
#[derive(Debug, Args)]
pub struct PauseArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// It ends by itself then: 2026-12-24T03:00+01:00, or without an offset by the clock of this host
    #[arg(long, value_name = "TIME", value_parser = switchover::time_to_come)]
    pub until: Option<Timestamp>,
    /// Why, for everybody who lists the members
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// As for patronictl; all members are waited for in any case
    #[arg(long)]
    pub wait: bool,
}

/// A change of the dynamic configuration.
#[derive(Debug, Args)]
pub struct EditArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Set one key, such as ttl=10 or postgresql.use_pg_rewind=true; without a value it is removed
    #[arg(short = 's', long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Set one parameter of PostgreSQL, such as work_mem=8MB
    #[arg(short = 'p', long, value_name = "PARAMETER=VALUE")]
    pub pg: Vec<String>,
    /// Change what this YAML file names; - reads it from stdin
    #[arg(long, value_name = "FILE")]
    pub apply: Option<PathBuf>,
    /// Put this YAML file in its place; - reads it from stdin
    #[arg(long, value_name = "FILE", conflicts_with = "apply")]
    pub replace: Option<PathBuf>,
    /// Don't show what changes
    #[arg(short = 'q', long)]
    pub quiet: bool,
    /// Don't ask
    #[arg(long)]
    pub force: bool,
}

/// A configuration to be read again.
#[derive(Debug, Args)]
pub struct ReloadArgs {
    #[command(flatten)]
    pub of: Members,
    /// Only those with this role
    #[arg(short = 'r', long, default_value = "any")]
    pub role: dsn::Role,
    /// As for patronictl; nothing is asked in any case
    #[arg(long)]
    pub force: bool,
}

/// Restarts of PostgreSQL.
#[derive(Debug, Args)]
pub struct RestartArgs {
    #[command(flatten)]
    pub of: Members,
    /// Only while a member has this role
    #[arg(short = 'r', long, default_value = "any")]
    pub role: dsn::Role,
    /// Only where a setting waits for it
    #[arg(long)]
    pub pending: bool,
    /// Only where PostgreSQL runs by an older version, as after an update to this one
    #[arg(long, value_name = "VERSION")]
    pub pg_version: Option<String>,
    /// Not now, but then: 2026-12-24T03:00+01:00, or without an offset by the clock of this host
    #[arg(long, value_name = "TIME", value_parser = switchover::time)]
    pub scheduled: Option<Timestamp>,
    /// How many seconds to wait for each; it goes on after that
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    pub timeout: u32,
    /// Don't ask
    #[arg(long)]
    pub force: bool,
}

/// A new copy.
#[derive(Debug, Args)]
pub struct ReinitArgs {
    #[command(flatten)]
    pub of: Members,
    /// Copy the primary, also if a standby has the tag clonefrom
    #[arg(long)]
    pub from_leader: bool,
    /// Don't ask; nothing that only this member has is given up
    #[arg(long)]
    pub force: bool,
    /// Don't ask: what only this member has may be lost
    #[arg(long)]
    pub accept_loss: bool,
    /// Tell what happens until the member follows the primary again
    #[arg(long)]
    pub wait: bool,
}

/// A store to be made anew.
#[derive(Debug, Args)]
pub struct RebuildArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Don't ask: all agents are stopped, and what only other members have may be lost
    #[arg(long)]
    pub accept_loss: bool,
}

/// A copy of data to be taken over.
#[derive(Debug, Args)]
pub struct AdoptArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Don't ask: all members are stopped, and what only others have may be lost
    #[arg(long)]
    pub accept_loss: bool,
}
