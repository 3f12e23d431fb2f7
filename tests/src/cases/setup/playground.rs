//! `primacy playground`: its suggested commands work, and it leaves nothing behind.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::cases::harness::{Cluster, Job, TIMEOUT, wait_until};
use crate::client::browser::Browser;
use crate::lab::shell::Shell;

/// The processes and System V segments of the host, and the files in the playground's `TMPDIR`.
fn leftovers(node: &Shell) -> Result<String> {
    node.sh("grep -lxE 'primacy.*|postgres|etcd|initdb|pg_.*' /proc/[0-9]*/comm || :; \
         tail -n +2 /proc/sysvipc/shm; ls -A tmp /dev/shm | grep -v '^$\\|:$' || :")
}

fn start(node: &Shell, program: &str, options: &[&str]) -> Result<Job> {
    let script = "mkdir -p tmp; echo $$ > playground.pid; TMPDIR=$PWD/tmp PRIMACY_NAME=other exec \"$@\"";
    node.spawn(&[&["sh", "-c", script, "sh", program, "playground"], options].concat())
}

fn wait_text(job: &mut Job, text: &str) -> Result<()> {
    wait_until(text, TIMEOUT, || Ok(job.text().contains(text) || !job.is_running()))
        .with_context(|| job.text())?;
    ensure!(job.text().contains(text), "{}", job.text());
    Ok(())
}

fn stop(node: &Shell, job: Job, signal: &str) -> Result<()> {
    node.sh(&format!("kill -{signal} $(cat playground.pid)"))?;
    job.wait(TIMEOUT)?.checked()?;
    assert_eq!(leftovers(node)?, "", "after SIG{signal}");
    Ok(())
}

pub(crate) fn failover_and_cleanup(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    let mut job = start(&node, &node.program(), &[])?;
    wait_text(&mut job, "tail -f")?;
    let guide = job.text();
    let line = |start: &str| guide.lines().map(str::trim).find(|line| line.starts_with(start)).expect(start);
    let program = node.program();
    let bin = Path::new(&program).parent().context("a directory")?.display();
    let run = |command: &str| node.sh(&format!("PATH={bin}:$PATH; {}; {command}", line("export")));
    assert_eq!(run(line("primacy list"))?.matches("streaming").count(), 2);
    run(&format!("{} -c 'CREATE TABLE t AS SELECT 42'", line("psql")))?;
    let primary = || node.sh("readlink tmp/*/primary");
    for command in ["primacy switchover", "kill"] {
        wait_until("the standbys stream", TIMEOUT, || {
            Ok(run("primacy list")?.matches("Quorum Standby").count() == 2)
        })?;
        let before = primary()?;
        run(line(command))?;
        wait_until("another primary", TIMEOUT, || Ok(primary()? != before))?;
    }
    wait_until("the row", TIMEOUT, || Ok(run(&format!("{} -Atc 'TABLE t'", line("psql")))? == "42"))?;
    // The guard and etcd of the killed agent are orphans now.
    assert_ne!(leftovers(&node)?, "");
    stop(&node, job, "INT")
}

/// The browser runs on the client's host, so the playground does too.
pub(super) fn dashboard(cluster: &Cluster) -> Result<()> {
    let [member] = cluster.nodes();
    let node = cluster.client();
    let mut job = start(&node, &member.program(), &[])?;
    wait_text(&mut job, "tail -f")?;
    let guide = job.text();
    let url = guide.lines().find_map(|line| line.strip_prefix("Dashboard: ")).context("no address")?;
    let browser = Browser::start(cluster.lab())?;
    browser.open(url)?;
    browser.wait_text("#verdict", &["Healthy", "db1 is the primary", "without a cgroup"])?;
    browser.screenshot("playground")?;
    node.sh("kill -INT $(cat playground.pid)")?;
    job.wait(TIMEOUT)?.checked()?;
    Ok(())
}

pub(super) fn aborted(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    for (signal, after) in [("TERM", "db1/tls"), ("HUP", "db2/tls")] {
        let mut job = start(&node, &node.program(), &[])?;
        wait_text(&mut job, after)?;
        stop(&node, job, signal)?;
    }
    // The second member fails while the first one is running.
    let script = "#!/bin/sh\ncase \"$* $PWD\" in *db2*) rm \"$0\"; kill $PPID; exit 1;; esac\nexec /usr/bin/env etcd \"$@\"\n";
    fs::write(node.home().join("script"), script)?;
    node.sh("cp script failing-etcd; chmod +x failing-etcd")?;
    let output = start(&node, &node.program(), &["--etcd-bin", "./failing-etcd"])?.wait(TIMEOUT)?;
    assert!(!output.success && output.text.contains("The end of db2's log"), "{}", output.text);
    assert_eq!(leftovers(&node)?, "");
    Ok(())
}
