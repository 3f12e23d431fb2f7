//! Bootstraps clusters from Patroni-style configuration files and runs routine operations with patronictl's
//! syntax.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::sample::{MEMBERS, Members, PASSWORD, Sample, data_dir, port, request};
use crate::cluster::{Node, TIMEOUT};
use crate::lab::Options;
use crate::lab::shell::retry;
use crate::tally::Tally;

/// Runs every sample and the routine operations, and prints each result.
pub fn run_samples(options: &Options) -> Tally {
    let mut tally = Tally::default();
    for sample in Sample::ALL {
        tally.log(&format!("sample {sample:?}"), bootstrap_sample(options, sample));
    }
    tally.log("routine operations", routine_operations(options));
    tally
}

/// Bootstraps a cluster from a sample, connects through the Unix socket and performs a switchover.
fn bootstrap_sample(options: &Options, sample: Sample) -> Result<String> {
    sample.run(&format!("sample-{sample:?}").to_lowercase(), options, |members| {
        let first = members.start_agents()?;
        let psql = format!("psql -Xw -p {} -h $PWD/data -c 'CREATE TABLE t AS SELECT 7'", port(first));
        first.sh(&psql).context("connect through the Unix socket")?;
        let expected = match sample {
            Sample::Plain => "async async",
            Sample::Tls => "async+tls async+tls",
            Sample::Synchronous => "async sync",
            Sample::Quorum => "quorum quorum",
        };
        let standbys_of = |leader: &Node| {
            let query = "SELECT string_agg(sync_state || CASE WHEN ssl THEN '+tls' ELSE '' END, ' ' ORDER BY sync_state) \
                            FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)";
            let found = leader.value(query)?;
            ensure!(found == expected, "the standbys of {leader:?} are {found}");
            // The election quorum, which `list` shows, must follow PostgreSQL's synchronous standbys.
            let listed = members.primacy(leader, "list")?;
            let counts = expected.split(' ').filter(|state| !state.starts_with("async")).count();
            ensure!(listed.matches(" Standby").count() == counts, "{listed}");
            Ok(())
        };
        retry("the expected standbys", TIMEOUT, || standbys_of(first))?;
        members.primacy(first, &format!("switchover batman --leader {} --scheduled now --force", first.name()))?;
        let second = members.wait_for_all()?;
        ensure!(second != first, "{first:?} is still the leader");
        retry("the expected standbys", TIMEOUT, || standbys_of(second))?;
        members.wait_for_result("TABLE t", "7")?;
        members.check_password_is_hidden()?;
        Ok(format!("switchover from {first:?} to {second:?}; standbys: {expected}"))
    })
}

/// Changes settings, restarts members to apply them, and checks that invalid settings are rejected.
fn routine_operations(options: &Options) -> Result<String> {
    Sample::Plain.run("operated", options, |members| {
        let leader = members.start_agents()?;
        for node in &members.nodes {
            let file = data_dir(node).with_extension("run").join("dynamic.json");
            retry("the saved dynamic configuration", TIMEOUT, || Ok(fs::metadata(&file)?))?;
        }
        for limit in ["120", "80"] {
            members.primacy(leader, &format!("edit-config batman --force -p max_connections={limit}"))?;
            retry("pending restarts", TIMEOUT, || {
                let listed = members.primacy(leader, "list")?;
                ensure!(
                    listed.matches("max_connections").count() == MEMBERS.len(),
                    "not all members have a pending restart: {listed}"
                );
                Ok(())
            })?;
            members.primacy(leader, "restart batman --pending --force")?;
            members.wait_for_result("SHOW max_connections", limit)?;
            retry("no pending restart", TIMEOUT, || {
                let listed = members.primacy(leader, "list")?;
                ensure!(!listed.contains("Pending"), "a restart is still pending: {listed}");
                Ok(())
            })?;
        }
        let checks = members.poll_during_reload(leader)?;
        members.check_invalid_settings(leader)?;
        ensure!(members.wait_for_all()? == leader, "{leader:?} is no longer the leader");
        members.check_password_is_hidden()?;
        Ok(format!(
            "max_connections raised and lowered; {checks} requests served during a reload; invalid settings rejected"
        ))
    })
}

impl Members<'_> {
    /// Changes a tag and checks that the REST API responds throughout the reload. Returns the number of
    /// requests.
    fn poll_during_reload(&self, leader: &Node) -> Result<usize> {
        self.cluster.configure(json!({ "tags": { "zone": "b" } }));
        let [_, standby, _] = self.beginning_with(leader);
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

    fn check_invalid_settings(&self, leader: &Node) -> Result<()> {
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
        self.cluster.etcdctl(&["put", "/service/batman/config", "garbage"])?;
        let after = retry("a valid configuration", TIMEOUT, || self.primacy(leader, "show-config"))?;
        ensure!(after == before, "the invalid configuration was replaced by {after}");
        self.cluster.configure(json!({ "postgresql": { "pg_hba": ["host all all all maybe"] } }));
        refused("reload", "invalid authentication method")
    }

    /// Checks that the password appears in no log and on no command line.
    fn check_password_is_hidden(&self) -> Result<()> {
        let logs = self.nodes.iter().flat_map(|node| {
            [node.directory().join("agent.log"), data_dir(node).with_extension("run").join("postgres.log")]
        });
        let lines = fs::read_dir("/proc")?.flatten().map(|process| process.path().join("cmdline"));
        for path in logs.chain(lines) {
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
