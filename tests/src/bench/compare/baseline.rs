//! Alternates one cluster between the build under test and a baseline: another executable, other settings, or both.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::bench::load::{RECOVERY_TIMEOUT, wait_caught_up};
use crate::cluster::{Cluster, Node};
use crate::lab::shell::retry;
use crate::network::NODES;

/// After a live upgrade, the leader keeps a longer lease without early failover for about this long.
const EXTENDED_LEASE: Duration = Duration::from_secs(15);

/// The options that define the baseline.
#[derive(Debug, clap::Args)]
#[group(id = "baseline")]
pub(super) struct Arguments {
    /// Compares with this agent executable instead of Patroni. Both builds take turns on one cluster.
    #[arg(long = "baseline", value_name = "PATH", conflicts_with = "system")]
    executable: Option<PathBuf>,
    /// Compares with this value of a key of the dynamic configuration, alone or together with --baseline.
    #[arg(long = "baseline-set", value_name = "KEY=VALUE", conflicts_with = "system")]
    settings: Vec<String>,
}

impl Arguments {
    /// Whether there is a baseline.
    pub(crate) fn is_given(&self) -> bool {
        self.executable.is_some() || !self.settings.is_empty()
    }

    /// Fails if the executable is missing, which would otherwise show only after the data has been loaded.
    pub(super) fn check(&self) -> Result<()> {
        if let Some(path) = &self.executable {
            ensure!(path.is_file(), "--baseline: {} is not a file; name a build of primacy", path.display());
        }
        Ok(())
    }

    /// The baseline in words.
    pub(super) fn describe(&self) -> String {
        let mut parts = self.settings.clone();
        if let Some(path) = &self.executable {
            parts.insert(0, path.display().to_string());
        }
        format!("`{}`", parts.join(" "))
    }
}

/// One side of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Tested,
    Baseline,
}

impl Side {
    /// The order within a pair of runs. It alternates, so that a drift of the machine favours neither side.
    pub(super) fn order(run: u32) -> [Side; 2] {
        if run % 2 == 1 { [Side::Tested, Side::Baseline] } else { [Side::Baseline, Side::Tested] }
    }
}

/// Knows which side the cluster runs, and changes it.
pub(super) struct Alternation<'a> {
    arguments: &'a Arguments,
    /// `None` until the first run.
    current: Option<Side>,
    /// The dynamic configuration of the tested side.
    tested_config: String,
}

impl<'a> Alternation<'a> {
    /// Begins with a cluster that runs the tested side.
    pub(super) fn new(arguments: &'a Arguments, cluster: &Cluster) -> Result<Alternation<'a>> {
        let primary = cluster.node(wait_caught_up(cluster)?);
        let tested_config = primary.cli(&["show-config"])?.checked()?;
        Ok(Alternation { arguments, current: None, tested_config })
    }

    /// Makes all members run `side`.
    pub(super) fn select(&mut self, cluster: &Cluster, side: Side) -> Result<()> {
        if self.current == Some(side) {
            return Ok(());
        }
        let primary = cluster.node(wait_caught_up(cluster)?);
        for host in NODES {
            self.replace_agent(cluster, cluster.node(host), side)?;
        }
        if self.arguments.executable.is_some() {
            sleep(EXTENDED_LEASE);
        }
        if !self.arguments.settings.is_empty() {
            self.configure(primary, side)?;
            primary.cli(&["reload", "--force"])?.checked()?;
            restart_if_pending(primary)?;
        }
        self.current = Some(side);
        Ok(())
    }

    fn replace_agent(&self, cluster: &Cluster, node: &Node, side: Side) -> Result<()> {
        let Some(baseline) = &self.arguments.executable else { return Ok(()) };
        // Both are copied. A link for one side would share its pages among the hosts, and write nothing.
        match side {
            Side::Tested => node.install_agent(&cluster.lab().agent())?,
            Side::Baseline => node.install_agent(baseline)?,
        }
        fs::File::open(node.program())?.sync_all()?;
        node.cli(&["upgrade"])?.checked().with_context(|| format!("replace the agent of {}", node.host))?;
        check_running_executable(node)
    }

    fn configure(&self, primary: &Node, side: Side) -> Result<()> {
        if side == Side::Tested {
            let file = primary.home().join("tested-config.yml");
            fs::write(&file, &self.tested_config)?;
            primary.cli(&["edit-config", "--force", "--replace", &file.display().to_string()])?.checked()?;
            return Ok(());
        }
        let mut command = vec!["edit-config", "--force"];
        for setting in &self.arguments.settings {
            command.extend(["--set", setting]);
        }
        primary.cli(&command)?.checked().context("--baseline-set")?;
        Ok(())
    }
}

/// `primacy upgrade` also succeeds if it finds nothing to replace, and both sides would then be the same build.
fn check_running_executable(node: &Node) -> Result<()> {
    let installed = fs::metadata(node.program())?;
    let processes = node.processes()?;
    for pid in [processes.agent, processes.guard] {
        let pid = pid.with_context(|| format!("{} has no agent or no guard", node.host))?;
        let running = fs::metadata(format!("/proc/{pid}/exe"))?;
        ensure!(running.ino() == installed.ino(), "process {pid} does not run {}", node.program());
    }
    Ok(())
}

fn restart_if_pending(node: &Node) -> Result<()> {
    retry("the restart", RECOVERY_TIMEOUT, || node.cli(&["restart", "--pending", "--force"])?.checked())?;
    Ok(())
}
