//! Migrates a cluster from Patroni to Primacy and back, with the same configuration files and data.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::cluster::{self, Cluster, beginning_with, retry};
use super::ctl::PYTHON;
use super::responses::Responses;
use super::sample::{MEMBERS, Sample};
use crate::lab::Lab;
use crate::system::command::{ChildGuard, capture};

/// Inserts the rows that must survive each migration.
const WRITE: &str = "INSERT INTO t SELECT generate_series(1, 1000)";
const COUNT: &str = "SELECT count(*) FROM t";

/// Migrates a cluster in both directions and compares the REST responses of Patroni and Primacy. `python` is
/// the directory in which Patroni is installed.
///
/// # Errors
/// A step failed; the message names it.
pub fn migrate_and_revert(lab: &Lab, python: &Path) -> Result<String> {
    cluster::with(lab, "moved", Sample::Plain, |cluster| {
        // The user postgres may be unable to read the directory into which root installed Patroni.
        let mut copy = Command::new("cp");
        copy.arg("-r").arg(python).arg(cluster.directory.join("python"));
        capture(copy)?;
        cluster.edit(|file| {
            file["bootstrap"]["dcs"]["loop_wait"] = 2.into();
            file["bootstrap"]["dcs"]["failsafe_mode"] = true.into();
            for hook in ["pre_promote", "before_stop"] {
                file["postgresql"][hook] = format!("sh -c 'echo {hook} >> called'").into();
            }
        })?;
        cluster.migrate_both_ways()
    })
}

impl Cluster {
    fn migrate_both_ways(&self) -> Result<String> {
        let patronis = self.start_patronis()?;
        let leader = self.wait_for_all().context("bootstrap the cluster with Patroni")?;
        self.sql(&leader, "CREATE TABLE t (n int)")?;
        self.sql(&leader, WRITE)?;
        let members = beginning_with(&leader);
        let theirs = Responses::of(members).context("collect Patroni's responses")?;
        capture(self.python("from patroni.ctl import ctl; ctl()", &format!("-c {leader}.yml pause --wait")))?;
        drop(patronis);
        let stopped = Instant::now();
        members.iter().try_for_each(|member| self.stop_postgres(member, "fast"))?;
        let mut agents = Vec::new();
        for member in members {
            self.primacy(member, "adopt --accept-loss")?;
            agents.push(self.start_agent(member)?);
        }
        retry(|| self.sql(&leader, WRITE))?;
        let outage = stopped.elapsed().as_secs_f64();
        let now = self.wait_for_all().context("wait for a healthy cluster under Primacy")?;
        ensure!(now == leader, "the leader is {now} instead of {leader}");
        self.wait_for_result(COUNT, "2000")?;
        // Retry, because a member's view of the others can lag briefly.
        let matching = retry(|| Responses::of(members)?.compare(&theirs))?;
        let called = self.directory.join("called");
        fs::remove_file(&called).context("the hooks under Patroni")?;
        self.primacy(&leader, "switchover --force")?;
        ensure!(self.wait_for_all()? != leader, "{leader} is still the leader after a switchover");
        let called = fs::read_to_string(called)?;
        ensure!(called == "before_stop\npre_promote\n", "unexpected hook calls: {called}");

        while let Some(agent) = agents.pop() {
            drop(agent);
        }
        let _patronis = self.start_patronis()?;
        let leader = self.wait_for_all().context("wait for a healthy cluster under Patroni again")?;
        self.sql(&leader, WRITE)?;
        self.wait_for_result(COUNT, "3000")?;
        Ok(format!("writable again after {outage:.1} s; {matching} responses match Patroni's; migrated back"))
    }

    fn start_patronis(&self) -> Result<Vec<ChildGuard>> {
        let patroni =
            |member| self.python("from patroni.__main__ import main; main()", &format!("{member}.yml"));
        MEMBERS.into_iter().map(|member| self.start(patroni(member), member)).collect()
    }

    fn python(&self, code: &str, args: &str) -> Command {
        let mut command = self.program(PYTHON, "-c");
        command.arg(code).args(args.split(' ')).env("PYTHONPATH", self.directory.join("python"));
        command
    }
}
