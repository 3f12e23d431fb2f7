//! The commands and their options. The doc comments here are the text of `--help` and of the man pages.

use super::adopt_args::{AdoptArgs, GenerateArgs};
use super::etcd_args::EtcdCommand;
use super::{help, provision};
use clap::{Args, Parser, Subcommand, ValueEnum};
use jiff::Timestamp;
use primacy_member::settings::{Endpoint, StoreUrl, parse_duration, parse_future_time, parse_time};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const AFTER_HELP: &str = "\
`primacy help COMMAND` describes a command. The manual is in
  /usr/share/doc/primacy/html/index.html  as a site with search
  /usr/share/primacy/docs/                as text

Exit codes:
  0  success
  1  refused or failed
  2  invalid command line
  3  outcome unknown: the request may have taken effect
  4  neither the store nor a member could be reached";

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(name = "primacy", version, about = "High availability for PostgreSQL: automatic failover with a single primary", after_help = AFTER_HELP)]
pub(crate) struct Cli {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a cluster with this host as its first member, and print the command that adds other hosts
    ///
    /// Writes a configuration with generated passwords, a cluster CA and quorum commit. As root on a systemd host, it
    /// also enables the service and waits for the primary. It can be repeated after an error or an interruption.
    Init(Box<super::init::InitArgs>),
    /// Add this host to a cluster, as a standby or a witness
    ///
    /// `primacy init` and `primacy token` print the complete command. It can be repeated at any time.
    Join(super::join::JoinArgs),
    /// Print the command that adds a host or a pooler, with a new token
    Token(TokenArgs),
    /// Replace the cluster CA with all keys, or the generated passwords, while the cluster runs
    ///
    /// Run it on one database member. After an error or an interruption, run it again to continue.
    Rotate(RotateArgs),
    /// Run a disposable cluster of three members on this machine until Ctrl-C
    Playground(super::playground::PlaygroundArgs),
    /// Run the agent that manages this host's PostgreSQL
    Agent {
        /// Configuration file or directory, in Patroni's format [default: PRIMACY_* and PATRONI_* environment
        /// variables, then /etc/primacy/primacy.yml]
        config: Option<PathBuf>,
    },
    /// Route clients to the primary and the standbys, and hold new connections during a failover
    Proxy(super::proxy::ProxyArgs),
    /// Configure and start the proxy on an application's host, and print its connection strings
    ///
    /// `primacy init`, `primacy join` and `primacy dsn --for proxy` print the complete command. This host needs neither
    /// PostgreSQL nor etcd. It receives nothing secret, except with --pooler, for which `primacy token --pooler` prints the command.
    SetupProxy(super::setup_proxy::SetupProxyArgs),
    /// Make all poolers replace their server connections, as after a schema migration
    ///
    /// Clients stay connected, and open transactions finish. This ends the error "cached plan must not change result type".
    ReconnectPoolers(ReconnectArgs),
    /// Check a configuration and its requirements on this host, without changing anything
    Validate {
        /// Configuration file or directory [default: PRIMACY_* and PATRONI_* environment variables, then
        /// /etc/primacy/primacy.yml]
        config: Option<PathBuf>,
        /// Do not check that the REST and PostgreSQL ports are free or held by this member
        #[arg(short = 'i', long)]
        ignore_listen_port: bool,
        /// Fail for every unknown key or PostgreSQL parameter, and not only for a likely misspelling
        #[arg(long)]
        strict: bool,
    },
    /// Generate a configuration from a running PostgreSQL server, or from a Stolon cluster specification
    GenerateConfig(GenerateArgs),
    /// List the members with their role, state and replication lag
    List(ListArgs),
    /// List the members as a tree, with the leader first
    Topology(ListArgs),
    /// Check the hosts, the cluster and the store, and give a remedy for each finding
    Doctor(DoctorArgs),
    /// Print the connection string of one member, or with --for the one that applications should use
    Dsn {
        #[command(flatten)]
        to: DsnArgs,
        /// Name all members, with the options that find the primary and notice a lost host
        #[arg(long = "for", conflicts_with_all = ["role", "member"])]
        client: Option<Client>,
    },
    /// Run SQL with psql on the primary or on another member
    Query(QueryArgs),
    /// Show past failovers and switchovers, and any transactions that they discarded
    History(FormatArgs),
    /// Show a member's recent events
    Events(EventsArgs),
    /// Explain the state and decisions of this host's member at a given time, from its journal
    Explain(ExplainArgs),
    /// Hand the primary role to a standby, without data loss
    Switchover(SwitchoverArgs),
    /// Cancel a scheduled restart or switchover
    Flush(FlushArgs),
    /// Force the promotion of a standby when no automatic failover is possible; may lose transactions
    Failover(FailoverArgs),
    /// Promote a standby cluster: stop replicating, and make the standby leader the primary
    PromoteCluster(PromoteArgs),
    /// Demote the cluster to a standby cluster: stop all writes, and replicate from another site
    DemoteCluster(DemoteArgs),
    /// Turn maintenance mode on: disable automatic failover, and leave PostgreSQL to the operator
    Pause(PauseArgs),
    /// Turn maintenance mode off
    Resume {
        #[command(flatten)]
        cluster: Cluster,
        /// Accepted for patronictl compatibility; the command always waits for all members
        #[arg(long)]
        wait: bool,
    },
    /// Show the cluster's dynamic configuration
    ShowConfig(FormatArgs),
    /// Change the cluster's dynamic configuration, with options or in an editor
    #[command(after_help = help::EDIT_CONFIG_EXAMPLES)]
    EditConfig(EditArgs),
    /// Make members reload their configuration files [default: all members]
    Reload(ReloadArgs),
    /// Restart PostgreSQL on one member at a time [default: all members]
    ///
    /// The primary restarts last. It restarts first if the pending changes only lower limits such as
    /// max_connections. With --rolling, a switchover takes the place of the primary's restart.
    Restart(RestartArgs),
    /// Make this host's running agent and guard switch to the installed executable
    ///
    /// PostgreSQL keeps running in its role. No session ends, except those through a proxy inside the agent. Run this as root or
    /// as the agent's user. To upgrade PostgreSQL to a later major version, use `primacy upgrade-postgres`.
    #[command(after_help = help::UPGRADE_EXAMPLES)]
    Upgrade(UpgradeArgs),
    /// Upgrade the whole cluster to a later major version of PostgreSQL
    ///
    /// It checks every member and rehearses the upgrade first. Writes then pause while pg_upgrade runs. No table is copied.
    /// The switch to the new version is irreversible: after it, only a restore returns to the old version.
    #[command(after_help = help::UPGRADE_POSTGRES_EXAMPLES)]
    UpgradePostgres(UpgradePostgresArgs),
    /// Delete the outdated pods of a StatefulSet with the update strategy OnDelete
    ///
    /// It deletes the standbys' pods first, and none while a member is down. The Helm chart runs this in a Job, because the
    /// command would end with a member's pod.
    ReplacePods(Cluster),
    /// Re-clone a standby and quarantine its old data directory [default: this configuration's member]
    Reinit(ReinitArgs),
    /// Set up, take, list and verify backups with pgBackRest
    #[command(subcommand, after_help = help::BACKUP_EXAMPLES)]
    Backup(super::backup_args::BackupCommand),
    /// Restore a copy of the database beside the running cluster, also for point-in-time recovery
    ///
    /// The copy is a separate server on this host, with a private socket. It changes nothing in the cluster or in the repository
    /// until --accept makes it the data of the whole cluster.
    #[command(after_help = help::RESTORE_EXAMPLES)]
    Restore(super::backup_args::RestoreArgs),
    /// Show, follow or abort the rolling restart, rotation, restore or major upgrade that is in progress
    Procedure(ProcedureArgs),
    /// Show and administer etcd
    #[command(subcommand)]
    Etcd(EtcdCommand),
    /// Recreate the cluster's keys from this member's data, after the store was wiped or restored from a
    /// backup
    RebuildStore(RebuildArgs),
    /// Record that members have been removed for good, so that doctor does not report them as down
    Forget(Members),
    /// Delete a stopped cluster's keys from the store
    Remove(RemoveArgs),
    /// Take over a cluster from Patroni, Stolon or pg_auto_failover, or a standalone server
    ///
    /// With --running, pause and stop Patroni, run this on each standby and then on the primary, start the agents and
    /// resume. Otherwise stop PostgreSQL on all members, run this on the last primary, start its agent, and then run
    /// it on each standby.
    Adopt {
        #[command(flatten)]
        cluster: Cluster,
        #[command(flatten)]
        args: AdoptArgs,
    },
    /// Print a shell completion script
    Completions {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write man pages for all commands
    Man {
        /// The output directory
        dir: PathBuf,
    },
    /// Print this program's version and, given a cluster or member names, the members' versions
    Version(Members),
}

/// The arguments that select a cluster.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Cluster {
    /// Configuration file of any member, or of patronictl [default: PATRONICTL_CONFIG_FILE, then the agent's
    /// environment variables, then /etc/primacy/primacy.yml, then ~/.config/patroni/patronictl.yaml]
    #[arg(short = 'c', long = "config-file", env = "PRIMACY_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Use this store instead of the configured one, as etcd3://, consul:// or zookeeper://HOST:PORT/NAMESPACE
    #[arg(long, alias = "dcs", value_name = "URL")]
    pub dcs_url: Option<StoreUrl>,
    /// Do not verify the certificates of the members' REST APIs
    #[arg(short = 'k', long)]
    pub insecure: bool,
    /// The cluster's name; with a member's configuration, it must match that
    pub scope: Option<String>,
}

