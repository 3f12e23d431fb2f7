//! Cases for `primacy proxy`, which runs on the client host unless it is embedded.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Job, Node, Shell, Signal, TIMEOUT, Target, wait_for, wait_until};
use crate::network::{Action, CLIENT, Host, Peer, Rule};

pub(crate) const CASES: &[Case] = &[
    Case::full("proxy-role-changes", role_changes_refuse_no_connection),
    Case::full("proxy-steady", heartbeats_renew_the_route),
    Case::full("proxy-deposed", sessions_on_a_deposed_primary_are_cut),
    Case::full("proxy-cancelled-commit", cancelled_commit_does_not_succeed),
    Case::full("proxy-outages", outages_of_etcd_and_agent_cut_nothing),
    Case::full("proxy-read-only", read_only_port),
    Case::full("proxy-embedded", embedded),
    Case::full("proxy-standby-cluster", standby_cluster_and_recreated_cluster),
    Case::quick("proxy-lifecycle", errors_reload_and_drain),
];

const READ_WRITE: u16 = 5000;
const READ_ONLY: u16 = 5001;
const HTTP: u16 = 5002;

const WHERE: &str = "SELECT host(inet_server_addr())";

fn section() -> Value {
    let local = |port: u16| format!("127.0.0.1:{port}");
    json!({ "read_write": local(READ_WRITE), "read_only": local(READ_ONLY), "http": local(HTTP), "hold_timeout": 100 })
}

fn conninfo(port: u16) -> String {
    format!("host=127.0.0.1 port={port} user=postgres dbname=postgres connect_timeout={TIMEOUT}")
}

/// A host with a proxy on its loopback interface.
struct ProxyHost {
    shell: Shell,
    job: Option<Job>,
}

impl ProxyHost {
    /// Starts `primacy proxy` on the client host with a file that names etcd.
    fn start(cluster: &Cluster) -> Result<ProxyHost> {
        let etcd = json!({ "hosts": format!("{}:2379", CLIENT.address()) });
        ProxyHost::start_with(cluster, &json!({ "scope": "lab", "etcd3": etcd, "proxy": section() }))
    }

    fn start_with(cluster: &Cluster, file: &Value) -> Result<ProxyHost> {
        let (shell, program) = (cluster.client(), cluster.nodes::<1>()[0].program());
        std::fs::write(shell.home().join("proxy.yml"), file.to_string())?;
        let job = shell.spawn(&["sh", "-c", "echo $$ > proxy.pid; exec \"$0\" proxy proxy.yml", &program])?;
        let proxy = ProxyHost { shell, job: Some(job) };
        proxy.wait_log("proxy started")?;
        Ok(proxy)
    }

    fn log(&self) -> String {
        self.job.as_ref().map(Job::text).unwrap_or_default()
    }

    fn wait_log(&self, text: &str) -> Result<()> {
        wait_until(&format!("the proxy logs {text:?}"), TIMEOUT, || Ok(self.log().contains(text)))
    }

    fn signal(&self, name: &str) -> Result<()> {
        self.shell.sh(&format!("kill -{name} $(cat proxy.pid)")).map(drop)
    }

    fn get(&self, path: &str) -> Result<String> {
        self.shell.run(&["curl", "-fsS", &format!("http://127.0.0.1:{HTTP}{path}")])
    }

    /// The sum of the samples of `primacy_proxy_NAME` whose labels contain `label`.
    fn metric(&self, name: &str, label: &str) -> Result<f64> {
        let (page, prefix) = (self.get("/metrics")?, format!("primacy_proxy_{name}{{"));
        let samples = page.lines().filter(|line| line.starts_with(&prefix) && line.contains(label));
        samples.map(|line| Ok(line.rsplit(' ').next().context("no value")?.parse::<f64>()?)).sum()
    }

    /// Waits until consecutive connections to `port` reach exactly these nodes.
    fn wait_targets(&self, port: u16, nodes: &[&Node]) -> Result<()> {
        wait_until(&format!("port {port} leads to {nodes:?}"), TIMEOUT, || {
            let reached = (0..4).map(|_| self.shell.sql_in(&conninfo(port), &[WHERE]));
            let mut reached = reached.collect::<Result<Vec<_>>>()?;
            reached.sort();
            reached.dedup();
            ensure!(reached.iter().cloned().eq(nodes.iter().map(|node| node.host.address())), "{reached:?}");
            Ok(true)
        })
    }

