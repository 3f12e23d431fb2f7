//! Runs patronictl, check_patroni, etcdctl, psql and a Prometheus parser against a Primacy cluster.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::lab::Lab;
use crate::network::{CLIENT, NODES};
use crate::patroni::ctl::{Member, PYTHON};
use crate::patroni::install::python_tools;
use crate::system::command::capture;
use crate::system::paths;

/// The time after which a tool or a wait counts as hung.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the tools in the network namespace of the client host.
pub(crate) struct Tools<'a> {
    pub(crate) lab: &'a Lab,
    namespace: PathBuf,
    directory: PathBuf,
}

impl Tools<'_> {
    pub(super) fn install(lab: &Lab) -> Result<Tools<'_>> {
        let directory = python_tools()?;
        Ok(Tools { lab, namespace: lab.namespace(CLIENT)?, directory })
    }

    /// Builds a command that runs in the client host's network namespace, limited to [`TIMEOUT`].
    pub(crate) fn program(&self, name: impl AsRef<Path>) -> Command {
        self.program_in(&self.namespace, name)
    }

    /// Like [`Tools::program`], in the given network namespace.
    pub(crate) fn program_in(&self, namespace: &Path, name: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", namespace.display()))
            .args(["timeout", &TIMEOUT.as_secs().to_string()]);
        command.arg(name.as_ref()).env("PYTHONPATH", &self.directory).env("LC_ALL", "C.UTF-8");
        command
    }

    pub(super) fn patronictl(&self, args: &str, expected: &str) -> Result<String> {
        let standby = if [args, expected].iter().any(|text| text.contains("STANDBY")) {
            self.wait_for_all()?
                .into_iter()
                .find(|member| member.role == "Replica")
                .context("a standby")?
                .member
        } else {
            String::new()
        };
        let [args, expected] = [args, expected].map(|text| text.replace("STANDBY", &standby));
        expect_output(self.ctl(&args), &expected)
    }

    /// Schedules a switchover 3 s ahead and waits until it has happened.
    pub(super) fn scheduled_switchover(&self) -> Result<String> {
        let members = self.wait_for_all()?;
        let standby = &members.iter().find(|member| member.role == "Replica").context("a standby")?.member;
        let mut date = Command::new("date");
        date.args(["--utc", "--date=10 seconds", "+%FT%TZ"]);
        let args =
            format!("switchover lab --candidate {standby} --scheduled {} --force", capture(date)?.trim());
        expect_output(self.ctl(&args), "Switchover scheduled")?;
        let started = Instant::now();
        while self.wait_for_all()?.iter().all(|member| member.role != "Leader" || member.member != *standby) {
            ensure!(started.elapsed() < TIMEOUT, "{standby} did not become the leader");
        }
        Ok(format!("{standby} is the leader"))
    }

    pub(crate) fn ctl(&self, args: &str) -> Command {
        let settings = paths::lab_dir(&self.lab.name).join("h1/agent.yml");
        let mut command = self.program(PYTHON);
        command.args(["-c", "from patroni.ctl import ctl; ctl()", "-c"]).arg(settings).args(args.split(' '));
        command
    }

    /// Waits until one member is the leader and all others stream from it.
    pub(crate) fn wait_for_all(&self) -> Result<Vec<Member>> {
        let started = Instant::now();
        loop {
            let output = capture(self.ctl("list --format json"))?;
            let members: Vec<Member> = serde_json::from_str(&output).with_context(|| output.clone())?;
            let count = |role: &str, state: &str| {
                members.iter().filter(|member| member.role == role && member.state == state).count()
            };
            if count("Leader", "running") == 1 && count("Replica", "streaming") == NODES.len() - 1 {
                return Ok(members);
            }
            ensure!(started.elapsed() < TIMEOUT, "not all standbys are streaming: {members:?}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    pub(super) fn check_patroni(&self, args: &str, expected: &str) -> Result<String> {
        let mut command = self.program(PYTHON);
        command.args(["-c", "from check_patroni.cli import main; main()"]);
        for host in NODES {
            command.args(["-e", &format!("http://{}:8008", host.address())]);
        }
        command.args(args.split(' '));
        expect_output(command, expected)
    }

    /// Reads Patroni's leader key, as proxy templates for tools such as `confd` do.
    pub(super) fn leader_by_etcdctl(&self) -> Result<String> {
        let leader =
            self.wait_for_all()?.into_iter().find(|member| member.role == "Leader").context("a leader")?;
        expect_output(self.etcdctl(&["get", "--print-value-only", "/service/lab/leader"]), &leader.member)
    }

    fn etcdctl(&self, args: &[&str]) -> Command {
        let mut command = self.program("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &format!("http://{}:2379", NODES[0].address())]);
        command.args(args);
        command
    }

    /// Copies the cluster's keys to the scope `gone`, removes that scope and checks that the running
    /// cluster's keys remain.
    pub(super) fn remove_stopped_cluster(&self) -> Result<String> {
        let keys = capture(self.etcdctl(&["get", "--prefix", "/service/lab/primacy/", "--keys-only"]))?;
        for key in keys.lines().filter(|key| !key.is_empty()) {
            let value = capture(self.etcdctl(&["get", "--print-value-only", key]))?;
            capture(self.etcdctl(&["put", &key.replace("/lab/", "/gone/"), value.trim()]))?;
        }
        capture(self.etcdctl(&["put", "/service/gone/initialize", "7"]))?;
        let remove = self.ctl("remove gone");
        let mut shell = self.program("sh");
        shell
            .args(["-c", "printf 'gone\\nYes I am aware\\n' | exec \"$@\"", "sh", "nsenter"])
            .args(remove.get_args());
        capture(shell)?;
        let remaining = capture(self.etcdctl(&["get", "--prefix", "/service/", "--keys-only"]))?;
        ensure!(
            !remaining.contains("/gone/") && remaining.contains("/service/lab/primacy/"),
            "unexpected keys after the removal: {remaining}"
        );
        Ok("its keys are deleted".to_owned())
    }

    pub(super) fn metrics(&self) -> Result<String> {
        const READ: &str = "import sys, urllib.request; from prometheus_client.parser import *; \
            text = urllib.request.urlopen(sys.argv[1]).read().decode(); \
            names = [family.name for family in text_string_to_metric_families(text)]; \
            print(len(names), 'metrics,', 'patroni_primary' if 'patroni_primary' in names else names)";
        let mut command = self.program(PYTHON);
        command.args(["-c", READ, &format!("http://{}:8008/metrics", NODES[0].address())]);
        expect_output(command, "metrics, patroni_primary")
    }
}

impl Tools<'_> {
    /// Checks that `primacy list -w 1` prints the table repeatedly.
    pub(super) fn watch_list(&self) -> Result<String> {
        let lab = paths::lab_dir(&self.lab.name);
        let mut list = self.program("sh");
        let watch = format!("timeout 3 {0}/bin/primacy list -w 1 -c {0}/h1/agent.yml || true", lab.display());
        let output = capture({
            list.args(["-c", &watch]);
            list
        })?;
        let times = output.matches("Cluster: lab").count();
        ensure!(times >= 2, "{times} tables: {output}");
        Ok(format!("{times} tables"))
    }

    pub(super) fn multi_host_psql(&self) -> Result<String> {
        let hosts = NODES.map(|host| host.address().to_string()).join(",");
        let mut psql = self.program("psql");
        psql.args(["-X", "-A", "-t", "-c", "SELECT inet_server_addr(), pg_is_in_recovery()"]);
        psql.arg(format!(
            "host={hosts} user=postgres dbname=postgres target_session_attrs=read-write connect_timeout=2"
        ));
        expect_output(psql, "|f")
    }

    pub(super) fn query_bootstrap_schema(&self) -> Result<String> {
        let lab = paths::lab_dir(&self.lab.name);
        let mut query = self.program(lab.join("bin/primacy"));
        query.arg("query").arg("-c").arg(lab.join("h1/agent.yml"));
        query.args(["--command", "SELECT nspname FROM pg_namespace", "--", "-A", "-t"]);
        expect_output(query, "made_by_post_bootstrap")
    }
}

/// Runs a command and returns the first output line that contains `expected`.
fn expect_output(command: Command, expected: &str) -> Result<String> {
    let output = capture(command)?;
    let line = output.lines().find(|line| line.contains(expected));
    line.map(|line| line.trim().to_owned())
        .with_context(|| format!("expected {expected:?} in the output: {output}"))
}