/// The arguments that select members of a cluster.
#[derive(Debug, Args)]
pub(crate) struct Members {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Member names
    pub members: Vec<String>,
}

/// The arguments of `restart`.
#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    #[command(flatten)]
    pub of: Members,
    /// Restart only members with this role
    #[arg(short = 'r', long, default_value = "any")]
    pub role: Role,
    /// Restart only members with a changed parameter that requires a restart
    #[arg(long)]
    pub pending: bool,
    /// Restart only members whose running PostgreSQL is older than this version
    #[arg(long, value_name = "VERSION")]
    pub pg_version: Option<String>,
    /// Restart the standbys, then switch over instead of restarting the primary in place
    #[arg(long, conflicts_with = "scheduled")]
    pub rolling: bool,
    /// Schedule it for this time, such as 2026-12-24T03:00+01:00; local time if it has no offset
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub scheduled: Option<Timestamp>,
    /// How long to wait for each member; a restart that takes longer continues in the background
    #[arg(long, value_name = "DURATION", default_value = "300s", value_parser = positive_seconds)]
    pub timeout: u32,
    /// Do not ask for confirmation
    #[arg(long)]
    pub force: bool,
}

/// The arguments of `token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// How long the token is valid
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = provision::duration)]
    pub ttl: Duration,
    /// Print a token for `primacy setup-proxy --pooler`, which cannot add a member
    #[arg(long, conflicts_with = "revoke")]
    pub pooler: bool,
    /// Revoke all tokens that have been issued, instead of printing a new one
    #[arg(long, conflicts_with = "ttl")]
    pub revoke: bool,
    /// Output format
    #[arg(short = 'o', long = "format", default_value = "pretty")]
    pub output: provision::Format,
}

