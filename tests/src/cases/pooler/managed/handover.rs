//! Replaces the proxy's process and its PgBouncer while clients stay connected and others keep arriving.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};

use super::{check_writer, start, switch_over, wait_for_diagnosis};
use crate::application::PoolerHost;
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::system::postgres;

const UNPOOLED: &str = "port=5000 sslmode=require";

pub(super) fn refuses_no_client(cluster: &Cluster) -> Result<()> {
    let [first, _] = start::<2>(cluster, None)?;
    let mut host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let current = format!("exec {} \"$@\"", postgres::newest_pgbouncer()?.display());
    install_pgbouncer(&host, &current)?;
    host.shell.sh(r#"sed -i "s|program: .*|program: $PWD/installed-pgbouncer|" pooler/proxy.yml"#)?;
    host.restart_with("")?;
    let mut lasting = vec![host.spawn_writer()?];
    let mut arriving = host.spawn_pgbench("", "-C -c4 -R40", "SELECT 1;")?;
    let mut unpooled = [
        host.spawn_pgbench(UNPOOLED, "-R20", "SELECT 1;")?,
        host.spawn_pgbench(UNPOOLED, "-C -c2 -R10", "SELECT 1;")?,
    ];
    let long = host.spawn_sql("", &["SELECT pg_sleep(600)"])?;
    first.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")?;

    println!("  the file gets a wrong scope, and then another address behind the pooler");
    refuse_edit(&host, "s/^scope: .*/scope: other/", "found no server with the new settings")?;
    refuse_edit(&host, "s/:5000/:6000/", "only a restart can change that address")?;

    println!("  a PgBouncer that is too old is installed");
    install_pgbouncer(&host, "echo PgBouncer 1.18.0")?;
    host.proxy.signal("HUP")?;
    wait_for_refusal(&host, "the pooler needs 1.26.1 or later")?;

    println!("  a current one is installed, and a setting that needs a new process changes");
    install_pgbouncer(&host, &current)?;
    host.hand_over("HUP")?;
    lasting.push(host.spawn_writer()?);
    wait_for_diagnosis(&first, "replaced; it ends with its last client")?;
    wait_for_listeners(&host)?;
    host.add_settings("pause_timeout: 40")?;
    host.hand_over("HUP")?;
    wait_for_listeners(&host)?;

    println!("  a client of the first PgBouncer cancels its statement");
    host.shell.sh("pkill -INT -x psql")?;
    let cancelled = long.wait(TIMEOUT)?.text;
    ensure!(cancelled.contains("canceling statement due to user request"), "{cancelled}");
    unpooled.iter_mut().try_for_each(check_writer)?;

    println!("  all three pause for switchovers");
    switch_over(cluster)?;
    switch_over(cluster)?;
    let committed = first.sql("SELECT txid_current()")?.parse::<u64>()? + 200;
    first.wait_sql(
        &format!("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint > {committed}"),
        "t",
    )?;
    first.wait_sql("SELECT count(*) >= 3 FROM pg_stat_activity WHERE usename = 'app'", "t")?;
    lasting.iter_mut().try_for_each(check_writer)?;

    println!("  the replaced processes end with their clients");
    host.shell.sh("pkill -f '^pgbench.*-R50'")?;
    let ended =
        || host.proxy.job.text().matches("the last session of the replaced process has ended").count();
    wait_until("both have ended", TIMEOUT, || Ok(ended() == 2))?;
    ensure!(!host.proxy.job.text().contains("can reset new connections"));
    ensure!(host.shell.sh("pgrep -cx pgbouncer")? == "2");
    check_writer(&mut arriving)?;
    host.shell.sh("pkill -x pgbench")?;
    host.restart_with("")?;
    ensure!(host.shell.sh("ls -d primacy-pooler-* | wc -l")? == "1", "a process has left its files");
    Ok(())
}

/// Reloads the proxy with a file that the `sed` command has changed, and restores that file.
fn refuse_edit(host: &PoolerHost, command: &str, reason: &str) -> Result<()> {
    host.shell.sh(&format!("sed -i.before '{command}' pooler/proxy.yml"))?;
    host.proxy.signal("HUP")?;
    wait_for_refusal(host, reason)?;
    host.shell.sh("mv pooler/proxy.yml.before pooler/proxy.yml").map(drop)
}

fn wait_for_refusal(host: &PoolerHost, reason: &str) -> Result<()> {
    wait_until(&format!("the old process continues after {reason:?}"), TIMEOUT, || {
        let log = host.proxy.job.text();
        Ok(log.split_once(reason).is_some_and(|(_, later)| later.contains("this one continues")))
    })
}

/// Replaces the file, as a package does.
fn install_pgbouncer(host: &PoolerHost, script: &str) -> Result<()> {
    let new = host.shell.home().join("new-pgbouncer");
    fs::write(&new, format!("#!/bin/sh\n{script}\n"))?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
    // Keeping the former file prevents the next one from getting its inode.
    host.shell.sh("[ ! -e installed-pgbouncer ] || mv installed-pgbouncer $(mktemp former-XXXXXX)")?;
    Ok(fs::rename(new, host.shell.home().join("installed-pgbouncer"))?)
}

fn wait_for_listeners(host: &PoolerHost) -> Result<()> {
    wait_until("only the newest PgBouncer listens", TIMEOUT, || {
        Ok(host.shell.sh(&format!("ss -Hltn sport = :{}", PoolerHost::PORT))?.lines().count() == 1)
    })
}