    /// Opens a session that lasts until it is cut, and waits until it runs on `node`.
    fn session(&self, port: u16, node: &Node) -> Result<Job> {
        let query = format!("SELECT pg_sleep({port})");
        let job = self.shell.spawn_sql(&conninfo(port), &[&query])?;
        node.wait_sql(&format!("SELECT count(*) > 0 FROM pg_stat_activity WHERE query = '{query}'"), "t")?;
        Ok(job)
    }

    /// Connects to the read-write port again and again, and prints the server's address or the error.
    fn connect_repeatedly(&self) -> Result<Job> {
        let query = format!("{WHERE} || CASE WHEN pg_is_in_recovery() THEN ' is a standby' ELSE '' END");
        let script = "while :; do psql -XAtqw -d \"$0\" -c \"$1\"; sleep 0.02; done";
        self.shell.spawn(&["sh", "-c", script, &conninfo(READ_WRITE), &query])
    }
}

impl Drop for ProxyHost {
    fn drop(&mut self) {
        self.log().lines().for_each(|line| println!("  proxy: {line}"));
    }
}

/// Waits until the client has made a new connection to `node`, and checks that none was refused. A query may fail, because its
/// server may stop.
fn wait_client_on(client: &Job, node: &Node) -> Result<()> {
    let before = client.text().len();
    wait_until(&format!("the client reaches {node:?}"), TIMEOUT, || {
        Ok(client.text()[before..].ends_with(&node.host.address()))
    })?;
    let text = client.text();
    let wrong: Vec<_> =
        text.lines().filter(|it| it.contains("psql: error") || it.contains("standby")).collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

fn drop_between(one: Host, other: Host, ports: &[u16]) -> [Rule; 2] {
    let rule = |from, to| Rule {
        from: Peer::Only(from),
        to: Peer::Only(to),
        ports: ports.to_vec(),
        action: Action::Drop,
    };
    [rule(one, other), rule(other, one)]
}

fn wait_successor(old: &Node, nodes: &[Node]) -> Result<Node> {
    let find = || Ok(nodes.iter().find(|node| *node != old && node.is_ok("/primary")).cloned());
    wait_for("another primary", TIMEOUT, find)
}

/// The proxy is cut off together with the primary, which runs for most of the long `ttl` after it has been replaced.
fn cancelled_commit_does_not_succeed(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "ttl": 60 }));
    let [old, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    old.sql("CREATE TABLE orders (id int)")?;
    let file = json!({ "scope": "lab", "proxy": section() });
    std::fs::write(old.home().join("proxy.yml"), file.to_string())?;
    let member = format!("{}:8008", old.host.address());
    let job = old.spawn(&[&old.program(), "proxy", "proxy.yml", "--member", &member])?;
    let proxy = ProxyHost { shell: Shell::new(&cluster.lab().name, old.host), job: Some(job) };
    proxy.wait_targets(READ_WRITE, &[&old])?;
    let script = r#"echo $$ > psql.pid; exec psql -Xw -d "$0" -c '\! touch connected; until test -e cut; do sleep 0.1; done' -c "$1""#;
    let client = old.spawn(&["sh", "-c", script, &conninfo(READ_WRITE), "INSERT INTO orders VALUES (1)"])?;
    wait_until("the client has connected", TIMEOUT, || Ok(old.home().join("connected").exists()))?;

    cluster.lab().set_rules(Rule::isolate(old.host))?;
    old.sh("touch cut")?;
    old.wait_sql(
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ 'orders'",
        "1",
    )?;
    wait_until("the confirmation ends", TIMEOUT, || {
        Ok(proxy.metric("route_available", "read_write")? == 0.0)
    })?;
    old.sh("kill -INT $(cat psql.pid)")?;
    let output = client.wait(TIMEOUT)?;
    ensure!(!output.success && !output.text.contains("INSERT 0 1"), "{}", output.text);
    proxy.wait_log("instead of forwarding its cancel request")
}