/// The arguments of `reconnect-poolers`.
#[derive(Debug, Args)]
pub(crate) struct ReconnectArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Output format
    #[arg(short = 'o', long = "format", default_value = "pretty")]
    pub output: provision::Format,
}

/// The credentials that `rotate` replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Credential {
    /// The cluster CA, each host's key and certificate, and so all join tokens
    Ca,
    /// The passwords of the REST API and of the superuser, replication and rewind roles
    Passwords,
    /// Both; use this after a leak, because each gives access to the other
    All,
}

/// The arguments of `rotate`.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// The credentials to replace
    pub credential: Credential,
    #[command(flatten)]
    pub cluster: Cluster,
    /// Do not wait before the servers use the new CA: the clients have the new ca.crt, or verify no certificates
    #[arg(long)]
    pub clients_ready: bool,
    /// Continue without this host, which is down; it loses its access
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// Do not ask for confirmation of the hosts
    #[arg(long)]
    pub force: bool,
}

/// The arguments of `upgrade`.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// How long to wait for a clone, rewind, restart, switchover or callback in progress
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = positive_seconds)]
    pub timeout: u32,
    /// Used by the running agent: check that this executable can replace an agent with the command line after `--`
    #[arg(long, hide = true)]
    pub preflight: bool,
    #[arg(last = true, hide = true, requires = "preflight")]
    pub agent: Vec<OsString>,
}

/// The arguments of commands with a choice of output format.
#[derive(Debug, Args)]
pub(crate) struct FormatArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Output format
    #[arg(short = 'o', visible_short_alias = 'f', long = "format", default_value = "pretty")]
    pub output: Output,
}

