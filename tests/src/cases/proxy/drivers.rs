//! libpq, psycopg, asyncpg, node-postgres and pgJDBC through the proxy and PgBouncer, with their default settings. The
//! cluster is made by `primacy init`, and so admits only TLS.
//!
//! The clients in `tests/drivers` take the `PG*` variables, a mode and a query:
//!
//! - `cancel` cancels the query in three sessions, and prints `cancelled` for each.
//! - `follow` prints `connected`, and then repeats the query and prints its result. After an error it prints `lost:` and
//!   connects again.
//!
//! The cases for a power loss and for long statements use the pools of [`application`] and the printed connection strings.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::application::{self, Application, Driver, JAVA, LOGIN, Route};
use crate::cases::harness::{Case, Cluster, Job, Node, TIMEOUT, wait_until};
use crate::cluster::deployment;
use crate::cluster::pgbouncer::{Pooler, section};
use crate::network::{Action, CLIENT, Peer, Rule};
use crate::system::drivers::{CLASS_PATH, PYTHON};

pub(crate) const CASES: &[Case] = &[
    Case::full("drivers-cancel", cancel),
    Case::full("drivers-cancelled-commits", cancelled_commits),
    Case::full("drivers-hold", hold_and_reconnect),
    Case::full("drivers-pgbouncer", through_pgbouncer),
    Case::full("drivers-power-loss", power_loss),
    Case::full("drivers-long-statements", long_statements),
];

const DRIVERS: [&str; 5] = ["libpq", "psycopg", "asyncpg", "node-postgres", "jdbc"];
const READ_WRITE: &str = "PGPORT=5000";
const READ_ONLY: &str = "PGPORT=5001";

/// Fails on a standby.
const WRITE: &str = "SELECT host(inet_server_addr()) FROM pg_sleep(0.2) WHERE txid_current() > 0";

/// Longer than pgJDBC's `sslResponseTimeout` and `connectTimeout`.
const OUTAGE: Duration = Duration::from_secs(12);

/// Well above the time after which a direct connection gives up a silent host.
const LONG_STATEMENT: Duration = Duration::from_secs(10);

/// Puts the clients and the CA certificate on the client host, and starts `N` members with these further settings.
fn start<const N: usize>(cluster: &Cluster, settings: &serde_json::Value) -> Result<[Node; N]> {
    application::install(cluster)?;
    let nodes = cluster.nodes::<N>();
    let first = &nodes[0];
    deployment::init(first, &[])?.checked()?;
    first.configure(settings.clone());
    // The start of five clients can starve the agents on a small machine.
    first.configure(serde_json::json!({ "bootstrap": { "dcs": { "ttl": 30 } } }));
    first.start()?;
    first.wait_ok("/primary")?;
    application::create_schema(first)?;
    for node in &nodes[1..] {
        deployment::join(node, first, &[])?.checked()?;
        node.start()?;
        node.wait_ok("/replica")?;
    }
    fs::copy(first.home().join("tls/ca.crt"), cluster.client().home().join("ca.crt"))?;
    Ok(nodes)
}

fn start_with_proxy(cluster: &Cluster) -> Result<([Node; 3], Job)> {
    let (nodes, client) = (start::<3>(cluster, &serde_json::json!({}))?, cluster.client());
    let (member, own) = (nodes[0].host.address(), CLIENT.address());
    let file = format!(
        "scope: main\nctl: {{cacert: ca.crt}}\nproxy: {{members: 'https://{member}:8008', hold_timeout: 300, \
         read_write: '{own}:5000', read_only: '{own}:5001', http: '{own}:5002'}}"
    );
    fs::write(client.home().join("proxy.yml"), file)?;
    let proxy = client.spawn(&[&nodes[0].program(), "proxy", "proxy.yml"])?;
    wait_metric(cluster, "route_member", "read_only", 2)?;
    Ok((nodes, proxy))
}