/// The route to an idle primary never lapses. With this `ttl`, a proxy that misses heartbeats loses it every 6 s.
fn heartbeats_renew_the_route(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    cluster.dcs(json!({ "ttl": 30 }));
    let [primary, _] = cluster.start()?;
    let proxy = ProxyHost::start(cluster)?;
    proxy.wait_targets(READ_WRITE, &[&primary])?;
    let before = proxy.log().len();
    std::thread::sleep(std::time::Duration::from_secs(15));
    ensure!(!proxy.log()[before..].contains("read_write: no server is available"), "the route has lapsed");
    Ok(())
}

fn role_changes_refuse_no_connection(cluster: &Cluster) -> Result<()> {
    cluster.mode("quorum");
    let nodes = cluster.start::<3>()?;
    let proxy = ProxyHost::start(cluster)?;
    let client = proxy.connect_repeatedly()?;
    let mut primary = nodes[0].clone();
    for fault in ["switchover", "netsplit", "host loss"] {
        println!("  {fault}");
        let standbys: Vec<_> = nodes.iter().filter(|node| **node != primary).collect();
        cluster.wait_healthy()?;
        cluster.wait_electable(&standbys)?;
        wait_client_on(&client, &primary)?;
        match fault {
            "switchover" => cluster.switchover(&primary, standbys[0])?,
            "netsplit" => drop(cluster.lab().set_rules(Rule::isolate(primary.host))?),
            _ => primary.crash()?,
        }
        primary = wait_successor(&primary, &nodes)?;
        wait_client_on(&client, &primary)?;
        cluster.lab().set_rules(Vec::new())?;
    }
    ensure!(proxy.metric("sessions_held_total", "read_write")? > 0.0);
    ensure!(proxy.metric("sessions_refused_total", "")? == 0.0);
    Ok(())
}

/// An old primary that cannot be suspended runs until its long lease ends, and the proxy can still reach it.
fn sessions_on_a_deposed_primary_are_cut(cluster: &Cluster) -> Result<()> {
    cluster.configure(json!({ "primacy": { "suspend_timeout": 0 } }));
    cluster.mode("quorum");
    cluster.dcs(json!({ "ttl": 30 }));
    let nodes = cluster.start::<3>()?;
    let [old, second, third] = &nodes;
    cluster.wait_electable(&[second, third])?;
    let proxy = ProxyHost::start(cluster)?;
    let (session, client) = (proxy.session(READ_WRITE, old)?, proxy.connect_repeatedly()?);
    let to_peers = |ports| [second, third].map(|node| drop_between(old.host, node.host, ports)).concat();
    // A standby takes no part in an early failover for `ttl` after its start or a failsafe grant.
    cluster.lab().set_rules(to_peers(&[8008]))?;
    std::thread::sleep(Duration::from_secs(30));
    cluster.lab().set_rules([to_peers(&[]), drop_between(old.host, CLIENT, &[2379]).to_vec()].concat())?;
    let new = wait_successor(old, &nodes)?;
    let ended = session.wait(TIMEOUT)?;
    ensure!(!ended.success, "{}", ended.text);
    ensure!(old.sql("SELECT pg_is_in_recovery()")? == "f", "the old primary was fenced first");
    ensure!(proxy.metric("sessions_cut_total", "read_write")? >= 1.0);
    wait_client_on(&client, &new)
}