const DOCTOR_EXIT_CODES: &str = "\
Exit codes, as for a Nagios plugin:
  0  no finding
  1  at least one warning
  2  at least one critical finding
  3  no finding, but a check could not run";

/// The arguments of `doctor`.
#[derive(Debug, Args)]
#[command(after_help = DOCTOR_EXIT_CODES)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub shown: FormatArgs,
    /// Also show the checks that passed or were skipped
    #[arg(short = 'v', long)]
    pub verbose: bool,
    /// Ignore a check (etcd.fsync), a group (etcd), or either for one member (host.disk:db3, all:db3)
    #[arg(long, value_name = "CHECK[:MEMBER],...", value_delimiter = ',')]
    pub skip: Vec<String>,
}

/// The arguments of `list` and `topology`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub shown: FormatArgs,
    /// Also show empty columns
    #[arg(short = 'e', long)]
    pub extended: bool,
    /// Show only the members of this site
    #[arg(long)]
    pub site: Option<String>,
    /// Print the current time before the list
    #[arg(short = 't', long)]
    pub timestamp: bool,
    /// Refresh every 2 seconds
    #[arg(short = 'W')]
    pub watch: bool,
    /// Refresh at this interval
    #[arg(short = 'w', long = "watch", value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    pub watch_interval: Option<u32>,
    #[command(flatten)]
    pub fallback: Fallback,
}

/// The arguments of commands that work without the store.
#[derive(Debug, Args)]
pub(crate) struct Fallback {
    /// The REST address of an agent to ask if the store is unreachable, besides the configured member and those seen last
    #[arg(long = "agent", value_name = "[https://]HOST:PORT")]
    pub agents: Vec<Endpoint>,
}

/// A role by which members are selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    /// The primary
    #[value(alias = "leader", alias = "standby-leader", alias = "master")]
    Primary,
    /// A standby
    #[value(alias = "standby")]
    Replica,
    /// Any member
    Any,
}

/// The arguments that select one member to connect to.
#[derive(Debug, Args)]
pub(crate) struct DsnArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Connect to a member with this role
    #[arg(short = 'r', long, default_value = "primary", conflicts_with = "member")]
    pub role: Role,
    /// Connect to this member
    #[arg(short = 'm', long)]
    pub member: Option<String>,
    #[command(flatten)]
    pub fallback: Fallback,
}

/// The program for which `dsn` describes the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Client {
    /// Keywords and values for libpq, as in psql and psycopg
    Libpq,
    /// A URI for libpq
    Uri,
    /// A URL for pgJDBC
    Jdbc,
    /// The command that sets up the proxy on an application's host
    Proxy,
}

/// The arguments of `query`.
#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    pub to: DsnArgs,
    /// The SQL to run; without it and --file, psql reads from stdin
    #[arg(long, value_name = "SQL", conflicts_with = "file")]
    pub command: Option<String>,
    /// Run the SQL in this file
    #[arg(short = 'f', long)]
    pub file: Option<PathBuf>,
    /// The database to connect to
    #[arg(short = 'd', long, default_value = "postgres")]
    pub dbname: String,
    /// The user to connect as [default: the configured superuser, with its password]
    #[arg(short = 'U', long)]
    pub username: Option<String>,
    /// Further options for psql, such as --csv
    #[arg(last = true)]
    pub psql: Vec<OsString>,
}

/// The arguments of `remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Confirm with the cluster's name instead of being asked for it
    #[arg(long, value_name = "SCOPE")]
    pub confirm: Option<String>,
    /// A backup will be restored next; until then, no member creates an empty cluster
    #[arg(long)]
    pub for_restore: bool,
    /// Confirm that this member, which cannot be reached, is off and stays off
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
}

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Readable text
    Pretty,
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// Tab-separated values with a header line
    Tsv,
}

/// The arguments of `events`.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The member to query [default: this configuration's member]
    #[arg(long)]
    pub member: Option<String>,
    /// Keep printing new events
    #[arg(short = 'f', long)]
    pub follow: bool,
    /// Output format; JSON has one event per line
    #[arg(short = 'o', long = "format", default_value = "pretty", default_value_if("json", "true", "json"))]
    pub output: provision::Format,
    /// The same as -o json
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