/// Waits until the samples of a port's metric have this sum.
fn wait_metric(cluster: &Cluster, name: &str, port: &str, sum: usize) -> Result<()> {
    wait_until(&format!("{name} of {port} is {sum}"), TIMEOUT, || {
        let page =
            cluster.client().run(&["curl", "-fsS", &format!("http://{}:5002/metrics", CLIENT.address())])?;
        let samples =
            page.lines().filter(|it| it.starts_with(&format!("primacy_proxy_{name}{{")) && it.contains(port));
        Ok(samples.filter_map(|it| it.rsplit(' ').next()?.parse::<usize>().ok()).sum::<usize>() == sum)
    })
}

fn spawn(cluster: &Cluster, driver: &str, variables: &str, mode: &str, query: &str) -> Result<Job> {
    let program = match driver {
        "libpq" => "sh client.sh".to_owned(),
        "node-postgres" => "node client.mjs".to_owned(),
        "jdbc" => format!("{JAVA} -cp {CLASS_PATH}:. Client"),
        _ => format!("PYTHONPATH=python {PYTHON} -u client.py {driver}"),
    };
    let login = format!("{LOGIN} PGHOST={}", CLIENT.address());
    let command = format!("env --chdir=drivers {login} {variables} {program} {mode}");
    cluster.client().spawn(&command.split_whitespace().chain([query]).collect::<Vec<_>>())
}

/// The drivers take turns, because the sessions of one would change where the next is sent.
fn cancel_with_each(cluster: &Cluster, variables: &str) -> Result<()> {
    for driver in DRIVERS {
        let output = spawn(cluster, driver, variables, "cancel", "SELECT pg_sleep(600)")?.wait(TIMEOUT);
        let text =
            output.and_then(|it| it.checked()).with_context(|| format!("{driver} with {variables}"))?;
        ensure!(text.lines().filter(|line| *line == "cancelled").count() == 3, "{driver}: {text}");
    }
    Ok(())
}

fn follow_with_each(cluster: &Cluster, variables: &str) -> Result<Vec<Job>> {
    DRIVERS.iter().map(|driver| spawn(cluster, driver, variables, "follow", WRITE)).collect()
}

/// Waits until each client writes on `primary`. It must have lost `lost` sessions so far, and never have failed to connect.
fn wait_writing(clients: &mut [Job], primary: &Node, lost: usize) -> Result<()> {
    for (driver, client) in DRIVERS.iter().zip(clients) {
        let (before, address) = (client.text().len(), primary.host.address());
        let waited = wait_until("the client writes", TIMEOUT, || {
            Ok(!client.is_running() || client.text()[before..].lines().any(|line| line == address))
        });
        let text = client.text();
        let mut lines: Vec<_> = text.lines().collect();
        let counts =
            ["connected", "lost:"].map(|word| lines.iter().filter(|it| it.starts_with(word)).count());
        lines.dedup();
        ensure!(
            waited.is_ok() && client.is_running() && counts == [lost + 1, lost],
            "{driver}, expected on {address}: {}",
            lines.join("\n")
        );
    }
    Ok(())
}

fn switch_to(node: &Node) -> Result<()> {
    let words = ["switchover", "--force", "--candidate", &node.name()];
    wait_until("the switchover succeeds", TIMEOUT, || node.cli(&words)?.checked().map(|_| true))
}

fn cancel(cluster: &Cluster) -> Result<()> {
    let _running = start_with_proxy(cluster)?;
    [READ_ONLY, READ_WRITE].into_iter().try_for_each(|port| cancel_with_each(cluster, port))
}

