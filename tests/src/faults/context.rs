//! The operations available to a fault's script, and the record of its actions.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::client::{Clients, Etcd, http};
use crate::host::Service;
use crate::lab::Lab;
use crate::lab::shell::Shell;
use crate::network::{Action, Host, NODES, Peer, Rule};
use crate::supervisor::protocol::Request;
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;
use crate::system::{paths, postgres};

/// etcd's client and peer ports.
pub const ETCD_PORTS: [u16; 2] = [2379, 2380];

/// The port of PostgreSQL.
const POSTGRES_PORT: u16 = 5432;

/// The time within which an agent must exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The agent's default `ttl` in seconds.
const TTL_DEFAULT: u64 = 5;

/// A query for the number of WAL segments that a primary retains for standbys, with or without a slot.
const KEPT_SEGMENTS: &str = "select ceil(sum(greatest(setting::int, 0)) * 1048576.0 / \
     (select setting::int from pg_settings where name = 'wal_segment_size'))::int \
     from pg_settings where name in ('wal_keep_size', 'max_slot_wal_keep_size')";

/// A query for the standbys that lag by more than one WAL segment.
const LAGGING_STANDBYS: &str = "select application_name from pg_stat_replication where application_name <> 'lab' \
     and flush_lsn < pg_current_wal_lsn() - 16777216";

/// An action that a script performed on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultEvent {
    /// The time of the action.
    pub at: Timestamp,
    /// A description of the action, for the report.
    #[serde(rename = "what")]
    pub description: String,
    /// Whether the action repaired the fault.
    pub repair: bool,
}

/// The running cluster and clients on which a fault's script operates.
#[derive(Debug)]
pub struct FaultContext<'a> {
    /// The lab that runs the cluster.
    pub lab: &'a Lab,
    /// The clients that observe the cluster.
    pub clients: &'a Clients,
    /// The actions performed so far, starting with the fault itself.
    pub events: Vec<FaultEvent>,
    /// Failed checks that the script itself detected.
    pub problems: Vec<String>,
}

