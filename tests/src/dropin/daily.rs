//! What people do every day, with the words that they have for patronictl.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::cluster::{self, Cluster, ask, beginning_with, soon};
use super::sample::{ETCD, MEMBERS, PASSWORD, Sample, port};
use crate::lab::Lab;
use crate::tools::{Tally, said};

/// Says what came of each.
pub fn try_samples(lab: &Lab) -> Tally {
    let mut tally = Tally::default();
    for sample in Sample::ALL {
        tally.say(&format!("sample {sample:?}"), begins(lab, sample));
    }
    tally.say("daily work", is_operated(lab));
    tally
}

/// A cluster begins with these files, is found where local programs look for it, and switches over.
fn begins(lab: &Lab, sample: Sample) -> Result<String> {
    cluster::with(lab, &format!("{sample:?}").to_lowercase(), sample, |cluster| {
        let _agents = cluster.start_agents()?;
        let first = cluster.wait_for_all()?;
        let mut psql = cluster.program("psql", &format!("-Xw -p {} -h", port(&first)));
        psql.arg(cluster.folder.join("data")).args(["-c", "CREATE TABLE t AS SELECT 7"]);
        said(psql).context("by the socket")?;
        let expected = match sample {
            Sample::Plain => "async async",
            Sample::Tls => "async+tls async+tls",
            Sample::Synchronous => "async sync",
            Sample::Quorum => "quorum quorum",
        };
        let standbys_of = |leader: &str| {
            let question = "SELECT string_agg(sync_state || CASE WHEN ssl THEN '+tls' ELSE '' END, ' ' ORDER BY sync_state) \
                            FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)";
            let found = cluster.sql(leader, question)?;
            ensure!(found == expected, "the standbys of {leader} are {found}");
            // The rule that lets one of them take over follows what PostgreSQL waits for.
            let listed = cluster.primacy(leader, "list")?;
            let counts = expected.split(' ').filter(|state| !state.starts_with("async")).count();
            ensure!(listed.matches(" Standby").count() == counts, "{listed}");
            Ok(())
        };
        soon(|| standbys_of(&first))?;
        cluster.primacy(&first, &format!("switchover batman --leader {first} --scheduled now --force"))?;
        let second = cluster.wait_for_all()?;
        ensure!(second != first, "{first} still leads");
        soon(|| standbys_of(&second))?;
        cluster.all_say("TABLE t", "7")?;
        cluster.keeps_its_password()?;
        Ok(format!("{first} led, then {second}; standbys: {expected}"))
    })
}

/// Settings change, also to what is wrong, and members are restarted for them.
fn is_operated(lab: &Lab) -> Result<String> {
    cluster::with(lab, "operated", Sample::Plain, |cluster| {
        let _agents = cluster.start_agents()?;
        let leader = cluster.wait_for_all()?;
        for member in MEMBERS {
            soon(|| {
                fs::metadata(cluster.folder.join(format!("data/{member}.run/dynamic.json"))).context("a copy")
            })?;
        }
        for limit in ["120", "80"] {
            cluster.primacy(&leader, &format!("edit-config batman --force -p max_connections={limit}"))?;
            soon(|| {
                let listed = cluster.primacy(&leader, "list")?;
                ensure!(
                    listed.matches("max_connections").count() == MEMBERS.len(),
                    "not all wait for a restart: {listed}"
                );
                Ok(())
            })?;
            cluster.primacy(&leader, "restart batman --pending --force")?;
            cluster.all_say("SHOW max_connections", limit)?;
            soon(|| {
                let listed = cluster.primacy(&leader, "list")?;
                ensure!(!listed.contains("Pending"), "some still wait for a restart: {listed}");
                Ok(())
            })?;
        }
        let checks = cluster.answers_while_agents_begin_anew(&leader)?;
        cluster.bears_mistakes(&leader)?;
        ensure!(cluster.wait_for_all()? == leader, "{leader} doesn't lead any more");
        cluster.keeps_its_password()?;
        Ok(format!(
            "limits up and down in one round each; {checks} requests answered while agents began anew; mistakes refused"
        ))
    })
}

impl Cluster {
    /// Returns how many requests there were.
    fn answers_while_agents_begin_anew(&self, leader: &str) -> Result<usize> {
        self.edit(|file| file["tags"]["zone"] = json!("b"))?;
        let [_, standby, _] = beginning_with(leader);
        [leader, standby].into_iter().try_for_each(|member| ask(member, "POST /reload").map(drop))?;
        for count in 1..10_000 {
            let answers = [ask(leader, "GET /patroni")?, ask(standby, "GET /patroni")?];
            if answers.iter().all(|answer| answer.body["tags"]["zone"] == "b") {
                return Ok(count * answers.len());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        bail!("the tags are still the old ones")
    }

    fn bears_mistakes(&self, leader: &str) -> Result<()> {
        let refused = |words: &str, expected: &str| {
            let why = self.primacy(leader, words).err().with_context(|| format!("{words} was done"))?;
            ensure!(format!("{why:#}").contains(expected), "{why:#}");
            Ok(())
        };
        refused("edit-config --force -p work_men=1MB", "unrecognized configuration parameter")?;
        refused("edit-config --force -s ttl=1", "ttl")?;
        refused("pause robin", "of the cluster batman")?;
        let before = self.primacy(leader, "show-config")?;
        said(self.program("etcdctl", &format!("--endpoints {ETCD} put /service/batman/config garbage")))?;
        let after = soon(|| self.primacy(leader, "show-config"))?;
        ensure!(after == before, "in the place of garbage came {after}");
        self.edit(|file| file["postgresql"]["pg_hba"] = json!(["host all all all maybe"]))?;
        refused("reload", "invalid authentication method")?;
        self.edit(|file| file["tags"] = json!({"nofailover": true, "failover_priority": 1}))?;
        refused("reload", "Conflicting configuration")
    }

    /// It is in no log, and on no command line.
    fn keeps_its_password(&self) -> Result<()> {
        let logs = MEMBERS
            .into_iter()
            .flat_map(|member| [format!("{member}.log"), format!("data/{member}.run/postgres.log")]);
        let lines = fs::read_dir("/proc")?.flatten().map(|process| process.path().join("cmdline"));
        for path in logs.map(|log| self.folder.join(log)).chain(lines) {
            let text = fs::read(&path).unwrap_or_default();
            // However the rest of it is quoted.
            ensure!(
                !String::from_utf8_lossy(&text).contains(&PASSWORD[..5]),
                "{} has the password",
                path.display()
            );
        }
        Ok(())
    }
}
