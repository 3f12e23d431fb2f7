//! The setup of a pooler, its logins, and its everyday operation.

use crate::system::postgres;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{check_writer, start, switch_over, wait_for_diagnosis};
use crate::application::PoolerHost;
use crate::cases::harness::{Cluster, Node, Shell, TIMEOUT, wait_until};
use crate::lab::program::Program;

pub(crate) fn from_setup_to_switchover(cluster: &Cluster) -> Result<()> {
    let [first, _] = start::<2>(cluster, None)?;
    refuse_mistakes(cluster, &first)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    check_logins(&host, &first)?;
    let mut writer = host.spawn_writer()?;
    wait_for_diagnosis(&first, "app in postgres: 1 clients")?;
    wait_for_diagnosis(&first, &format!("PgBouncer {}", host.version))?;
    ensure!(host.metric("pool_clients")? == 1 && host.metric("pooler_running")? == 1);
    host.hand_over("USR2")?;
    let second = switch_over(cluster)?;
    ensure!(host.sql("", "SELECT host(inet_server_addr())")? == second.host.address());
    check_writer(&mut writer)
}

/// Each mistake gives its error, and leaves no file.
fn refuse_mistakes(cluster: &Cluster, member: &Node) -> Result<()> {
    let client = cluster.client();
    let agent = cluster.lab().agent();
    let old = client.home().join("old-pgbouncer");
    fs::write(&old, "#!/bin/sh\necho PgBouncer 1.26.0\n")?;
    fs::set_permissions(&old, fs::Permissions::from_mode(0o755))?;
    let usable = format!("--pgbouncer {}", postgres::newest_pgbouncer()?.display());
    let refuse = |options: &str, expected: &str| {
        let program = if options.contains("--pgbouncer") { "" } else { &usable };
        let output = PoolerHost::set_up(&client, &agent, member, &format!("{program} {options}"))?;
        ensure!(!output.success && output.text.contains(expected), "{options}: {}", output.text);
        ensure!(!client.home().join("pooler").exists(), "{options} has left a file");
        Ok(())
    };
    refuse("--pgbouncer /nowhere/pgbouncer", "could not run /nowhere/pgbouncer")?;
    refuse("--pgbouncer old-pgbouncer", "needs 1.26.1 or later; install the package pgbouncer from")?;
    refuse("--token primacy1.typo", "incomplete or mistyped")?;
    let other = occupy_port(&client)?;
    refuse("", "--pooler-port")?;
    drop(other);
    refuse("--pooler-port 5001", "--port uses port 5001 too")?;
    let revoked = crate::cluster::deployment::token(member)?;
    member.cli(&["token", "--revoke"])?.checked()?;
    refuse(&format!("--token {revoked}"), "the token has been revoked")
}

fn occupy_port(shell: &Shell) -> Result<Program> {
    let port = PoolerHost::PORT;
    let script =
        format!("import socket, time; s = socket.create_server(('127.0.0.1', {port})); time.sleep(600)");
    let program = Program::spawn(shell, &["python3", "-c", &script])?;
    program.wait_listening(port)?;
    Ok(program)
}

