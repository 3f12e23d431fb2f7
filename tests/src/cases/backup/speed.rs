//! Compares the commands with pgBackRest and PostgreSQL run directly, with the same options. It prints the times, and asserts only
//! the results.

use crate::cluster::pgbench::ROWS;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::fixture::{self, Copy, Repository, now};
use crate::cases::harness::{Cluster, Node};

const RUNS: usize = 3;
const PGBACKREST: &str = "pgbackrest --config=$HOME/data.run/pgbackrest.primacy.conf --stanza=main";

fn timed<T>(seconds: &mut Vec<f64>, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    work().inspect(|_| seconds.push(began.elapsed().as_secs_f64()))
}

/// Restores to `time`, and waits for the promotion.
fn restore_directly(node: &Node, time: &str) -> Result<()> {
    let options =
        "-k $HOME/direct -c listen_addresses= -c hot_standby=off -c shared_buffers=128MB -c ssl=off";
    node.sh(&format!(
        "{PGBACKREST} restore --pg1-path=$HOME/direct --archive-mode=off --type=time '--target={time}' --target-action=promote
         pg_ctl start -W -D direct -l direct.log -o \"{options}\"
         until [ \"$(sed -n 8p direct/postmaster.pid | tr -d ' ')\" = ready ]; do sleep 0.05; done"
    ))
    .map(drop)
}

pub(super) fn compare(cluster: &Cluster) -> Result<()> {
    let ((_, [a]), client) = (fixture::start(cluster)?, cluster.client());
    Repository::directory(cluster)?.set_up(&a, &[])?.checked()?;
    for scale in [10, 100] {
        fixture::create_pgbench(&client, &a, scale)?;
        a.spawn(&[&a.program(), "backup", "run", "--full", "-c", &a.config_file()])?
            .wait(1_800)?
            .checked()?;
        let [mut backup, mut direct_backup, mut restore, mut direct_restore] = [const { Vec::new() }; 4];
        for _ in 0..RUNS {
            a.sql("CHECKPOINT")?;
            timed(&mut direct_backup, || a.sh(&format!("{PGBACKREST} backup --type=full")))?;
            timed(&mut backup, || a.cli(&["backup", "run", "--full"])?.checked())?;
        }
        client.run(&["pgbench", "-n", "-c2", "-T10", &fixture::application(&[&a])])?;
        let (time, rows) = (now(&a)?, a.sql(ROWS)?);
        for _ in 0..RUNS {
            let copy = timed(&mut restore, || Copy::restore(&a, &[&time]))?;
            ensure!(copy.sql(ROWS)? == rows, "the copy has other rows");
            copy.discard()?;
            timed(&mut direct_restore, || restore_directly(&a, &time))?;
            a.sh("pg_ctl stop -D direct -m immediate; rm -r direct")?;
        }
        for (name, mut own, mut direct) in
            [("backup", backup, direct_backup), ("restore", restore, direct_restore)]
        {
            [&mut own, &mut direct].into_iter().for_each(|seconds| seconds.sort_by(f64::total_cmp));
            let median = own
                .get(RUNS / 2)
                .zip(direct.get(RUNS / 2))
                .map(|(own, direct)| own / direct)
                .context("no runs")?;
            println!(
                "  scale {scale}, {name}: {own:.1?} s, directly {direct:.1?} s, ratio of the medians {median:.2}"
            );
        }
    }
    Ok(())
}
