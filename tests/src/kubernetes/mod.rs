//! `cargo lab kubernetes`: installs the Helm chart on a real Kubernetes, and operates the resulting cluster.

mod comparison;
mod faults;
mod files;
mod hosts;
mod lifecycle;
mod mistakes;
mod platforms;
mod pooler;
mod release;
mod released_image;
mod restore;
mod updates;
mod workload;

use anyhow::{Result, ensure};
use clap::Subcommand;
use clap::builder::PossibleValuesParser;

use self::hosts::{CONTROL, Hosts};
use self::release::Release;
use crate::lab::Options;
use crate::network::Host;
use crate::system::paths;
use crate::tally::Tally;

/// A check returns a description of its result.
type Check = (&'static str, fn(&Release) -> Result<String>);

/// The number of [`CHECKS`] that install a release of their own, in a namespace of their name. The others share one in `default`.
const SEPARATE: usize = 5;

/// The check that needs a released agent.
const RELEASED_IMAGE: &str = "released-image";

/// The checks in their order. They end at the first failure, because each needs a healthy cluster.
const CHECKS: [Check; 29] = [
    ("lifecycle", lifecycle::run),
    ("restricted-platform", platforms::restricted),
    (RELEASED_IMAGE, released_image::run),
    ("pooler", pooler::run),
    ("zones", platforms::zones),
    ("commands", faults::commands),
    ("isolation", |release| faults::isolation(release).map(|report| report.to_string())),
    ("switchover", |release| comparison::switchovers(release).map(|times| times.to_string())),
    ("comparison", comparison::run),
    ("node-crash", |release| faults::crash(release).map(|report| report.to_string())),
    ("drain", |release| faults::drain(release).map(|report| report.to_string())),
    ("pod-deletion", |release| faults::deletion(release).map(|report| report.to_string())),
    ("agent-crash", faults::agent_crash),
    ("missing-rights", mistakes::missing_rights),
    ("throttling", mistakes::throttling),
    ("edited-document", mistakes::edited_document),
    ("deleted-routing", mistakes::deleted_routing),
    ("rejected-token", mistakes::rejected_token),
    ("invalid-configuration", mistakes::invalid_configuration),
    ("upgrade", |release| faults::upgrade(release).map(|report| report.to_string())),
    ("degraded-update", updates::while_degraded),
    ("replay-lag", platforms::replay_lag),
    ("scaling", |release| faults::scaling(release).map(|report| report.to_string())),
    ("scaling-to-one", faults::scaling_to_one),
    ("reinstallation", faults::reinstallation),
    ("api-outage", faults::api_outage),
    ("after-api-outage", |release| faults::faults_after_api_outage(release).map(|report| report.to_string())),
    ("restore", restore::run),
    ("deleted-store", mistakes::deleted_store),
];

/// The arguments of `cargo lab kubernetes`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Runs only these checks.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(CHECKS.map(|check| check.0)))]
    only: Vec<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Subcommand)]
enum Action {
    /// Starts Kubernetes unless it runs, and loads the images localhost/primacy:1 and, with PostgreSQL 15 and 17, :both. Checks then use it and leave it running.
    Up,
    /// Runs a program such as kubectl, helm or psql where it reaches the API server and the Services.
    Exec {
        /// The program and its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        command: Vec<String>,
    },
    /// Drops all packets of a node.
    Isolate(Node),
    /// Ends the isolation of a node.
    Heal(Node),
    /// Kills all processes of a node.
    Crash(Node),
    /// Starts a node that has crashed.
    Boot(Node),
    /// Removes the hosts.
    Down,
}

#[derive(clap::Args)]
struct Node {
    /// The number of the node, 1 to 3.
    #[arg(value_parser = clap::value_parser!(u8).range(1..=3))]
    number: u8,
}

impl Arguments {
    /// Whether the command needs the agent's executable.
    pub fn loads_agent(&self) -> bool {
        matches!(self.action, None | Some(Action::Up))
    }

    /// Builds the released agent if a check needs it. Call this before switching to root, whose `PATH` may lack cargo.
    ///
    /// # Errors
    /// Fails if that commit cannot be built.
    pub fn prepare(&self) -> Result<()> {
        if self.action.is_none() && self.selects(RELEASED_IMAGE) {
            released_image::RELEASED.agent()?;
        }
        Ok(())
    }

    fn selects(&self, check: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|it| it == check)
    }
}

/// Runs the subcommand as root, and returns whether it succeeded.
///
/// # Errors
/// Fails if Kubernetes cannot be installed or started.
pub fn run(arguments: &Arguments, options: &Options) -> Result<bool> {
    let hosts = Hosts::named(&options.name)?;
    match &arguments.action {
        None if hosts.exist() => return Ok(check(&hosts, arguments, &options.name)),
        None => {
            let result = up(&hosts, options).map(|()| check(&hosts, arguments, &options.name));
            return hosts.destroy().and(result);
        }
        Some(Action::Up) => up(&hosts, options)?,
        Some(Action::Down) => hosts.destroy()?,
        Some(_) if !hosts.exist() => {
            anyhow::bail!("Kubernetes is not running; `cargo lab kubernetes up` starts it")
        }
        Some(Action::Exec { command }) => {
            return Ok(hosts.command(CONTROL).args(command).status()?.success());
        }
        Some(Action::Isolate(node)) => hosts.isolate(Host(node.number))?,
        Some(Action::Heal(node)) => hosts.heal(Host(node.number))?,
        Some(Action::Crash(node)) => hosts.crash(Host(node.number))?,
        Some(Action::Boot(node)) => hosts.boot(Host(node.number))?,
    }
    Ok(true)
}

fn up(hosts: &Hosts, options: &Options) -> Result<()> {
    ensure!(options.agent.is_file(), "{} does not exist", options.agent.display());
    hosts::install()?;
    if !hosts.exist() {
        hosts.create()?;
    }
    let agent = std::path::absolute(&options.agent)?;
    hosts.load_product_image("1", &paths::repository(), &agent, &[])?;
    hosts.load_product_image(
        "both",
        &paths::repository(),
        &agent,
        &["POSTGRESQL=postgresql-15 postgresql-17", "EXTENSIONS=postgresql-17-pgvector"],
    )
}

fn check(hosts: &Hosts, arguments: &Arguments, lab: &str) -> bool {
    let mut tally = Tally::default();
    for (index, (name, check)) in
        CHECKS.into_iter().enumerate().filter(|(_, (name, _))| arguments.selects(name))
    {
        let release = Release(hosts, if index < SEPARATE { name } else { "default" });
        if tally.failed == 0 && index >= SEPARATE && hosts.sh("helm status shop").is_err() {
            tally.log("install", release.install().map(|()| "three members with quorum commit".to_owned()));
        }
        if tally.failed == 0 {
            tally.log(name, check(&release));
        }
    }
    let logs = paths::reports().join(format!("{lab}-kubernetes"));
    if tally.failed > 0 && hosts.save_logs(&logs).is_ok() {
        println!("The logs are in {}.", logs.display());
    }
    println!("{} passed; {} failed", tally.passed, tally.failed);
    tally.failed == 0
}
