//! The operations available to a fault's script, and the record of its actions.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::client::{Clients, Etcd};
use crate::cluster::Cluster;
use crate::host::Service;
use crate::lab::Lab;
use crate::lab::shell::{Output, poll, poll_until};
use crate::network::{Action, Host, NODES, Peer, Rule};
use crate::system::processes::{Signal, Target};
use crate::system::time::Timestamp;

/// The store's client and peer ports.
pub(super) const ETCD_PORTS: [u16; 3] = [2379, 2380, 2381];

/// The port of PostgreSQL.
const POSTGRES_PORT: u16 = 5432;

/// The seconds within which an agent must exit after SIGTERM.
const STOP_TIMEOUT: u64 = 10;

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
    /// The cluster.
    pub cluster: &'a Cluster,
    /// The clients that observe the cluster.
    pub clients: &'a Clients,
    /// The actions performed so far, starting with the fault itself.
    pub events: Vec<FaultEvent>,
    /// Failed checks that the script itself detected.
    pub problems: Vec<String>,
}

impl<'a> FaultContext<'a> {
    /// A context in which nothing has happened yet.
    pub fn new(cluster: &'a Cluster, clients: &'a Clients) -> FaultContext<'a> {
        FaultContext { cluster, clients, events: Vec::new(), problems: Vec::new() }
    }

    /// The lab that runs the cluster.
    pub fn lab(&self) -> &'a Lab {
        self.cluster.lab()
    }

    /// Records an action.
    pub fn record(&mut self, at: Timestamp, description: impl Into<String>) {
        self.events.push(FaultEvent { at, description: description.into(), repair: false });
    }

    /// Records an action that repaired the fault.
    pub(crate) fn record_repair(&mut self, at: Timestamp, description: impl Into<String>) {
        self.events.push(FaultEvent { at, description: description.into(), repair: true });
    }

    /// Sleeps for the given number of seconds.
    pub fn sleep(&self, seconds: u64) {
        std::thread::sleep(Duration::from_secs(seconds));
    }

    /// Waits up to 10 s until exactly one node reports itself as the primary, and returns it.
    pub fn primary(&self) -> Result<Host> {
        poll("exactly one primary", 10, || Ok(self.clients.nodes().primary()))
    }

    /// A standby that can take over from `primary`: a synchronous one if there is any.
    pub fn successor(&self, primary: Host) -> Host {
        let standbys = primary.others();
        *standbys.iter().find(|host| self.is_synchronous_standby(**host)).unwrap_or(&standbys[0])
    }

    /// An etcd client on the client host.
    pub fn etcd(&self) -> &'a Etcd {
        self.cluster.etcd()
    }

    /// Signals processes and records the action.
    pub fn signal(&mut self, host: Host, targets: &[Target], signal: Signal) -> Result<()> {
        let at = self.lab().signal(host, targets, signal)?;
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

    /// Starts a service again and records the repair.
    pub fn start(&mut self, host: Host, service: Service) -> Result<()> {
        let at = Timestamp::now();
        self.lab().set_enabled(host, service, true)?;
        self.record_repair(at, format!("{service} of {host} started again"));
        Ok(())
    }

    /// Simulates the loss of a host: cuts its network and kills all its processes.
    pub fn power_off(&mut self, host: Host) -> Result<()> {
        let at = self.lab().set_rules(Rule::isolate(host))?;
        self.lab().power(host, false)?;
        self.record(at, format!("{host} lost: all processes killed, links cut"));
        Ok(())
    }

    /// Restores the network and powers a host on, which starts its enabled services.
    pub(crate) fn power_on(&mut self, host: Host) -> Result<()> {
        let at = self.lab().set_rules(Vec::new())?;
        self.lab().power(host, true)?;
        self.record_repair(at, format!("{host} started again"));
        Ok(())
    }

    /// Sends SIGTERM to all processes of a host, waits for the agent to exit and powers the host off.
    pub fn shut_down(&mut self, host: Host) -> Result<()> {
        let at = self.lab().shut_down(host)?;
        self.record(at, format!("all processes of {host} sent SIGTERM"));
        self.wait_for_agent_exit(host);
        self.lab().power(host, false)?;
        self.record(Timestamp::now(), format!("{host} is down"));
        Ok(())
    }

    /// Waits for a host's agent to exit after SIGTERM, and records a problem if it takes too long.
    pub(crate) fn wait_for_agent_exit(&mut self, host: Host) {
        let has_exited = || Ok(self.cluster.node(host).processes()?.agent.is_none());
        if let Err(error) = poll_until(&format!("the agent of {host} exits"), STOP_TIMEOUT, has_exited) {
            self.problems.push(format!("{error:#}"));
        }
    }

    /// Runs a `primacy` command on a host as the user postgres and records its output. The command must
    /// succeed.
    pub fn command(&mut self, host: Host, args: &[&str]) -> Result<()> {
        let output = self.primacy(host, args)?;
        output.checked().map(drop).with_context(|| format!("primacy {} on {host}", args.join(" ")))
    }

    /// Restarts PostgreSQL with `pg_ctl` on the host, bypassing the agent.
    pub(crate) fn restart_with_pg_ctl(&mut self, host: Host) -> Result<()> {
        let node = self.cluster.node(host);
        ensure!(node.processes()?.guard.is_some(), "no guard on {host}");
        let output =
            node.try_run(&["pg_ctl", "restart", "--wait", "--mode=fast", "--log=data.run/postgres.log"])?;
        self.record(
            Timestamp::now(),
            format!("pg_ctl restart on {host}: {}", output.text.replace('\n', " ")),
        );
        output.checked().map(drop)
    }

    /// Runs a `primacy` command that must fail with a message that mentions `remedy`.
    pub fn refused(&mut self, host: Host, args: &[&str], remedy: &str) -> Result<()> {
        let output = self.primacy(host, args)?;
        if output.success || !output.text.contains(remedy) {
            self.problems
                .push(format!("primacy {} should have failed and suggested {remedy}", args.join(" ")));
        }
        Ok(())
    }

    /// Runs a `primacy` command and records it.
    fn primacy(&mut self, host: Host, args: &[&str]) -> Result<Output> {
        let output = self.cluster.node(host).cli(args)?;
        self.record(Timestamp::now(), format!("primacy {} on {host}: {}", args.join(" "), output.text));
        Ok(output)
    }

    /// Switches to quorum mode with `acks` synchronous standbys, or to asynchronous mode if `acks` is 0.
    pub(crate) fn set_synchronous_standbys(&mut self, acks: usize) -> Result<()> {
        let mode = if acks > 0 { "synchronous_mode=quorum" } else { "synchronous_mode=off" };
        let (primary, count) = (self.primary()?, format!("synchronous_node_count={}", acks.max(1)));
        self.edit_config(primary, &[mode, &count])?;
        poll_until(mode, 20, || Ok(self.is_synchronous_standby(primary.others()[0]) == (acks > 0)))
    }

    /// Sets `failsafe_mode` and waits until all agents have applied it.
    pub(crate) fn set_failsafe_mode(&mut self, is_on: bool) -> Result<()> {
        let mode = if is_on { "failsafe_mode=on" } else { "failsafe_mode=off" };
        self.edit_config(self.primary()?, &[mode])?;
        poll_until(mode, 20, || Ok(NODES.iter().all(|host| self.returns_ok(*host, "/failsafe") == is_on)))
    }

    fn edit_config(&mut self, host: Host, changes: &[&str]) -> Result<()> {
        let set = changes.iter().flat_map(|change| ["--set", change]);
        let args: Vec<&str> = ["edit-config", "--quiet", "--force"].into_iter().chain(set).collect();
        self.command(host, &args)
    }

    /// Whether the standby is synchronous or a member of the commit quorum.
    fn is_synchronous_standby(&self, standby: Host) -> bool {
        self.returns_ok(standby, "/sync") || self.returns_ok(standby, "/quorum")
    }

    /// Whether a GET request to a member's REST API returns 200.
    fn returns_ok(&self, host: Host, path: &str) -> bool {
        self.cluster.node(host).is_ok_for_client(path, Duration::from_secs(2))
    }

    /// Drops all replication traffic between `primary` and the other nodes.
    pub(crate) fn cut_replication(&mut self, primary: Host) -> Result<()> {
        let at = self.lab().set_rules(replication_rules(primary))?;
        self.record(at, format!("replication from {primary} cut"));
        Ok(())
    }

    /// Makes the primary write at least `bytes` of WAL.
    pub fn write_wal(&self, primary: Host, bytes: u32) -> Result<()> {
        let message = format!("select pg_logical_emit_message(true, 'lab', repeat('x', {bytes}))");
        self.clients.query(primary, &message).map(drop)
    }

    /// Makes the primary write and recycle WAL until its current segment is removed.
    pub(crate) fn recycle_wal(&mut self, primary: Host) -> Result<()> {
        let request = |statement: &str| self.clients.query(primary, statement);
        let needed = request("select pg_walfile_name(pg_current_wal_lsn())")?.pop().context("a WAL file")?;
        let segments: u64 =
            request(KEPT_SEGMENTS)?.pop().context("a setting")?.parse().context("a number")?;
        for _ in 0..segments + 3 {
            request("select pg_logical_emit_message(false, 'lab', 'on'); select pg_switch_wal()")?;
            // Recycling WAL must not break a connected standby.
            poll_until("the standbys catch up", 20, || Ok(request(LAGGING_STANDBYS)?.is_empty()))?;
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

    /// The lease duration (`ttl`) that the cluster was bootstrapped with.
    pub fn lease(&self) -> Result<Duration> {
        let dynamic = self.lab().status()?.dynamic;
        let set = dynamic.iter().find(|(key, _)| key == "ttl").map(|(_, value)| value.parse());
        Ok(Duration::from_secs(set.transpose().context("the ttl of this lab")?.unwrap_or(TTL_DEFAULT)))
    }

    /// Records a problem if any node acknowledged a write after `deadline`.
    pub(crate) fn expect_no_writes_after(&mut self, deadline: Timestamp) {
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
        let at = self.lab().set_rules(Rule::isolate(host))?;
        self.record(at, format!("{host} cut off from all others"));
        Ok(())
    }

    /// Removes all network rules.
    pub fn heal(&mut self) -> Result<()> {
        let at = self.lab().set_rules(Vec::new())?;
        self.record_repair(at, "network healed");
        Ok(())
    }

    /// Sends a POST request from the client host and records the response. Any other status than 200 is a problem.
    fn post(&mut self, host: Host, path: &str, body: &Value, seconds: u64) -> Result<()> {
        let response = self.cluster.node(host).call(path, Some(body), Duration::from_secs(seconds));
        let response = response.with_context(|| format!("POST {path}"))?;
        let text: String = response.text.trim().chars().take(60).collect();
        self.record(Timestamp::now(), format!("HTTP {}: {text}", response.code));
        if response.code != 200 {
            self.problems.push(format!(
                "POST {path} returned HTTP {}: {}",
                response.code,
                response.text.trim()
            ));
        }
        Ok(())
    }

    /// Requests a switchover from the primary's agent, and checks the response and the new primary.
    pub fn switchover(&mut self, from: Host, to: Host) -> Result<()> {
        self.record(Timestamp::now(), format!("switchover from {from} to {to} requested"));
        self.post(from, "/switchover", &json!({ "leader": from, "candidate": to }), 40)?;
        if self.primary()? != to {
            self.problems.push(format!("{to} is not the primary after the switchover"));
        }
        Ok(())
    }

    /// Requests a re-clone from a standby's agent and waits until it has begun.
    pub fn reinitialize(&mut self, standby: Host) -> Result<()> {
        self.record(Timestamp::now(), format!("re-clone of {standby} requested"));
        self.post(standby, "/reinitialize", &json!({}), 10)?;
        // Otherwise the cluster could count as recovered before the re-clone begins.
        poll_until(&format!("{standby} begins the re-clone"), 10, || Ok(!self.streams(standby)))
    }

    /// Waits until a standby's agent reports that it is streaming.
    pub(crate) fn wait_until_streaming(&self, standby: Host) -> Result<()> {
        poll_until(&format!("{standby} streams"), 60, || Ok(self.streams(standby)))
    }

    fn streams(&self, standby: Host) -> bool {
        let nodes = self.clients.nodes();
        nodes
            .0
            .iter()
            .any(|(host, status)| *host == standby && status.as_ref().is_some_and(|status| status.streaming))
    }
}

/// The rules that drop replication traffic between `host` and the other nodes. The client can still connect.
pub(super) fn replication_rules(host: Host) -> Vec<Rule> {
    let rule = |from, to| Rule {
        from: Peer::Only(from),
        to: Peer::Only(to),
        ports: vec![POSTGRES_PORT],
        action: Action::Drop,
    };
    host.others().into_iter().flat_map(|other| [rule(host, other), rule(other, host)]).collect()
}