/// The drivers cancel at random while the primary is cut off from the other members, and during a switchover and a restart.
fn cancelled_commits(cluster: &Cluster) -> Result<()> {
    let [first, second, _] = start::<3>(cluster, &serde_json::json!({}))?;
    deployment::wait_voters(&cluster.wait_healthy()?, 3)?;
    let route = Route::direct(cluster, &first)?.without_tcp_options();
    let mut applications = Vec::new();
    for driver in [Driver::Psycopg, Driver::Jdbc, Driver::Pgx] {
        applications.push(Application::start_cancelling(cluster, driver, &route, 0.0)?);
    }
    let check = |fault: &str| {
        let primary = cluster.wait_healthy()?;
        for application in &applications {
            let report = application.report(&primary)?;
            println!("  after the {fault}: {}: {report}", application.name);
            ensure!(report.lost == 0 && report.failed > 0, "{}: {report}", application.name);
        }
        Ok(())
    };

    let mut rules = Vec::new();
    for other in first.host.others() {
        cluster.node(other).wait_ok("/quorum")?;
        for (from, to) in [(first.host, other), (other, first.host)] {
            rules.push(Rule {
                from: Peer::Only(from),
                to: Peer::Only(to),
                ports: Vec::new(),
                action: Action::Drop,
            });
        }
    }
    cluster.lab().set_rules(rules)?;
    wait_until("another member is the primary", TIMEOUT, || {
        Ok(first.host.others().into_iter().any(|host| cluster.node(host).is_ok("/primary")))
    })?;
    cluster.lab().set_rules(Vec::new())?;
    first.wait_ok("/replica")?;
    check("partition")?;

    switch_to(&first)?;
    check("switchover")?;

    second.cli(&["restart", &first.name(), "--force"])?.checked()?;
    check("restart")
}

fn hold_and_reconnect(cluster: &Cluster) -> Result<()> {
    let ([first, second, _], _proxy) = start_with_proxy(cluster)?;
    deployment::wait_voters(&first, 3)?;

    println!("  the proxy's first clients arrive while it knows no primary");
    let rule = Rule {
        from: Peer::Only(CLIENT),
        to: Peer::Only(first.host),
        ports: vec![8008],
        action: Action::Drop,
    };
    cluster.lab().set_rules(vec![rule])?;
    wait_metric(cluster, "route_available", "read_write", 0)?;
    let mut clients = follow_with_each(cluster, READ_WRITE)?;
    wait_metric(cluster, "sessions_held_total", "read_write", DRIVERS.len())?;
    std::thread::sleep(OUTAGE);
    cluster.lab().set_rules(Vec::new())?;
    wait_writing(&mut clients, &first, 0)?;

    println!("  switchover");
    switch_to(&second)?;
    wait_writing(&mut clients, &second, 1)?;

    println!("  the primary restarts");
    cluster.wait_healthy()?;
    second.cli(&["restart", "h2", "--force"])?.checked()?;
    wait_writing(&mut clients, &second, 2)?;

    println!("  the primary's host is lost");
    cluster.wait_healthy()?;
    second.crash()?;
    wait_writing(&mut clients, &cluster.wait_primary()?, 3)
}

/// The host stays off, and sends no reset. Only retransmissions notice that while a request is unacknowledged, and only
/// keepalives while a client waits for a result. pgJDBC gets `socketTimeout`, because sysctls would also help the other clients.
fn power_loss(cluster: &Cluster) -> Result<()> {
    let [first, ..] = start::<3>(cluster, &serde_json::json!({}))?;
    let routes = [Route::proxy(cluster, &first)?, Route::direct(cluster, &first)?.with_socket_timeout()];
    for query_seconds in [0.0, 1.0] {
        println!("  each insert takes {query_seconds} s");
        deployment::wait_voters(&cluster.wait_healthy()?, 3)?;
        let applications = Application::start_all(cluster, Driver::value_variants(), &routes, query_seconds)?;
        let old = cluster.wait_healthy()?;
        old.host.others().into_iter().try_for_each(|host| cluster.node(host).wait_ok("/quorum"))?;
        cluster.lab().set_rules(Rule::isolate(old.host))?;
        old.crash()?;
        for application in applications {
            application.wait_moved_from(old.host)?;
            let report = application.report(&cluster.wait_primary()?)?;
            println!("    {}: {report}", application.name);
            ensure!(report.lost == 0, "{}: {report}", application.name);
        }
        cluster.lab().set_rules(Vec::new())?;
        old.start()?;
    }
    Ok(())
}

