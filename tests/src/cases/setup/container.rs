//! The agent as PID 1 of a container.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, wait_for, wait_until};
use crate::system::command::ChildGuard;
use crate::system::processes::Target::{Agent, Guard};
use crate::system::processes::{Process, children_of, of_host};

pub(crate) const CASES: &[Case] =
    &[Case::quick("container-pid-1", pid_1), Case::full("container-crashes", crashes)];

/// A PID namespace with a node's network, whose first process is the agent.
struct Container {
    /// `unshare`, which exits with the status of PID 1.
    runtime: ChildGuard,
    /// The first process, as seen from outside.
    init: i32,
}

impl Container {
    fn start(cluster: &Cluster, node: &Node) -> Result<Container> {
        let network = cluster.lab().namespace(node.host)?;
        let log = File::options().create(true).append(true).open(node.home().with_file_name("agent.log"))?;
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", network.display())).args([
            "unshare",
            "--pid",
            "--mount-proc",
            "--kill-child",
        ]);
        command.args([
            "setpriv",
            "--reuid=postgres",
            "--regid=postgres",
            "--init-groups",
            "--pdeathsig=keep",
        ]);
        command.args([&node.program(), "agent", &node.config_file()]).current_dir(node.home());
        let runtime = ChildGuard(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        let init = wait_for("PID 1 starts", TIMEOUT, || Ok(children_of(runtime.0.id() as i32).pop()))?;
        let container = Container { runtime, init };
        node.wait_ok("/primary")?;
        Ok(container)
    }

    fn exit_code(&mut self) -> Result<Option<i32>> {
        Ok(wait_for("the container exits", TIMEOUT, || Ok(self.runtime.0.try_wait()?))?.code())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // unshare ignores SIGTERM. Its death kills PID 1.
        let _ = self.runtime.0.kill();
    }
}

fn send(pid: i32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid).context("invalid PID")?, signal)?)
}

/// Orphans are reaped, SIGHUP reloads, and SIGTERM shuts PostgreSQL down cleanly.
fn pid_1(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    let mut container = Container::start(cluster, &node)?;

    // A command entered into the container leaves an orphan, as a health check or a backup job can.
    let mut enter = Command::new("nsenter");
    enter.args(["--pid", "--target", &container.init.to_string(), "setsid", "--fork", "sleep", "600"]);
    ensure!(enter.stdout(Stdio::null()).stderr(Stdio::null()).status()?.success());
    let is_sleep =
        |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n");
    let orphan = wait_for("PID 1 inherits the orphan", TIMEOUT, || {
        Ok(children_of(container.init).into_iter().find(is_sleep))
    })?;
    send(orphan, Signal::KILL)?;
    wait_until("PID 1 reaps the orphan", 30, || Ok(!children_of(container.init).contains(&orphan)))?;

    node.configure(serde_json::json!({ "postgresql": { "parameters": { "work_mem": "7MB" } } }));
    send(container.init, Signal::HUP)?;
    node.wait_sql("SHOW work_mem", "7MB")?;

    send(container.init, Signal::TERM)?;
    let code = container.exit_code()?;
    ensure!(code == Some(0), "the container's exit code is {code:?}");
    let control = node.run(&["pg_controldata"])?;
    ensure!(control.contains("shut down"), "{control}");
    Ok(())
}

/// PostgreSQL comes back after a crash of the guard. It survives one crash of the agent, but a second one ends the container.
fn crashes(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    let mut container = Container::start(cluster, &node)?;
    let processes = of_host(container.init);
    let guard = processes.iter().find(|process| process.target == Some(Guard)).context("no guard")?;
    let started = node.sql("SELECT pg_postmaster_start_time()")?;
    send(guard.pid, Signal::KILL)?;
    node.wait_sql(
        &format!("SELECT pg_postmaster_start_time() > '{started}' AND NOT pg_is_in_recovery()"),
        "t",
    )?;

    let agent = || {
        let is_agent = |process: &Process| process.target == Some(Agent) && process.pid != container.init;
        of_host(container.init).into_iter().find(is_agent).map(|process| process.pid)
    };
    let (first, started) = (agent().context("no agent")?, node.sql("SELECT pg_postmaster_start_time()")?);
    send(first, Signal::KILL)?;
    let second = wait_for("PID 1 restarts the agent", TIMEOUT, || Ok(agent().filter(|pid| *pid != first)))?;
    node.wait_ok("/primary")?;
    ensure!(node.sql("SELECT pg_postmaster_start_time()")? == started, "PostgreSQL was restarted");
    send(second, Signal::KILL)?;
    let code = container.exit_code()?;
    ensure!(code == Some(128 + 9), "the container's exit code is {code:?}");
    ensure!(!node.try_run(&["pg_isready", "--timeout=1"])?.success, "PostgreSQL still answers");
    // The new container reuses the PIDs that the old one left in its files.
    Container::start(cluster, &node).map(drop)
}