fn check_logins(host: &PoolerHost, primary: &Node) -> Result<()> {
    const LATER: &str = r#"user='a "later" rôle'"#;
    let becomes = |login: &str, is_admitted: bool| {
        let what = format!("the login with {login} is {}", if is_admitted { "admitted" } else { "refused" });
        wait_until(&what, TIMEOUT, || match host.sql(login, "SELECT 1") {
            Ok(_) => Ok(is_admitted),
            Err(error) => Ok(!is_admitted && error.to_string().contains("authentication failed")),
        })
    };
    ensure!(host.sql("", "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")? == "t");
    becomes("password=wrong", false)?;
    primary.sql(
        r#"CREATE ROLE boss LOGIN SUPERUSER PASSWORD 'app'; CREATE ROLE "a ""later"" rôle" LOGIN PASSWORD 'app';
           CREATE ROLE deputy LOGIN PASSWORD 'app' IN ROLE boss; CREATE ROLE expired LOGIN PASSWORD 'app' VALID UNTIL '2000-01-01';
           CREATE ROLE runner LOGIN PASSWORD 'app' IN ROLE pg_execute_server_program;
           CREATE ROLE copier LOGIN PASSWORD 'app' IN ROLE replicator"#,
    )?;
    becomes(LATER, true)?;
    let verifiers = host.shell.sh("cat primacy-pooler-*/roles.txt")?;
    for role in ["boss", "deputy", "expired", "runner", "copier", "postgres", "replicator", "rewinder"] {
        ensure!(verifiers.contains("\"app\"") && !verifiers.contains(&format!("\"{role}\"")), "{role}");
    }
    primary.sql(r#"ALTER ROLE "a ""later"" rôle" PASSWORD 'changed'"#)?;
    becomes(LATER, false)?;
    becomes(&format!("{LATER} password=changed"), true)?;
    primary.sql(r#"ALTER ROLE "a ""later"" rôle" NOLOGIN"#)?;
    becomes(&format!("{LATER} password=changed"), false)
}

pub(crate) fn keys_settings_and_restarts(cluster: &Cluster) -> Result<()> {
    let [first, _] = start::<2>(cluster, None)?;
    let mut host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let mut writer = host.spawn_writer()?;

    println!("  a setting that PgBouncer rejects");
    host.add_settings("settings: {default_pool_size: many}")?;
    let validation =
        host.shell.try_run(&[&first.program(), "validate", "--ignore-listen-port", "pooler/proxy.yml"])?;
    ensure!(!validation.success && validation.text.contains("default_pool_size"), "{}", validation.text);
    host.proxy.signal("HUP")?;
    wait_for_diagnosis(&first, "proxy.pooler.settings were not applied")?;
    first.sql("CREATE ROLE later LOGIN PASSWORD 'app'")?;
    wait_until("a new role logs in", TIMEOUT, || host.sql("user=later", "SELECT 1").map(|_| true))?;
    host.shell.sh("sed -i s/many/7/ pooler/proxy.yml")?;
    host.proxy.signal("HUP")?;
    wait_for_diagnosis(&first, "app in postgres")?;
    host.shell.sh("grep -x 'default_pool_size = 7' primacy-pooler-*/pgbouncer.ini")?;

    println!("  a rotation");
    let waiting = first.cli(&["rotate", "ca", "--force"])?;
    ensure!(!waiting.success && waiting.text.contains("127.0.0.1:5003 has the old key"), "{}", waiting.text);
    wait_for_diagnosis(&first, "about to replace the pooler's key")?;
    let update = waiting.text.lines().find_map(|line| line.split_once("sudo primacy"));
    let update = format!("{} {} -c pooler/proxy.yml", first.program(), update.unwrap_or_default().1);
    let without_token = host.shell.try_run(&["sh", "-c", &update])?;
    ensure!(
        !without_token.success && without_token.text.contains("needs a new key"),
        "{}",
        without_token.text
    );
    let old_key = host.shell.sh("cat pooler/proxy-pooler.key")?;
    host.renew(&first)?;
    first.cli(&["rotate", "ca", "--force", "--clients-ready"])?.checked()?;
    switch_over(cluster)?;
    check_writer(&mut writer)?;

    println!("  the old key");
    fs::write(host.shell.home().join("pooler/proxy-pooler.key"), old_key)?;
    wait_for_diagnosis(&first, "key is not valid")?;
    ensure!(host.metric("pooler_failing")? == 1);
    let declined = first.cli(&["switchover"])?.text;
    ensure!(declined.contains("has no valid key"), "{declined}");
    host.renew(&first)?;
    wait_for_diagnosis(&first, "app in postgres")?;
    check_writer(&mut writer)?;

    println!("  the members cannot read their key file");
    for node in cluster.nodes::<2>() {
        node.configure(json!({"primacy": {"pooler_key_file": "/nowhere"}}));
        node.cli(&["reload"])?.checked()?;
    }
    cluster.wait_primary()?.wait_log("primacy.pooler_key_file")?;
    cluster.wait_primary()?.sql("CREATE ROLE last LOGIN PASSWORD 'app'")?;
    wait_until("a new role logs in", TIMEOUT, || host.sql("user=last", "SELECT 1").map(|_| true))?;

    println!("  PgBouncer is killed, and another program takes its port");
    host.shell.sh("pkill -KILL -x pgbouncer")?;
    let other = occupy_port(&host.shell)?;
    wait_for_diagnosis(&first, "could not listen on 127.0.0.1:5003")?;
    drop(other);
    wait_until("PgBouncer runs again", TIMEOUT, || host.sql("", "SELECT 1").map(|_| true))?;

    println!("  the proxy stops after the open transactions");
    let open = host.spawn_sql("", &["SELECT pg_sleep(3)"])?;
    wait_until("the transaction runs", TIMEOUT, || Ok(host.metric("pool_servers_busy")? == 1))?;
    host.restart_with("")?;
    open.wait(TIMEOUT)?.checked()?;
    ensure!(host.shell.sh("ls -d primacy-pooler-* | wc -l")? == "1", "the first proxy has left its files");
    Ok(())
}

/// A connected client keeps working after its role has a new verifier. Once it needs a new server connection, it must learn soon
/// that it has to log in again.
pub(crate) fn changed_verifier(cluster: &Cluster) -> Result<()> {
    let [first, _] = start::<2>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let mut writer = host.spawn_writer()?;
    wait_until("the client connects", TIMEOUT, || Ok(host.metric("pool_clients")? == 1))?;
    first.sql("ALTER ROLE app PASSWORD 'app'; CREATE ROLE later LOGIN PASSWORD 'app'")?;
    wait_until("the pooler has the new roles", TIMEOUT, || host.sql("user=later", "SELECT 1").map(|_| true))?;
    sleep(Duration::from_secs(3));
    check_writer(&mut writer)?;
    first.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename IN ('app', 'later')")?;
    wait_until("the client is disconnected", TIMEOUT, || Ok(!writer.is_running()))?;
    // The pooler needs a moment to forget the failed login.
    sleep(Duration::from_secs(2));
    let mut writer = host.spawn_writer()?;
    wait_until("the new client has a server", TIMEOUT, || Ok(host.metric("pool_servers")? == 1))?;
    switch_over(cluster)?;
    host.sql("", "SELECT 1")?;
    check_writer(&mut writer)
}

pub(super) fn client_tls(cluster: &Cluster) -> Result<()> {
    let [first, _] = start::<2>(cluster, None)?;
    let host = PoolerHost::start(cluster, cluster.client(), &first)?;
    let home = host.shell.home().display().to_string();
    host.add_settings(&format!(
        "settings: {{client_tls_sslmode: require, client_tls_cert_file: {home}/own.crt, client_tls_key_file: {home}/own.key}}"
    ))?;
    host.proxy.signal("HUP")?;
    wait_for_diagnosis(&first, "proxy.pooler.settings were not applied")?;
    ensure!(host.metric("pooler_failing")? == 1);
    for step in ["the missing certificate is used", "the renewed certificate is used"] {
        host.shell
            .sh("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pooler -keyout own.key -out own.crt")?;
        wait_until(step, TIMEOUT, || {
            host.sql("sslmode=verify-ca sslrootcert=own.crt", "SELECT 1").map(|_| true)
        })?;
    }
    wait_until("the pooler is healthy", TIMEOUT, || Ok(host.metric("pooler_failing")? == 0))
}
