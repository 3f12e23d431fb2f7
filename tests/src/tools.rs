//! Programs that others have written, with a cluster of ours: what people use every day has to go on working.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use crate::dropin;
use crate::lab::Lab;
use crate::network::{CLIENT, NODES};
use crate::place;

/// Debian's, to which its pip belongs. There may be others.
pub(crate) const PYTHON: &str = "/usr/bin/python3";

/// What is installed by pip, below the target directory.
const PACKAGES: [&str; 4] =
    ["patroni[etcd3]==4.1.*", "psycopg2-binary", "check-patroni==2.2.*", "prometheus-client==0.21.*"];

/// Whoever has not done by then hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Words for a program, and a part of what it must say. `STANDBY` is one that streams just then.
type Asked = (&'static str, &'static str);

const PATRONICTL: &[Asked] = &[
    ("list", "streaming"),
    ("topology", "+ STANDBY"),
    ("version lab", "PostgreSQL"),
    ("show-config", "maximum_lag_on_failover"),
    ("edit-config --force -s maximum_lag_on_failover=2000000", "Configuration changed"),
    ("reload lab --force", "Reload request received for member STANDBY"),
    ("switchover lab --force", "Successfully switched over"),
    ("failover lab --candidate STANDBY --force", "Successfully failed over to \"STANDBY\""),
    ("switchover lab --candidate STANDBY --scheduled 2099-01-01T00:00+00:00 --force", "Switchover scheduled"),
    ("list", "Switchover scheduled at: 2099-01-01"),
    ("flush lab switchover --force", "scheduled switchover deleted"),
    ("reinit lab STANDBY --force --wait", "Reinitialize is completed on: STANDBY"),
    ("restart lab STANDBY --force", "Success: restart on member STANDBY"),
    ("restart lab --role primary --force", "Success: restart on member"),
    (
        "restart lab STANDBY --scheduled 2099-01-01T00:00+00:00 --force",
        "Success: restart scheduled on member STANDBY",
    ),
    ("list", "2099-01-01"),
    ("flush lab restart --force", "Success: flush scheduled restart"),
    ("pause lab --wait", "Success: cluster management is paused"),
    ("list", "Maintenance mode: on"),
    ("restart lab --role primary --force", "Success: restart on member"),
    ("switchover lab --candidate STANDBY --force", "Successfully switched over to \"STANDBY\""),
    ("resume lab --wait", "Success: cluster management is resumed"),
    ("dsn lab -r replica", "port=5432"),
    ("query lab -U postgres -c SELECT(6*7)", "42"),
    ("history", "no recovery target specified"),
    ("flush lab switchover --force", "No pending scheduled switchover"),
];

const CHECK_PATRONI: &[Asked] = &[
    ("cluster_has_leader", "CLUSTERHASLEADER OK"),
    ("cluster_has_replica --warning 2: --critical 1:", "CLUSTERHASREPLICA OK"),
    ("cluster_node_count --warning 3: --critical 2:", "CLUSTERNODECOUNT OK"),
    ("cluster_is_in_maintenance", "CLUSTERISINMAINTENANCE OK"),
    ("cluster_has_scheduled_action", "CLUSTERHASSCHEDULEDACTION OK"),
    ("node_is_alive", "NODEISALIVE OK"),
    ("node_is_pending_restart", "NODEISPENDINGRESTART OK"),
];

/// How many checks went which way.
#[derive(Default)]
pub struct Tally {
    /// Well.
    pub passed: usize,
    /// Not so.
    pub failed: usize,
}

impl Tally {
    /// Prints what came of one, and counts it.
    pub fn say(&mut self, name: &str, done: Result<String>) {
        match done {
            Ok(said) => {
                self.passed += 1;
                println!("passed  {name}: {said}");
            }
            Err(error) => {
                self.failed += 1;
                println!("FAILED  {name}: {error:#}");
            }
        }
    }
}

/// Has all of them work with the lab's cluster, which is healthy; says what came of each.
///
/// # Errors
/// If they can't even be tried.
pub fn run(lab: &Lab) -> Result<Tally> {
    let tools = Tools::install(lab)?;
    let mut tally = Tally::default();
    let mut say = |name: &str, done| tally.say(name, done);
    tools.wait_for_all()?;
    for (words, expected) in PATRONICTL {
        say(&format!("patronictl {words}"), tools.patronictl(words, expected));
    }
    say("patronictl switchover in 3 s", tools.planned());
    tools.wait_for_all()?;
    for (words, expected) in CHECK_PATRONI {
        say(&format!("check_patroni {words}"), tools.check_patroni(words, expected));
    }
    say("etcdctl get leader", tools.leader_by_etcdctl());
    say("patronictl remove, of a cluster that is gone", tools.removed());
    say("a parser of Prometheus reads /metrics", tools.metrics());
    say("primacy query, for what post_bootstrap has made", tools.filled());
    say("primacy list -w 1, for three seconds", tools.watched());
    say("psql, with all hosts and target_session_attrs", tools.by_libpq());
    say("a cluster of Patroni's is adopted", dropin::there_and_back(lab, &tools.folder));
    say("PgBouncer and HAProxy through a switchover", tools.pgbouncer());
    say("keepalived moves an address with the primary", tools.keepalived());
    say("HAProxy through the loss of the primary's host", tools.haproxy());
    tools.wait_for_all()?;
    Ok(tally)
}