fn outages_of_etcd_and_agent_cut_nothing(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({ "ttl": 15 }));
    let [primary, standby] = cluster.start()?;
    cluster.wait_electable(&[&standby])?;
    let proxy = ProxyHost::start(cluster)?;
    let mut sessions = [proxy.session(READ_WRITE, &primary)?, proxy.session(READ_ONLY, &standby)?];
    let client = proxy.connect_repeatedly()?;
    let mut check = || {
        wait_client_on(&client, &primary)?;
        proxy.wait_targets(READ_ONLY, &[&standby])?;
        ensure!(sessions.iter_mut().all(Job::is_running), "a session has ended");
        anyhow::Ok(())
    };
    println!("  etcd is down for longer than the lease");
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    std::thread::sleep(Duration::from_secs(20));
    ensure!(primary.get("/patroni")?.body["failsafe_mode_is_active"] == true);
    ensure!(proxy.metric("store_reachable", "")? == 0.0);
    check()?;
    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Continue)?;
    proxy.wait_log("etcd answers again")?;

    println!("  the agent is frozen, killed, and upgraded");
    primary.signal(&[Target::Agent], Signal::Stop)?;
    wait_until("connections are held", TIMEOUT, || Ok(proxy.get("/read-write").is_err()))?;
    primary.signal(&[Target::Agent], Signal::Kill)?;
    check()?;
    primary.install_agent(standby.program().as_ref())?;
    primary.cli(&["upgrade"])?.checked()?;
    check()?;

    println!("  the agent is stopped in maintenance mode");
    primary.cli(&["pause"])?.checked()?;
    primary.stop()?;
    std::thread::sleep(Duration::from_secs(3));
    check()?;
    drop((client, proxy));
    ProxyHost::start(cluster)?.wait_targets(READ_WRITE, &[&primary])
}

/// This proxy has no access to etcd, and finds the members through one standby.
fn read_only_port(cluster: &Cluster) -> Result<()> {
    let [primary, second, third] = cluster.start()?;
    let mut file = json!({ "scope": "lab", "proxy": section() });
    file["proxy"]["members"] = json!([format!("{}:8008", third.host.address())]);
    file["proxy"]["max_lag"] = json!("1MB");
    let proxy = ProxyHost::start_with(cluster, &file)?;
    proxy.wait_targets(READ_ONLY, &[&second, &third])?;

    third.configure(json!({ "tags": { "noloadbalance": true } }));
    third.rest("POST", "/reload", Value::Null)?;
    proxy.wait_targets(READ_ONLY, &[&second])?;
    let mut session = proxy.session(READ_ONLY, &second)?;
    second.sql("SELECT pg_wal_replay_pause()")?;
    primary.sql("CREATE TABLE t AS SELECT generate_series(1, 100000)")?;
    proxy.wait_targets(READ_ONLY, &[&primary])?;
    ensure!(session.is_running(), "lag has ended a session: {}", session.text());

    file["proxy"]["fallback_to_primary"] = json!(false);
    file["proxy"]["hold_timeout"] = json!(1);
    std::fs::write(proxy.shell.home().join("proxy.yml"), file.to_string())?;
    proxy.signal("HUP")?;
    proxy.wait_log("reloaded the configuration")?;
    wait_until("the port has no server", TIMEOUT, || Ok(proxy.get("/read-only").is_err()))?;
    let refusal = proxy.shell.sql_in(&conninfo(READ_ONLY), &[WHERE]).err().context("not refused")?;
    ensure!(format!("{refusal:#}").contains("no standby is available"), "{refusal:#}");
    second.sql("SELECT pg_wal_replay_resume()")?;
    proxy.wait_targets(READ_ONLY, &[&second])?;

    println!("  without the fallback, a promotion cuts the standby's sessions");
    cluster.wait_electable(&[&second])?;
    cluster.switchover(&primary, &second)?;
    ensure!(!session.wait(TIMEOUT)?.success);
    proxy.wait_targets(READ_WRITE, &[&second])?;
    proxy.wait_targets(READ_ONLY, &[&primary])
}

fn embedded(cluster: &Cluster) -> Result<()> {
    let [first, second] = cluster.nodes();
    first.configure(json!({ "proxy": section() }));
    cluster.start::<2>()?;
    let [on_first, on_second] =
        [&first, &second].map(|node| ProxyHost { shell: Shell::clone(node), job: None });
    let client = on_first.connect_repeatedly()?;
    wait_client_on(&client, &first)?;
    cluster.wait_electable(&[&second])?;
    cluster.switchover(&first, &second)?;
    wait_client_on(&client, &second)?;
    drop(client);

    println!("  a reload starts the proxy, which waits for a port that is in use");
    let address = format!("127.0.0.1:{READ_WRITE}");
    let other =
        second.spawn(&[&second.program(), "proxy", &second.config_file(), "--read-write", &address])?;
    on_second.wait_targets(READ_WRITE, &[&second])?;
    second.configure(json!({ "proxy": section() }));
    second.rest("POST", "/reload", Value::Null)?;
    second.wait_log("could not listen on 127.0.0.1:5000 (proxy.read_write)")?;
    drop(other);
    on_second.wait_targets(READ_ONLY, &[&first])?;

    println!("  the ports return after a live upgrade, and a reload removes them");
    second.install_agent(first.program().as_ref())?;
    second.cli(&["upgrade"])?.checked()?;
    on_second.wait_targets(READ_WRITE, &[&second])?;
    second.configure(json!({ "proxy": null }));
    second.rest("POST", "/reload", Value::Null)?;
    wait_until("the port is closed", TIMEOUT, || {
        Ok(second.sql_in(&conninfo(READ_WRITE), &[WHERE]).is_err())
    })?;
    ensure!(second.is_ok("/primary"));
    Ok(())
}