/// The arguments of `explain`.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The time to explain, such as 2026-12-24T03:00:12+01:00; local time if it has no offset [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub at: Option<Timestamp>,
    /// Show the events up to this many seconds before and after that time
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    pub around: u32,
}

/// The arguments of `switchover`.
#[derive(Debug, Args)]
pub(crate) struct SwitchoverArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The current primary; the switchover is refused if another member is the primary
    #[arg(long, visible_alias = "primary")]
    pub leader: Option<String>,
    /// The standby to promote [default: the best available standby, in the primary's site if possible]
    #[arg(long)]
    pub candidate: Option<String>,
    /// Promote the best standby of this site
    #[arg(long, conflicts_with = "candidate")]
    pub site: Option<String>,
    /// Schedule it for this time, such as 2026-12-24T03:00+01:00; local time if it has no offset
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub scheduled: Option<Timestamp>,
    /// Do not ask for confirmation, and abort the transactions through PgBouncer that outlast drain_timeout
    #[arg(long)]
    pub force: bool,
    /// Do not ask for confirmation, and switch over even if that empties unlogged tables or loses replication
    /// slots
    #[arg(long)]
    pub accept_loss: bool,
}

/// The arguments of `flush`.
#[derive(Debug, Args)]
#[command(override_usage = "primacy flush [OPTIONS] [SCOPE] [MEMBERS]... <restart|switchover>")]
pub(crate) struct FlushArgs {
    #[command(flatten)]
    pub of: Members,
    /// Accepted for patronictl compatibility; the command never asks for confirmation
    #[arg(long)]
    pub force: bool,
}

/// The arguments of `failover`.
#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The standby to promote [default: the one with the most WAL]
    #[arg(long)]
    pub candidate: Option<String>,
    /// Confirm that the old primary is stopped and will stay stopped, and that transactions only it has may
    /// be lost
    #[arg(long)]
    pub accept_loss: bool,
    /// Give up the WAL that this running member has and the candidate lacks
    #[arg(long, value_name = "NAME")]
    pub exclude: Vec<String>,
    /// Accepted for patronictl compatibility; it does not imply --accept-loss
    #[arg(long)]
    pub force: bool,
}

/// The arguments of `promote-cluster`, which `demote-cluster` has too.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// How long to wait for the leader's new role; the change continues in the background after that
    #[arg(long, value_name = "DURATION", default_value = "120s", value_parser = seconds)]
    pub timeout: u32,
    /// Do not ask for confirmation
    #[arg(long)]
    pub force: bool,
    /// Proceed although the other site is in the wrong state or cannot be checked
    #[arg(long)]
    pub accept_loss: bool,
}

/// The arguments of `demote-cluster`.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("upstream").required(true).multiple(true)))]
pub(crate) struct DemoteArgs {
    #[command(flatten)]
    pub common: PromoteArgs,
    /// The server to replicate from, or several separated by commas, of which the primary is used
    #[arg(long, group = "upstream")]
    pub host: Option<String>,
    /// The port of those servers, or one for each, separated by commas [default: 5432]
    #[arg(long, group = "upstream")]
    pub port: Option<String>,
    /// The command that fetches WAL from the other cluster's archive
    #[arg(long, value_name = "COMMAND", group = "upstream")]
    pub restore_command: Option<String>,
    /// An existing replication slot on those servers
    #[arg(long, value_name = "SLOT")]
    pub primary_slot_name: Option<String>,
}

/// The arguments of `pause`.
#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Resume automatically at this time, such as 2026-12-24T03:00+01:00; local time if it has no offset
    #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
    pub until: Option<Timestamp>,
    /// The reason, shown by `primacy list`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Accepted for patronictl compatibility; the command always waits for all members
    #[arg(long)]
    pub wait: bool,
}

/// The arguments of `edit-config`.
#[derive(Debug, Args)]
pub(crate) struct EditArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Set a key, such as ttl=10 or postgresql.use_pg_rewind=true; an empty value removes the key
    #[arg(short = 's', long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Set a PostgreSQL parameter, such as work_mem=8MB
    #[arg(short = 'p', long, value_name = "PARAMETER=VALUE")]
    pub pg: Vec<String>,
    /// Merge this YAML file into the configuration; - reads stdin
    #[arg(long, value_name = "FILE")]
    pub apply: Option<PathBuf>,
    /// Replace the whole configuration with this YAML file; - reads stdin
    #[arg(long, value_name = "FILE", conflicts_with = "apply")]
    pub replace: Option<PathBuf>,
    /// Do not print the changes
    #[arg(short = 'q', long)]
    pub quiet: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub force: bool,
    /// Remove standby_cluster although the other site may still be writable, or have commits that this one lacks
    #[arg(long)]
    pub accept_loss: bool,
}

