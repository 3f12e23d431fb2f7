//! A cluster of Patroni's becomes one of ours, and then one of Patroni's again, with the same files and the same data.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::answers::Answers;
use super::cluster::{self, Cluster, beginning_with, soon};
use super::sample::{MEMBERS, Sample};
use crate::lab::Lab;
use crate::tools::{PYTHON, Running, said};

/// What is committed before each move, and must be there after it.
const WRITE: &str = "INSERT INTO t SELECT generate_series(1, 1000)";
const COUNT: &str = "SELECT count(*) FROM t";

/// Moves such a cluster there and back, and compares what REST answers before and after. `python` has Patroni.
///
/// # Errors
/// Says at which step it failed.
pub fn there_and_back(lab: &Lab, python: &Path) -> Result<String> {
    cluster::with(lab, "moved", Sample::Plain, |cluster| {
        // What root has installed may lie where others can't read.
        let mut copy = Command::new("cp");
        copy.arg("-r").arg(python).arg(cluster.folder.join("python"));
        said(copy)?;
        cluster.edit(|file| {
            file["bootstrap"]["dcs"]["loop_wait"] = 2.into();
            file["bootstrap"]["dcs"]["failsafe_mode"] = true.into();
            for hook in ["pre_promote", "before_stop"] {
                file["postgresql"][hook] = format!("sh -c 'echo {hook} >> called'").into();
            }
        })?;
        cluster.move_there_and_back()
    })
}

impl Cluster {
    fn move_there_and_back(&self) -> Result<String> {
        let patronis = self.start_patronis()?;
        let leader = self.wait_for_all().context("Patroni begins a cluster")?;
        self.sql(&leader, "CREATE TABLE t (n int)")?;
        self.sql(&leader, WRITE)?;
        let order = beginning_with(&leader);
        let theirs = Answers::of(order).context("ask Patroni")?;
        said(self.python("from patroni.ctl import ctl; ctl()", &format!("-c {leader}.yml pause --wait")))?;
        drop(patronis);
        let stopped = Instant::now();
        order.iter().try_for_each(|member| self.stop_postgres(member, "fast"))?;
        let mut agents = Vec::new();
        for member in order {
            self.primacy(member, "adopt --accept-loss")?;
            agents.push(self.start_agent(member)?);
        }
        soon(|| self.sql(&leader, WRITE))?;
        let outage = stopped.elapsed().as_secs_f64();
        let now = self.wait_for_all().context("all follow under Primacy")?;
        ensure!(now == leader, "{now} leads instead of {leader}");
        self.all_say(COUNT, "2000")?;
        // What members say of each other may be a moment behind.
        let alike = soon(|| Answers::of(order)?.compare(&theirs))?;
        let called = self.folder.join("called");
        fs::remove_file(&called).context("the hooks under Patroni")?;
        self.primacy(&leader, "switchover --force")?;
        ensure!(self.wait_for_all()? != leader, "{leader} leads after a switchover");
        let called = fs::read_to_string(called)?;
        ensure!(called == "before_stop\npre_promote\n", "called were: {called}");

        while let Some(agent) = agents.pop() {
            drop(agent);
        }
        let _patronis = self.start_patronis()?;
        let leader = self.wait_for_all().context("all follow under Patroni again")?;
        self.sql(&leader, WRITE)?;
        self.all_say(COUNT, "3000")?;
        Ok(format!(
            "writable again after {outage:.1} s; {alike} requests are answered as by Patroni; and back"
        ))
    }

    fn start_patronis(&self) -> Result<Vec<Running>> {
        let patroni =
            |member| self.python("from patroni.__main__ import main; main()", &format!("{member}.yml"));
        MEMBERS.into_iter().map(|member| self.start(patroni(member), member)).collect()
    }

    fn python(&self, code: &str, words: &str) -> Command {
        let mut command = self.program(PYTHON, "-c");
        command.arg(code).args(words.split(' ')).env("PYTHONPATH", self.folder.join("python"));
        command
    }
}