impl FaultContext<'_> {
    /// Records an action.
    pub fn record(&mut self, at: Timestamp, description: impl Into<String>) {
        self.events.push(FaultEvent { at, description: description.into(), repair: false });
    }

    /// Records an action that repaired the fault.
    pub fn record_repair(&mut self, at: Timestamp, description: impl Into<String>) {
        self.events.push(FaultEvent { at, description: description.into(), repair: true });
    }

    /// Sleeps for the given number of seconds.
    pub fn sleep(&self, seconds: u64) {
        std::thread::sleep(Duration::from_secs(seconds));
    }

    /// Waits up to 10 s until exactly one node reports itself as the primary, and returns it.
    pub fn primary(&self) -> Result<Host> {
        let end = Instant::now() + Duration::from_secs(10);
        loop {
            if let Some(primary) = self.clients.nodes().primary() {
                return Ok(primary);
            }
            if Instant::now() > end {
                bail!("no single node reported itself as the primary within 10 s");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The first node other than `host`.
    pub fn other_than(&self, host: Host) -> Host {
        *NODES.iter().find(|node| **node != host).expect("there are three nodes")
    }

    /// A standby that can take over from `primary`: a synchronous one if there is any.
    pub fn successor(&self, primary: Host) -> Result<Host> {
        for host in NODES.into_iter().filter(|host| *host != primary) {
            if self.is_synchronous_standby(host)? {
                return Ok(host);
            }
        }
        Ok(self.other_than(primary))
    }

    /// An etcd client on the client host.
    pub fn etcd(&self) -> Result<Etcd> {
        Etcd::new(self.lab)
    }

    /// Sends a REST request from the client host, with a timeout in seconds.
    fn rest(&self, host: Host, path: &str, body: Option<&Value>, seconds: u64) -> Result<http::Response> {
        let client = self.etcd()?;
        client.block_on(client.http.call(host, http::REST_PORT, path, body, Duration::from_secs(seconds)))?
    }

    /// Moves etcd's leader onto `host` if `colocated` is true, and away from it otherwise.
    pub fn place_etcd_leader(&self, host: Host, colocated: bool) -> Result<()> {
        let (etcd, leader) = (self.etcd()?, self.etcd()?.leader()?);
        match (colocated, leader == host) {
            (true, false) => etcd.move_leader(host),
            (false, true) => etcd.move_leader(self.other_than(host)),
            (true, true) | (false, false) => Ok(()),
        }
    }

    /// Signals processes and records the action.
    pub fn signal(&mut self, host: Host, targets: &[Target], signal: Signal) -> Result<()> {
        let at = self.lab.signal(host, targets, signal)?;
        let names: Vec<String> = targets.iter().map(|target| target.to_string()).collect();
        let verb = match signal {
            Signal::Kill => "killed",
            Signal::Stop => "frozen",
            Signal::Continue => "resumed",
            Signal::Terminate => "sent SIGTERM",
        };
        let description = format!("{} of {host} {verb}", names.join(" and "));
        self.events.push(FaultEvent { at, description, repair: signal == Signal::Continue });
        Ok(())
    }

    /// Enables a service (start it and restart it on exit) or disables it (do not restart it).
    pub fn set_enabled(&self, host: Host, service: Service, enabled: bool) -> Result<()> {
        self.lab.request(Request::Service(host, service, enabled)).map(drop)
    }

    /// Starts a service again and records the repair.
    pub fn start(&mut self, host: Host, service: Service) -> Result<()> {
        let at = Timestamp::now();
        self.set_enabled(host, service, true)?;
        self.record_repair(at, format!("{service} of {host} started again"));
        Ok(())
    }

    /// Simulates the loss of a host: cuts its network and kills all its processes.
    pub fn power_off(&mut self, host: Host) -> Result<()> {
        let at = self.lab.set_rules(Rule::isolate(host))?;
        self.lab.request(Request::Power(host, false))?;
        self.record(at, format!("{host} lost: all processes killed, links cut"));
        Ok(())
    }

    /// Restores the network and powers a host on, which starts its enabled services.
    pub fn power_on(&mut self, host: Host) -> Result<()> {
        let at = self.lab.set_rules(Vec::new())?;
        self.lab.request(Request::Power(host, true))?;
        self.record_repair(at, format!("{host} started again"));
        Ok(())
    }

    /// Sends SIGTERM to all processes of a host, waits for the agent to exit and powers the host off.
    pub fn shut_down(&mut self, host: Host) -> Result<()> {
        let at = self.lab.shut_down(host)?;
        self.record(at, format!("all processes of {host} sent SIGTERM"));
        self.wait_for_agent_exit(host)?;
        self.lab.request(Request::Power(host, false))?;
        self.record(Timestamp::now(), format!("{host} is down"));
        Ok(())
    }

    /// Waits for a host's agent to exit after SIGTERM, and records a problem if it takes too long.
    pub fn wait_for_agent_exit(&mut self, host: Host) -> Result<()> {
        let end = Instant::now() + STOP_TIMEOUT;
        let runs = |host| -> Result<bool> {
            let status = self.lab.status()?;
            Ok(status.hosts.iter().any(|status| status.host == host && status.agent.is_some()))
        };
        while runs(host)? {
            if Instant::now() > end {
                self.problems
                    .push(format!("the agent of {host} did not exit within {} s", STOP_TIMEOUT.as_secs()));
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Runs a `primacy` command on a host as the user postgres and records its output. The command must
    /// succeed.
    pub fn command(&mut self, host: Host, args: &[&str]) -> Result<()> {
        match self.primacy(host, args)? {
            (true, _) => Ok(()),
            (false, output) => bail!("primacy {} on {host}: {output}", args.join(" ")),
        }
    }

    /// Restarts PostgreSQL with `pg_ctl` on the host, bypassing the agent.
    pub fn restart_with_pg_ctl(&mut self, host: Host) -> Result<()> {
        let directory = paths::lab_dir(&self.lab.name).join(host.to_string()).join("postgres");
        let hosts = self.lab.status()?.hosts;
        let guard = hosts.into_iter().find(|status| status.host == host).and_then(|status| status.guard);
        let guard = guard.with_context(|| format!("no guard on {host}"))?;
        let output = Command::new("nsenter")
            .args([&format!("--target={guard}"), "--mount", "--pid", "--net", "--uts"])
            .args(["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"])
            .arg(postgres::bin_dir()?.join("pg_ctl"))
            .args(["restart", "--wait", "--mode=fast", "--pgdata"])
            .arg(directory.join("data"))
            .arg("--log")
            .arg(directory.join("data.run/postgres.log"))
            .current_dir("/")
            .stdin(Stdio::null())
            .output()
            .context("run nsenter")?;
        let text = String::from_utf8_lossy(&output.stdout).trim().replace('\n', " ");
        self.record(Timestamp::now(), format!("pg_ctl restart on {host}: {text}"));
        if output.status.success() { Ok(()) } else { bail!("{}", String::from_utf8_lossy(&output.stderr)) }
    }

    /// Runs a `primacy` command that must fail with a message that mentions `remedy`.
    pub fn refused(&mut self, host: Host, args: &[&str], remedy: &str) -> Result<()> {
        let (succeeded, output) = self.primacy(host, args)?;
        if succeeded || !output.contains(remedy) {
            self.problems
                .push(format!("primacy {} should have failed and suggested {remedy}", args.join(" ")));
        }
        Ok(())
    }

    /// Runs a `primacy` command, records it, and returns whether it succeeded and its output.
    fn primacy(&mut self, host: Host, args: &[&str]) -> Result<(bool, String)> {
        let directory = paths::lab_dir(&self.lab.name);
        let program = directory.join("bin/primacy").display().to_string();
        let file = format!("--config-file={}", directory.join(host.to_string()).join("agent.yml").display());
        // Commands that read a PID file must run in the host's PID namespace.
        let output =
            Shell::new(&self.lab.name, host).try_run(&[&[program.as_str()], args, &[&file]].concat())?;
        self.record(Timestamp::now(), format!("primacy {} on {host}: {}", args.join(" "), output.text));
        Ok((output.success, output.text))
    }

    /// Switches to quorum mode with `acks` synchronous standbys, or to asynchronous mode if `acks` is 0.
    pub fn set_synchronous_standbys(&mut self, acks: usize) -> Result<()> {
        let mode = if acks > 0 { "synchronous_mode=quorum" } else { "synchronous_mode=off" };
        let (primary, count) = (self.primary()?, format!("synchronous_node_count={}", acks.max(1)));
        self.edit_config(primary, &[mode, &count])?;
        let standby = self.other_than(primary);
        self.wait_for_setting(mode, |ctx| Ok(ctx.is_synchronous_standby(standby)? == (acks > 0)))
    }

    /// Sets `failsafe_mode` and waits until all agents have applied it.
    pub fn set_failsafe_mode(&mut self, count: bool) -> Result<()> {
        let mode = if count { "failsafe_mode=on" } else { "failsafe_mode=off" };
        self.edit_config(self.primary()?, &[mode])?;
        self.wait_for_setting(mode, |ctx| {
            let responses: Result<Vec<bool>> =
                NODES.into_iter().map(|host| ctx.returns_ok(host, "/failsafe")).collect();
            Ok(responses?.into_iter().all(|response| response == count))
        })
    }

    fn edit_config(&mut self, host: Host, changes: &[&str]) -> Result<()> {
        let set = changes.iter().flat_map(|change| ["--set", change]);
        let args: Vec<&str> = ["edit-config", "--quiet", "--force"].into_iter().chain(set).collect();
        self.command(host, &args)
    }

    fn wait_for_setting(&self, setting: &str, in_force: impl Fn(&Self) -> Result<bool>) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(20);
        while !in_force(self)? {
            if Instant::now() > end {
                bail!("{setting} did not take effect within 20 s");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Whether the standby is synchronous or a member of the commit quorum.
    fn is_synchronous_standby(&self, standby: Host) -> Result<bool> {
        Ok(self.returns_ok(standby, "/sync")? || self.returns_ok(standby, "/quorum")?)
    }

    /// Whether a GET request to a member's REST API returns 200.
    fn returns_ok(&self, host: Host, path: &str) -> Result<bool> {
        Ok(self.rest(host, path, None, 2).is_ok_and(|response| response.code == 200))
    }

    /// Drops all replication traffic between `primary` and the other nodes.
    pub fn cut_replication(&mut self, primary: Host) -> Result<()> {
        let one_way = |from, to| Rule { from, to, ports: vec![POSTGRES_PORT], action: Action::Drop };
        let others = NODES.into_iter().filter(|host| *host != primary).map(Peer::Only);
        let leader = Peer::Only(primary);
        let rules = others.flat_map(|other| [one_way(leader, other), one_way(other, leader)]).collect();
        let at = self.lab.set_rules(rules)?;
        self.record(at, format!("replication from {primary} cut"));
        Ok(())
    }

    /// Makes the primary write at least `bytes` of WAL.
    pub fn write_wal(&self, primary: Host, bytes: u32) -> Result<()> {
        let message = format!("select pg_logical_emit_message(true, 'lab', repeat('x', {bytes}))");
        self.clients.query(primary, &message).map(drop)
    }

    /// Makes the primary write and recycle WAL until its current segment is removed.
    pub fn recycle_wal(&mut self, primary: Host) -> Result<()> {
        let request = |statement: &str| self.clients.query(primary, statement);
        let needed = request("select pg_walfile_name(pg_current_wal_lsn())")?.pop().context("a WAL file")?;
        let segments: u64 =
            request(KEPT_SEGMENTS)?.pop().context("a setting")?.parse().context("a number")?;
        for _ in 0..segments + 3 {
            request("select pg_logical_emit_message(false, 'lab', 'on'); select pg_switch_wal()")?;
            self.wait_for_standbys(primary)?;
        }
        request("checkpoint")?;
        let is_there = format!("select name from pg_ls_waldir() where name = '{needed}'");
        if !request(&is_there)?.is_empty() {
            request("select pg_drop_replication_slot(slot_name) from pg_replication_slots where not active")?;
            request("checkpoint")?;
            self.record(Timestamp::now(), format!("slots of absent members dropped on {primary}"));
        }
        if !request(&is_there)?.is_empty() {
            bail!("{primary} still has {needed}");
        }
        self.record(Timestamp::now(), format!("{primary} has recycled {needed}"));
        Ok(())
    }

    /// Waits until all connected standbys are within one segment of the primary, so that recycling WAL does
    /// not break them.
    fn wait_for_standbys(&self, primary: Host) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(20);
        while !self.clients.query(primary, LAGGING_STANDBYS)?.is_empty() {
            if Instant::now() > end {
                bail!("a standby did not catch up with {primary} within 20 s");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// The lease duration (`ttl`) that the cluster was bootstrapped with.
    pub fn lease(&self) -> Result<Duration> {
        let dynamic = self.lab.status()?.dynamic;
        let set = dynamic.iter().find(|(key, _)| key == "ttl").map(|(_, value)| value.parse());
        Ok(Duration::from_secs(set.transpose().context("the ttl of this lab")?.unwrap_or(TTL_DEFAULT)))
    }

    /// Records a problem if any node acknowledged a write after `deadline`.
    pub fn expect_no_writes_after(&mut self, deadline: Timestamp) {
        let last =
            self.clients.with_history(|history| history.acks.iter().map(|ack| (ack.acked, ack.host)).max());
        if let Some((at, host)) = last.filter(|(at, _)| *at > deadline) {
            let late = at.since(deadline);
            self.problems
                .push(format!("{host} acknowledged a row {late:.3} s after it should have stopped writes"));
        }
    }

    /// Cuts a host off from all others.
    pub fn isolate(&mut self, host: Host) -> Result<()> {
        let at = self.lab.set_rules(Rule::isolate(host))?;
        self.record(at, format!("{host} cut off from all others"));
        Ok(())
    }

    /// Removes all network rules.
    pub fn heal(&mut self) -> Result<()> {
        let at = self.lab.set_rules(Vec::new())?;
        self.record_repair(at, "network healed");
        Ok(())
    }

    /// Requests a switchover from the primary's agent, and checks the response and the new primary.
    pub fn switchover(&mut self, from: Host, to: Host) -> Result<()> {
        let at = Timestamp::now();
        self.record(at, format!("switchover from {from} to {to} requested"));
        let body = json!({ "leader": from.to_string(), "candidate": to.to_string() });
        let response = self.rest(from, "/switchover", Some(&body), 40).context("request a switchover")?;
        let text: String = response.text.trim().chars().take(60).collect();
        self.record(Timestamp::now(), format!("HTTP {}: {text}", response.code));
        if response.code != 200 {
            self.problems.push(format!("the switchover returned HTTP {}: {text}", response.code));
        }
        if self.primary()? != to {
            self.problems.push(format!("{to} is not the primary after the switchover"));
        }
        Ok(())
    }

    /// Requests a re-clone from a standby's agent and waits until it has begun.
    pub fn reinitialize(&mut self, standby: Host) -> Result<()> {
        let at = Timestamp::now();
        self.record(at, format!("re-clone of {standby} requested"));
        let response =
            self.rest(standby, "/reinitialize", Some(&json!({})), 10).context("request a re-clone")?;
        let text = response.text.trim();
        self.record(Timestamp::now(), format!("HTTP {}: {text}", response.code));
        if response.code != 200 {
            self.problems.push(format!("the re-clone request returned HTTP {}: {text}", response.code));
        }
        self.wait_for_reclone_start(standby)
    }

    /// Waits until a standby's agent reports that it is streaming.
    pub fn wait_until_streaming(&self, standby: Host) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(60);
        while !self.streams(standby) {
            if Instant::now() > end {
                bail!("{standby} did not start streaming within 60 s");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn streams(&self, standby: Host) -> bool {
        let nodes = self.clients.nodes();
        nodes
            .0
            .iter()
            .any(|(host, status)| *host == standby && status.as_ref().is_some_and(|status| status.streaming))
    }

    /// Waits until the standby stops streaming. Otherwise the cluster could count as recovered before the
    /// re-clone begins.
    fn wait_for_reclone_start(&self, standby: Host) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(10);
        while self.streams(standby) {
            if Instant::now() > end {
                bail!("{standby} did not begin the re-clone within 10 s");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Undoes any fault that a script left in place: restores the network, power and services, and resumes
    /// frozen processes.
    pub fn repair(&self) -> Result<()> {
        self.lab.set_rules(Vec::new())?;
        for host in NODES {
            self.lab.request(Request::Power(host, true))?;
            for service in [Service::Etcd, Service::Agent] {
                self.set_enabled(host, service, true)?;
            }
            for target in Target::ALL {
                // The only possible error is that the process does not exist, which needs no repair.
                let _ = self.lab.signal(host, &[target], Signal::Continue);
            }
        }
        Ok(())
    }
}