fn standby_cluster_and_recreated_cluster(cluster: &Cluster) -> Result<()> {
    let [upstream, leader, member] = cluster.nodes();
    upstream.configure(json!({ "scope": "upstream" }));
    cluster.start::<1>()?;
    for (node, path) in [(&leader, "/standby-leader"), (&member, "/replica")] {
        let source = json!({ "host": upstream.host.address(), "port": 5432 });
        node.configure(json!({ "bootstrap": { "dcs": { "standby_cluster": source } } }));
        node.start()?;
        node.wait_ok(path)?;
    }
    let proxy = ProxyHost::start(cluster)?;
    proxy.wait_targets(READ_WRITE, &[&leader])?;
    proxy.wait_targets(READ_ONLY, &[&member])?;
    cluster.wait_electable(&[&member])?;
    leader.crash()?;
    proxy.wait_targets(READ_WRITE, &[&member])?;
    ensure!(proxy.metric("epoch", "")? > 1.0);

    println!("  a new cluster of the same name starts again at epoch 1");
    member.crash()?;
    cluster.etcdctl(&["del", "--prefix", "/service/lab/"])?;
    leader.sh("rm -r data data.run")?;
    leader.configure(json!({ "bootstrap": { "dcs": { "standby_cluster": null } } }));
    leader.start()?;
    leader.wait_ok("/primary")?;
    proxy.wait_targets(READ_WRITE, &[&leader])?;
    ensure!(proxy.metric("epoch", "")? == 1.0);
    Ok(())
}

fn errors_reload_and_drain(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    let mut proxy = ProxyHost::start(cluster)?;
    let (shell, program) = (cluster.client(), node.program());
    let expect = |words: &str, success: bool, text: &str| {
        let output = shell.try_run(&[vec![program.as_str()], words.split(' ').collect()].concat())?;
        ensure!(output.success == success && output.text.contains(text), "{words}: {}", output.text);
        anyhow::Ok(())
    };
    expect("validate -i proxy.yml", true, "valid: proxy for cluster lab")?;
    expect("validate proxy.yml", false, "could not listen on 127.0.0.1:5000 (proxy.read_write)")?;
    expect("proxy proxy.yml", false, "could not listen on 127.0.0.1:5000 (proxy.read_write)")?;
    expect("proxy proxy.yml --max-lag soon", false, "proxy.max_lag: expected a size")?;
    expect("proxy missing.yml", false, "could not read missing.yml")?;
    shell.sh("sed -i s/hold_timeout/hold_timout/ proxy.yml")?;
    expect("validate -i proxy.yml", false, "did you mean \"hold_timeout\"?")?;
    proxy.signal("HUP")?;
    proxy.wait_log("keeping the previous one")?;

    let mut session = proxy.session(READ_WRITE, &node)?;
    proxy.get("/health")?;
    proxy.signal("TERM")?;
    wait_until("the port is closed", TIMEOUT, || Ok(shell.sql_in(&conninfo(READ_WRITE), &[WHERE]).is_err()))?;
    ensure!(
        session.is_running() && proxy.get("/health").is_err_and(|why| format!("{why:#}").contains("503"))
    );
    node.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")?;
    let ended = proxy.job.take().context("no process")?.wait(TIMEOUT)?;
    ensure!(ended.success && !ended.text.contains("outlasted"), "{}", ended.text);
    Ok(())
}