fn long_statements(cluster: &Cluster) -> Result<()> {
    let [node] = start::<1>(cluster, &serde_json::json!({}))?;
    let routes = [Route::proxy(cluster, &node)?, Route::direct(cluster, &node)?];
    let applications =
        Application::start_all(cluster, Driver::value_variants(), &routes, LONG_STATEMENT.as_secs_f64())?;
    blocked_copies(cluster, &node, &routes)?;
    for application in applications {
        let report = application.report(&node)?;
        ensure!(
            report.failed + report.lost == 0,
            "{}: {report}\n{}",
            application.name,
            application.messages()
        );
    }
    Ok(())
}

/// A `COPY` waits for a table lock before the client sends data, but for a row lock while the data fills the TCP window.
fn blocked_copies(cluster: &Cluster, node: &Node, [proxy, direct]: &[Route; 2]) -> Result<()> {
    let unlimited = format!("{} tcp_user_timeout=0", direct.libpq);
    let (table_lock, row_lock) = ("LOCK TABLE %", "INSERT INTO % VALUES (1)");
    let copies = [
        ("table_lock_direct", table_lock, &direct.libpq, true),
        ("table_lock_proxy", table_lock, &proxy.libpq, true),
        ("row_lock_direct", row_lock, &direct.libpq, false),
        ("row_lock_no_timeout", row_lock, &unlimited, true),
        ("row_lock_proxy", row_lock, &proxy.libpq, true),
    ];
    for (table, ..) in copies {
        node.sql(&format!("CREATE UNLOGGED TABLE {table} (id int UNIQUE); GRANT ALL ON {table} TO app"))?;
    }
    let locks = copies.map(|(table, lock, ..)| lock.replace('%', table)).join(";");
    let _holder = node.spawn_sql("postgres", &["BEGIN", &locks, "SELECT pg_sleep(600)"])?;
    let holder = "FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(600)'";
    node.wait_sql(&format!("SELECT count(*) {holder}"), "1")?;
    let jobs = copies.map(|(table, _, conninfo, _)| {
        let script =
            format!("seq -f %1000.0f 30000 | env {LOGIN} psql -Xw '{conninfo}' -c 'COPY {table} FROM STDIN'");
        cluster.client().spawn(&["sh", "-c", &script])
    });
    node.wait_sql("SELECT count(*) FROM pg_locks WHERE NOT granted", &copies.len().to_string())?;
    std::thread::sleep(2 * LONG_STATEMENT);
    node.sql(&format!("SELECT pg_terminate_backend(pid) {holder}"))?;
    for ((table, _, _, must_survive), job) in copies.into_iter().zip(jobs) {
        let output = job?.wait(TIMEOUT)?;
        println!("  {table}: {}", output.text.lines().next().unwrap_or_default());
        // Whether `tcp_user_timeout` applies to a closed window depends on the kernel.
        ensure!(output.success || !must_survive, "{table}: {}", output.text);
    }
    Ok(())
}

fn through_pgbouncer(cluster: &Cluster) -> Result<()> {
    let client = cluster.client();
    client.sh("openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=pooler -keyout pooler.key -out pooler.crt")?;
    let more = "client_tls_sslmode = prefer\nclient_tls_key_file = pooler.key\nclient_tls_cert_file = pooler.crt\n\
                server_tls_sslmode = require\nignore_startup_parameters = extra_float_digits";
    let pooler = Pooler::start(&client, CLIENT, more)?;
    let users = client.home().join("users.txt");
    fs::write(&users, fs::read_to_string(&users)? + "\"app\" \"app\"\n")?;
    let nodes = start::<2>(cluster, &section(&[&pooler]))?;
    let config = pooler.admin("SHOW CONFIG")?;
    let prepares =
        config.contains("max_prepared_statements|") && !config.contains("max_prepared_statements|0|");
    let variables = if prepares { "PGPORT=6432" } else { "PGPORT=6432 UNPREPARED=1" };
    cancel_with_each(cluster, variables)?;
    let mut clients = follow_with_each(cluster, variables)?;
    wait_writing(&mut clients, &nodes[0], 0)?;
    for next in [&nodes[1], &nodes[0]] {
        switch_to(next)?;
        wait_writing(&mut clients, next, 0)?;
    }
    Ok(())
}