/// The arguments of `reload`.
#[derive(Debug, Args)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    pub of: Members,
    /// Reload only members with this role
    #[arg(short = 'r', long, default_value = "any")]
    pub role: Role,
    /// Accepted for patronictl compatibility; the command never asks for confirmation
    #[arg(long)]
    pub force: bool,
}

/// The arguments of `reinit`.
#[derive(Debug, Args)]
pub(crate) struct ReinitArgs {
    #[command(flatten)]
    pub of: Members,
    /// Clone the primary with pg_basebackup, ignoring create_replica_methods and clonefrom tags
    #[arg(long)]
    pub from_leader: bool,
    /// Do not ask for confirmation; still refuse if the member may have transactions that no other member has
    #[arg(long)]
    pub force: bool,
    /// Do not ask for confirmation, even if the member may have transactions that no other member has
    #[arg(long)]
    pub accept_loss: bool,
    /// If the clone does not fit beside the old data, delete that; data that the leader may lack needs --accept-loss too
    #[arg(long)]
    pub delete_old_data: bool,
    /// Print the member's events until it follows the primary again
    #[arg(long)]
    pub wait: bool,
}

/// The arguments of `rebuild-store`.
#[derive(Debug, Args)]
pub(crate) struct RebuildArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Check these hosts too, at this member's ports; needed if this host has no record of the members
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = super::etcd_args::host)]
    pub hosts: Vec<String>,
    /// Confirm that unreachable members are stopped, and that transactions this member lacks may be lost
    #[arg(long)]
    pub accept_loss: bool,
}

/// The arguments of `procedure`.
#[derive(Debug, Args)]
pub(crate) struct ProcedureArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Print each step until it has ended, and exit with its result
    #[arg(long, conflicts_with = "abort")]
    pub follow: bool,
    /// End it, unless it has passed its point of no return
    #[arg(long)]
    pub abort: bool,
    /// Output format; JSON has the procedure's whole record
    #[arg(short = 'o', long = "format", default_value = "pretty", default_value_if("json", "true", "json"))]
    #[arg(conflicts_with_all = ["follow", "abort"])]
    pub output: provision::Format,
    /// The same as -o json
    #[arg(long, conflicts_with_all = ["follow", "abort", "output"])]
    json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct UpgradePostgresArgs {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The new major version, such as 18
    #[arg(long, value_name = "VERSION", required_unless_present = "delete_old")]
    pub to: Option<String>,
    /// After an upgrade: check the new data and its backup, and delete the old version's directories on all members
    #[arg(long, conflicts_with_all = ["to", "bin_dir", "no_rehearsal", "accept_loss"])]
    pub delete_old: bool,
    /// With --delete-old: do not require a managed backup of the new version
    #[arg(long, conflicts_with = "to")]
    pub without_backup: bool,
    /// The directory of the new programs on the members [default: as postgresql.bin_dir with the new number, or that of the packages]
    #[arg(long, value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    /// Only check and rehearse the upgrade, or check the deletion, while the cluster serves
    #[arg(long)]
    pub check: bool,
    /// Do not rehearse pg_upgrade on a copy of the schema
    #[arg(long)]
    pub no_rehearsal: bool,
    /// How long writes may pause until the consumers of logical slots have confirmed all changes [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds, conflicts_with = "delete_old")]
    pub consumer_timeout: Option<u32>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub force: bool,
    /// Like --force, and also accept the loss of what the upgrade cannot keep, such as logical slots with unread changes
    #[arg(long)]
    pub accept_loss: bool,
}

/// Parses a duration as a number of seconds.
fn seconds(text: &str) -> Result<u32, &'static str> {
    let seconds = parse_duration(text).and_then(|duration| u32::try_from(duration.as_secs()).ok());
    seconds.ok_or("expected a duration such as 90s, 30min or 24h")
}

fn positive_seconds(text: &str) -> Result<u32, &'static str> {
    match seconds(text)? {
        0 => Err("expected at least one second"),
        seconds => Ok(seconds),
    }
}
