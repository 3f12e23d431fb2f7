//! Bootstraps clusters from Patroni-style configuration files and runs routine operations with patronictl's
//! syntax.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::cluster::{self, Cluster, beginning_with, request, retry};
use super::sample::{ETCD, MEMBERS, PASSWORD, Sample, port};
use crate::lab::Lab;
use crate::system::command::capture;
use crate::tally::Tally;

/// Runs every sample and the routine operations, and prints each result.
pub fn run_samples(lab: &Lab) -> Tally {
    let mut tally = Tally::default();
    for sample in Sample::ALL {
        tally.log(&format!("sample {sample:?}"), bootstrap_sample(lab, sample));
    }
    tally.log("routine operations", routine_operations(lab));
    tally
}

/// Bootstraps a cluster from a sample, connects through the Unix socket and performs a switchover.
fn bootstrap_sample(lab: &Lab, sample: Sample) -> Result<String> {
    cluster::with(lab, &format!("{sample:?}").to_lowercase(), sample, |cluster| {
        let _agents = cluster.start_agents()?;
        let first = cluster.wait_for_all()?;
        let mut psql = cluster.program("psql", &format!("-Xw -p {} -h", port(&first)));
        psql.arg(cluster.directory.join("data")).args(["-c", "CREATE TABLE t AS SELECT 7"]);
        capture(psql).context("connect through the Unix socket")?;
        let expected = match sample {
            Sample::Plain => "async async",
            Sample::Tls => "async+tls async+tls",
            Sample::Synchronous => "async sync",
            Sample::Quorum => "quorum quorum",
        };
        let standbys_of = |leader: &str| {
            let query = "SELECT string_agg(sync_state || CASE WHEN ssl THEN '+tls' ELSE '' END, ' ' ORDER BY sync_state) \
                            FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)";
            let found = cluster.sql(leader, query)?;
            ensure!(found == expected, "the standbys of {leader} are {found}");
            // The election quorum, which `list` shows, must follow PostgreSQL's synchronous standbys.
            let listed = cluster.primacy(leader, "list")?;
            let counts = expected.split(' ').filter(|state| !state.starts_with("async")).count();
            ensure!(listed.matches(" Standby").count() == counts, "{listed}");
            Ok(())
        };
        retry(|| standbys_of(&first))?;
        cluster.primacy(&first, &format!("switchover batman --leader {first} --scheduled now --force"))?;
        let second = cluster.wait_for_all()?;
        ensure!(second != first, "{first} is still the leader");
        retry(|| standbys_of(&second))?;
        cluster.wait_for_result("TABLE t", "7")?;
        cluster.check_password_is_hidden()?;
        Ok(format!("switchover from {first} to {second}; standbys: {expected}"))
    })
}

/// Changes settings, restarts members to apply them, and checks that invalid settings are rejected.
fn routine_operations(lab: &Lab) -> Result<String> {
    cluster::with(lab, "operated", Sample::Plain, |cluster| {
        let _agents = cluster.start_agents()?;
        let leader = cluster.wait_for_all()?;
        for member in MEMBERS {
            retry(|| {
                fs::metadata(cluster.directory.join(format!("data/{member}.run/dynamic.json")))
                    .context("the saved dynamic configuration")
            })?;
        }
        for limit in ["120", "80"] {
            cluster.primacy(&leader, &format!("edit-config batman --force -p max_connections={limit}"))?;
            retry(|| {
                let listed = cluster.primacy(&leader, "list")?;
                ensure!(
                    listed.matches("max_connections").count() == MEMBERS.len(),
                    "not all members have a pending restart: {listed}"
                );
                Ok(())
            })?;
            cluster.primacy(&leader, "restart batman --pending --force")?;
            cluster.wait_for_result("SHOW max_connections", limit)?;
            retry(|| {
                let listed = cluster.primacy(&leader, "list")?;
                ensure!(!listed.contains("Pending"), "a restart is still pending: {listed}");
                Ok(())
            })?;
        }
        let checks = cluster.poll_during_reload(&leader)?;
        cluster.check_invalid_settings(&leader)?;
        ensure!(cluster.wait_for_all()? == leader, "{leader} is no longer the leader");
        cluster.check_password_is_hidden()?;
        Ok(format!(
            "max_connections raised and lowered; {checks} requests served during a reload; invalid settings rejected"
        ))
    })
}

impl Cluster {
    /// Changes a tag and checks that the REST API responds throughout the reload. Returns the number of
    /// requests.
    fn poll_during_reload(&self, leader: &str) -> Result<usize> {
        self.edit(|file| file["tags"]["zone"] = json!("b"))?;
        let [_, standby, _] = beginning_with(leader);
        [leader, standby].into_iter().try_for_each(|member| request(member, "POST /reload").map(drop))?;
        for count in 1..10_000 {
            let responses = [request(leader, "GET /patroni")?, request(standby, "GET /patroni")?];
            if responses.iter().all(|response| response.body["tags"]["zone"] == "b") {
                return Ok(count * responses.len());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        bail!("the new tag did not take effect")
    }

    fn check_invalid_settings(&self, leader: &str) -> Result<()> {
        let refused = |args: &str, expected: &str| {
            let why =
                self.primacy(leader, args).err().with_context(|| format!("{args} should have failed"))?;
            ensure!(format!("{why:#}").contains(expected), "{why:#}");
            Ok(())
        };
        refused("edit-config --force -p work_men=1MB", "unrecognized configuration parameter")?;
        refused("edit-config --force -s ttl=1", "ttl")?;
        refused("pause robin", "belongs to cluster batman")?;
        let before = self.primacy(leader, "show-config")?;
        capture(self.program("etcdctl", &format!("--endpoints {ETCD} put /service/batman/config garbage")))?;
        let after = retry(|| self.primacy(leader, "show-config"))?;
        ensure!(after == before, "the invalid configuration was replaced by {after}");
        self.edit(|file| file["postgresql"]["pg_hba"] = json!(["host all all all maybe"]))?;
        refused("reload", "invalid authentication method")?;
        self.edit(|file| file["tags"] = json!({"nofailover": true, "failover_priority": 1}))?;
        refused("reload", "Conflicting configuration")
    }

    /// Checks that the password appears in no log and on no command line.
    fn check_password_is_hidden(&self) -> Result<()> {
        let logs = MEMBERS
            .into_iter()
            .flat_map(|member| [format!("{member}.log"), format!("data/{member}.run/postgres.log")]);
        let lines = fs::read_dir("/proc")?.flatten().map(|process| process.path().join("cmdline"));
        for path in logs.map(|log| self.directory.join(log)).chain(lines) {
            let text = fs::read(&path).unwrap_or_default();
            // Search for a prefix only, because the rest of the password may be quoted or escaped.
            ensure!(
                !String::from_utf8_lossy(&text).contains(&PASSWORD[..5]),
                "{} has the password",
                path.display()
            );
        }
        Ok(())
    }
}