/// A member as patronictl lists it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Member {
    pub(crate) member: String,
    pub(crate) role: String,
    pub(crate) state: String,
}

/// The programs, on the clients' host.
pub(crate) struct Tools<'a> {
    pub(crate) lab: &'a Lab,
    namespace: PathBuf,
    folder: PathBuf,
}

impl Tools<'_> {
    fn install(lab: &Lab) -> Result<Tools<'_>> {
        let folder = place::target().join("tools");
        let complete = folder.join("complete");
        let packages = PACKAGES.join("\n");
        if fs::read_to_string(&complete).ok().as_ref() != Some(&packages) {
            let mut pip = Command::new(PYTHON);
            pip.args(["-m", "pip", "install", "--upgrade", "--target"]).arg(&folder).args(PACKAGES);
            said(pip).context("install what is written in Python")?;
            fs::write(&complete, packages)?;
            place::give_to_owner(&folder);
        }
        Ok(Tools { lab, namespace: lab.namespace(CLIENT)?, folder })
    }

    /// A program that sees the lab's network.
    pub(crate) fn program(&self, name: impl AsRef<Path>) -> Command {
        self.program_in(&self.namespace, name)
    }

    /// The same, in the network of another host.
    pub(crate) fn program_in(&self, namespace: &Path, name: impl AsRef<Path>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", namespace.display()))
            .args(["timeout", &PATIENCE.as_secs().to_string()]);
        command.arg(name.as_ref()).env("PYTHONPATH", &self.folder).env("LC_ALL", "C.UTF-8");
        command
    }

    fn patronictl(&self, words: &str, expected: &str) -> Result<String> {
        let standby = if [words, expected].iter().any(|text| text.contains("STANDBY")) {
            self.wait_for_all()?
                .into_iter()
                .find(|member| member.role == "Replica")
                .context("a standby")?
                .member
        } else {
            String::new()
        };
        let [words, expected] = [words, expected].map(|text| text.replace("STANDBY", &standby));
        heard(self.ctl(&words), &expected)
    }

    /// The primary moves by itself when the time has come.
    fn planned(&self) -> Result<String> {
        let members = self.wait_for_all()?;
        let standby = &members.iter().find(|member| member.role == "Replica").context("a standby")?.member;
        let mut date = Command::new("date");
        date.args(["--utc", "--date=3 seconds", "+%FT%TZ"]);
        let words =
            format!("switchover lab --candidate {standby} --scheduled {} --force", said(date)?.trim());
        heard(self.ctl(&words), "Switchover scheduled")?;
        let begun = Instant::now();
        while self.wait_for_all()?.iter().all(|member| member.role != "Leader" || member.member != *standby) {
            ensure!(begun.elapsed() < PATIENCE, "{standby} doesn't lead");
        }
        Ok(format!("{standby} leads"))
    }

    pub(crate) fn ctl(&self, words: &str) -> Command {
        let settings = place::of_lab(&self.lab.name).join("h1/agent.yml");
        let mut command = self.program(PYTHON);
        command.args(["-c", "from patroni.ctl import ctl; ctl()", "-c"]).arg(settings).args(words.split(' '));
        command
    }

    /// Waits until one leads and all others stream from it.
    pub(crate) fn wait_for_all(&self) -> Result<Vec<Member>> {
        let begun = Instant::now();
        loop {
            let said = said(self.ctl("list --format json"))?;
            let members: Vec<Member> = serde_json::from_str(&said).with_context(|| said.clone())?;
            let count = |role: &str, state: &str| {
                members.iter().filter(|member| member.role == role && member.state == state).count()
            };
            if count("Leader", "running") == 1 && count("Replica", "streaming") == NODES.len() - 1 {
                return Ok(members);
            }
            ensure!(begun.elapsed() < PATIENCE, "not all stream: {members:?}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    fn check_patroni(&self, words: &str, expected: &str) -> Result<String> {
        let mut command = self.program(PYTHON);
        command.args(["-c", "from check_patroni.cli import main; main()"]);
        for host in NODES {
            command.args(["-e", &format!("http://{}:8008", host.address())]);
        }
        command.args(words.split(' '));
        heard(command, expected)
    }

    /// As templates for proxies read it, by `confd` say.
    fn leader_by_etcdctl(&self) -> Result<String> {
        let leader =
            self.wait_for_all()?.into_iter().find(|member| member.role == "Leader").context("a leader")?;
        heard(self.etcdctl(&["get", "--print-value-only", "/service/lab/leader"]), &leader.member)
    }

    fn etcdctl(&self, words: &[&str]) -> Command {
        let mut command = self.program("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &format!("http://{}:2379", NODES[0].address())]);
        command.args(words);
        command
    }

    /// The keys are all that is left of it. Those of the cluster that runs stay.
    fn removed(&self) -> Result<String> {
        let keys = said(self.etcdctl(&["get", "--prefix", "/service/lab/primacy/", "--keys-only"]))?;
        for key in keys.lines().filter(|key| !key.is_empty()) {
            let value = said(self.etcdctl(&["get", "--print-value-only", key]))?;
            said(self.etcdctl(&["put", &key.replace("/lab/", "/gone/"), value.trim()]))?;
        }
        said(self.etcdctl(&["put", "/service/gone/initialize", "7"]))?;
        let remove = self.ctl("remove gone");
        let mut shell = self.program("sh");
        shell
            .args(["-c", "printf 'gone\\nYes I am aware\\n' | exec \"$@\"", "sh", "nsenter"])
            .args(remove.get_args());
        said(shell)?;
        let left = said(self.etcdctl(&["get", "--prefix", "/service/", "--keys-only"]))?;
        ensure!(!left.contains("/gone/") && left.contains("/service/lab/primacy/"), "left are: {left}");
        Ok("nothing of it is left".to_owned())
    }

    fn metrics(&self) -> Result<String> {
        const READ: &str = "import sys, urllib.request; from prometheus_client.parser import *; \
            text = urllib.request.urlopen(sys.argv[1]).read().decode(); \
            names = [family.name for family in text_string_to_metric_families(text)]; \
            print(len(names), 'metrics,', 'patroni_primary' if 'patroni_primary' in names else names)";
        let mut command = self.program(PYTHON);
        command.args(["-c", READ, &format!("http://{}:8008/metrics", NODES[0].address())]);
        heard(command, "metrics, patroni_primary")
    }
}

impl Tools<'_> {
    /// The cluster was filled when it began.
    fn watched(&self) -> Result<String> {
        let lab = place::of_lab(&self.lab.name);
        let mut list = self.program("sh");
        let watch = format!("timeout 3 {0}/bin/primacy list -w 1 -c {0}/h1/agent.yml || true", lab.display());
        let said = said({
            list.args(["-c", &watch]);
            list
        })?;
        let times = said.matches("Cluster: lab").count();
        ensure!(times >= 2, "{times} tables: {said}");
        Ok(format!("{times} tables"))
    }

    fn by_libpq(&self) -> Result<String> {
        let hosts = NODES.map(|host| host.address().to_string()).join(",");
        let mut psql = self.program("psql");
        psql.args(["-X", "-A", "-t", "-c", "SELECT inet_server_addr(), pg_is_in_recovery()"]);
        psql.arg(format!(
            "host={hosts} user=postgres dbname=postgres target_session_attrs=read-write connect_timeout=2"
        ));
        heard(psql, "|f")
    }

    fn filled(&self) -> Result<String> {
        let lab = place::of_lab(&self.lab.name);
        let mut query = self.program(lab.join("bin/primacy"));
        query.arg("query").arg("-c").arg(lab.join("h1/agent.yml"));
        query.args(["--command", "SELECT nspname FROM pg_namespace", "--", "-A", "-t"]);
        heard(query, "made_by_post_bootstrap")
    }
}

/// How long a program may take to end when it is asked to.
const ENDS_WITHIN: Duration = Duration::from_secs(20);

/// A program that ends with this value.
pub(crate) struct Running(pub(crate) Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Whoever has ended already may have left its number to a stranger.
        if matches!(self.0.try_wait(), Ok(None)) {
            // `timeout` passes it on.
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let asked = Instant::now();
            while matches!(self.0.try_wait(), Ok(None)) && asked.elapsed() < ENDS_WITHIN {
                std::thread::sleep(Duration::from_millis(20));
            }
            // Patroni may hang if it is to end while it promotes.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// What a program says, in whatever way it ends.
pub(crate) fn said(mut command: Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().context("run nsenter")?;
    let said =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(said) } else { bail!("{}: {said}", output.status) }
}

/// The line that has what is expected.
fn heard(command: Command, expected: &str) -> Result<String> {
    let said = said(command)?;
    let line = said.lines().find(|line| line.contains(expected));
    line.map(|line| line.trim().to_owned())
        .with_context(|| format!("{expected:?} is not in what it says: {said}"))
}
