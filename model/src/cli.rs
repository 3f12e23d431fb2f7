//! The command line.

use crate::checker::Checker;
use crate::cluster;
use crate::proof;
use crate::report::Requirement;
use crate::worlds::{WORLDS, WorldSpec};
use anyhow::{Context, Result, bail};
use clap::{Args, Parser, Subcommand};
use primacy_sim::bugs;
use primacy_sim::cluster::Cluster;
use std::num::NonZeroU16;
use std::path::PathBuf;

/// Check every reachable state of small Primacy clusters, or prove the protocol for any size.
#[derive(Parser)]
#[command(name = "primacy-model", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// List the worlds, with the question that each one checks and its limits.
    Worlds(Source),
    /// Explore worlds and check the invariants in every state.
    #[command(after_help = "Exit status: 0 proved, 1 failed, 2 bad input, 3 incomplete.")]
    Check(CheckOptions),
    /// Prove one writer and synchronous durability for any number of members. Needs Z3.
    #[command(after_help = "Exit status: 0 proved, 1 failed, 2 bad input or no solver, 3 unknown.")]
    Prove(proof::Options),
    /// Inject known bugs into a copy of the core and check that the model checker catches them. Needs a checkout.
    Bugs(bugs::Options),
    /// Step through a world in a browser, with stateright's Explorer.
    Explore {
        /// The world's name.
        world: String,
        #[command(flatten)]
        source: Source,
        /// The port on the loopback interface.
        #[arg(long, default_value_t = 3_000)]
        port: u16,
    },
}

/// Selects the built-in worlds, or those of a user's cluster.
#[derive(Args)]
pub(crate) struct Source {
    /// Derive the worlds from your cluster: a topology file, or the configuration files of all members.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    cluster: Vec<PathBuf>,
}

#[derive(Args)]
pub(crate) struct CheckOptions {
    /// World names; all except the long ones if omitted.
    pub worlds: Vec<String>,
    #[command(flatten)]
    pub source: Source,
    /// Fail unless your cluster has these properties, separated by commas. Unknown keys in its files are then errors.
    #[arg(long, value_name = "PROPERTY", value_delimiter = ',', requires = "cluster")]
    #[arg(conflicts_with_all = ["first", "within", "write"])]
    pub require: Vec<Requirement>,
    /// Include the long worlds.
    #[arg(long)]
    pub full: bool,
    /// Start no world after this many seconds, and succeed if the started ones hold. Small worlds go first, then large ones
    /// in an order that depends on the commit.
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["worlds", "full", "first", "cluster"])]
    pub within: Option<u64>,
    /// Stop after this many seconds, and report the unfinished worlds as incomplete.
    #[arg(long, value_name = "SECONDS")]
    pub time_limit: Option<u64>,
    /// Report a world as incomplete if it needs more memory than this. Default: 80 % of the available memory.
    #[arg(long, value_name = "MIB")]
    pub memory_limit: Option<u64>,
    /// The search algorithm.
    #[arg(long, value_enum, default_value_t)]
    pub checker: Checker,
    /// The number of threads. Default: one for each core, or one with --first.
    #[arg(long, value_name = "N")]
    pub threads: Option<NonZeroU16>,
    /// Stop at the first violation and print a one-line summary; used to check injected bugs.
    #[arg(long)]
    pub first: bool,
    /// Print the results as JSON instead of text.
    #[arg(long, conflicts_with = "first")]
    pub json: bool,
    /// Also write the results to this directory: model.txt, model.json, and a scenario for each violation.
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "first")]
    pub out: Option<PathBuf>,
    /// Also write the results to this file as JUnit XML.
    #[arg(long, value_name = "FILE", conflicts_with = "first")]
    pub junit: Option<PathBuf>,
    /// Record the state counts of the worlds that pass instead of comparing them: in model/states.txt of the current
    /// checkout, or in states.txt under --out.
    #[arg(long, conflicts_with_all = ["first", "cluster"])]
    pub write: bool,
}

/// The worlds from which a command can choose.
pub(crate) struct Worlds {
    pub all: &'static [WorldSpec],
    /// The cluster from which they were derived.
    pub cluster: Option<Cluster>,
}

impl Source {
    /// Reads the cluster's files, if any.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub(crate) fn load(&self) -> Result<Worlds> {
        if self.cluster.is_empty() {
            return Ok(Worlds { all: WORLDS, cluster: None });
        }
        let is_word = |path: &&PathBuf| !path.exists() && !path.to_string_lossy().contains(['.', '/']);
        if let Some(word) = self.cluster[1..].iter().find(is_word) {
            bail!(
                "--cluster: there is no file {}; if it is a world, name it before --cluster",
                word.display()
            );
        }
        let loaded = primacy_sim::cluster::load(&self.cluster)?;
        Ok(Worlds { all: cluster::worlds(&loaded).leak(), cluster: Some(loaded) })
    }
}

impl Worlds {
    /// The world with this name, or the one that stands for this outage.
    ///
    /// # Errors
    /// There is none.
    pub(crate) fn find(&self, name: &str) -> Result<&'static WorldSpec> {
        let covers = |spec: &WorldSpec| {
            self.cluster.iter().flat_map(|it| cluster::outage_names(it, spec)).any(|outage| outage == name)
        };
        self.all.iter().find(|spec| spec.name == name || covers(spec)).with_context(|| {
            let known: Vec<_> = self.all.iter().map(|spec| spec.name).collect();
            let is_file = std::path::Path::new(name).is_file();
            let hint = match (is_file, &self.cluster) {
                (true, _) => "pass a cluster's files with --cluster, or ",
                (false, None) => "add --cluster for the worlds of your own cluster, or ",
                (false, Some(_)) => "",
            };
            format!("unknown world {name:?} on the command line; {hint}use one of: {}", known.join(", "))
        })
    }
}
