//! Cases for configuration, access rules and roles.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, Shell, TIMEOUT, wait_until};
use crate::lab::shell::retry;

pub(crate) const CASES: &[Case] = &[
    Case::full("members-only-access", members_only_access),
    Case::quick("refused-keys", refused_keys),
    Case::full("adopt-changes-nothing", adopt_changes_nothing),
    Case::full("settings-reach-successor", settings_reach_successor),
    Case::full("initdb-environment", initdb_environment),
    Case::full("pgpassword-in-environment", pgpassword),
    Case::full("unknown-keys", unknown_keys),
    Case::full("maintained-pg-hba", maintained_pg_hba),
    Case::full("pause-with-rejected-config", pause_with_rejected_config),
    Case::full("pause-during-slow-reload", pause_during_slow_reload),
];

const REWIND: &str = "user=rewinder password=lab-rewind dbname=postgres";
const REPLICATION: &str = "user=replicator password=lab-replication replication=true";

/// Whether `pg_hba.conf` on `to` allows the login. A failure for any other reason is an error.
fn admits(to: &Node, from: &Shell, login: &str) -> Result<bool> {
    match from.sql_in(&format!("host={} {login}", to.host.address()), &["SHOW port"]) {
        Err(error) if format!("{error:#}").contains("pg_hba.conf") => Ok(false),
        result => result.map(|_| true),
    }
}

/// Performs a switchover with retries, because the leader notices a new standby later than the standby
/// reports itself.
fn switch_over(c: &Cluster, from: &Node, to: &Node) -> Result<()> {
    wait_until("the switchover succeeds", TIMEOUT, || {
        Ok(to.is_ok("/primary") || c.switchover(from, to).map(|()| true)?)
    })
}

/// The output of a command that must fail.
fn refusal(node: &Node, command: &str) -> Result<String> {
    let output = node.try_run(&["timeout", "60", &node.program(), command, &node.config_file()])?;
    match output.checked() {
        Ok(text) => anyhow::bail!("{command} succeeded: {text}"),
        Err(error) => Ok(format!("{error:#}")),
    }
}

/// Members can clone and stream without a user-supplied `pg_hba` line; other hosts and former members are
/// rejected.
fn members_only_access(c: &Cluster) -> Result<()> {
    c.dcs(json!({ "member_slots_ttl": 0 }));
    c.configure(json!({ "postgresql": { "pg_hba": ["local all all peer"] } }));
    let [_, b] = c.nodes();
    // Advertise a host name that does not resolve to the address from which this member connects.
    b.configure(json!({ "postgresql": { "connect_address": "localhost:5432" } }));
    let [a, b] = c.start()?;
    for login in [REWIND, REPLICATION] {
        ensure!(!admits(&a, &c.client(), login)?, "a non-member host can log in with {login}");
        ensure!(admits(&a, &b, login)? && admits(&b, &a, login)?, "a member cannot log in with {login}");
    }
    b.stop()?;
    wait_until("the former member is rejected", TIMEOUT, || Ok(!admits(&a, &b, REPLICATION)?))?;
    b.start()?;
    c.wait_healthy().map(drop)
}

/// Unsupported keys that request existing data must not bootstrap an empty primary, and must not stop an
/// initialized member.
fn refused_keys(c: &Cluster) -> Result<()> {
    let [a] = c.nodes();
    let refuses = |key: &str| {
        for command in ["validate", "agent"] {
            let text = refusal(&a, command)?;
            ensure!(text.contains(key) && !a.data().exists(), "{command} with {key}: {text}");
        }
        Ok(())
    };
    let method = json!({ "bootstrap": { "method": "restore", "restore": { "no_params": true } } });
    a.configure(method.clone());
    refuses("bootstrap.method")?;
    a.configure(json!({ "bootstrap": { "method": "initdb" } }));
    c.parameters(json!({ "work_mem": "much" }));
    refuses("work_mem")?;
    c.parameters(json!({ "work_mem": null }));

    c.etcdctl(&[
        "put",
        "/service/lab/config",
        r#"{"postgresql": {"recovery_conf": {"recovery_target": "immediate"}}}"#,
    ])?;
    ensure!(refusal(&a, "agent")?.contains("recovery_target") && !a.data().exists());
    c.etcdctl(&["del", "/service/lab/config"])?;

    c.start::<1>()?;
    a.wait_ok("/config")?;
    let edit = a.cli(&["edit-config", "--force", "--set", "standby_cluster.hots=a"])?;
    ensure!(edit.checked().is_err_and(|error| format!("{error:#}").contains("unknown key")));
    a.stop()?;
    c.configure(method);
    c.start::<2>().map(drop)
}

/// Settings, secrets and access are the same after `adopt` and the first start.
fn adopt_changes_nothing(c: &Cluster) -> Result<()> {
    const STATE: &str = "SELECT name, setting FROM pg_settings WHERE name ~ \
        '^(wal_level|wal_keep_size|max_slot_wal|wal_(sender|receiver)_timeout|wal_retrieve|max_wal_senders)' \
        UNION SELECT rolname, xmin || rolpassword FROM pg_authid WHERE rolname IN ('postgres', 'replicator') ORDER BY 1";
    c.configure(
        json!({ "bootstrap": { "pg_hba": ["host all all all trust"] }, "postgresql": { "pg_hba": null } }),
    );
    let [a] = c.nodes();
    a.sh("initdb -N && echo 'local all all peer' > data/pg_hba.conf && \
          printf 'wal_level = logical\nwal_keep_size = 1GB\nmax_wal_senders = 20\n' >> data/postgresql.conf && \
          pg_ctl start -l plain.log -o \"-k $PGHOST\"")?;
    a.sql("ALTER ROLE postgres PASSWORD 'lab-superuser'; SET password_encryption = md5; \
           CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'lab-replication'; CREATE ROLE rewinder LOGIN PASSWORD 'old'")?;
    let before = a.sql(STATE)?;
    a.sh("pg_ctl stop")?;
    a.cli(&["adopt", "--accept-loss"])?.checked()?;
    let [a, b] = c.start()?;
    for node in [&a, &b] {
        ensure!(
            !admits(node, &c.client(), "user=postgres password=lab-superuser")?,
            "access is wider on {node:?}"
        );
    }
    a.wait_log("changed the role's password")?;
    a.wait_sql(STATE, &before)?;
    switch_over(c, &a, &b)?;
    b.wait_sql(STATE, &before)
}

/// An accepted parameter reaches the next leader despite an invalid local file and a rejected `pg_hba` line.
fn settings_reach_successor(c: &Cluster) -> Result<()> {
    c.configure(json!({ "postgresql": { "pg_hba": null } }));
    let [a, b] = c.start()?;
    b.configure(json!({ "postgresql": { "parameters": { "shared_buffers": "much" } } }));
    a.cli(&["edit-config", "--force", "--pg", "work_mem=7MB"])?.checked()?;
    b.wait_sql("SHOW work_mem", "7MB")?;
    a.cli(&["edit-config", "--force", "--set", "postgresql.pg_hba=[local al]"])?.checked()?;
    a.cli(&["edit-config", "--force", "--set", "postgresql.parameters_primary.work_mem=9MB"])?.checked()?;
    a.wait_sql("SHOW work_mem", "9MB")?;
    switch_over(c, &a, &b)?;
    b.wait_sql("SHOW work_mem", "9MB")?;
    a.wait_sql("SHOW work_mem", "7MB")?;
    b.sql("ALTER SYSTEM SET work_mem = '1MB'")?;
    b.wait_log("ALTER SYSTEM RESET work_mem")
}

/// The configured replication password takes precedence over the agent's environment.
fn pgpassword(c: &Cluster) -> Result<()> {
    let lines = ["local all all trust", "host replication all all scram-sha-256", "host all all all trust"];
    c.configure(json!({ "postgresql": { "pg_hba": lines } }));
    let [a, b] = c.nodes();
    c.start::<1>()?;
    let _agent = b.spawn(&["env", "PGPASSWORD=wrong", &b.program(), "agent", &b.config_file()])?;
    a.wait_sql("SELECT state FROM pg_stat_replication WHERE application_name = 'h2'", "streaming")
}

/// A new cluster uses the agent's locale and `bootstrap.pg_hba`, and `allow-group-access` applies to all
/// files on all members.
fn initdb_environment(c: &Cluster) -> Result<()> {
    let bootstrap = json!({ "initdb": ["allow-group-access"], "pg_hba": ["host all all samenet trust"] });
    c.configure(json!({ "bootstrap": bootstrap, "postgresql": { "pg_hba": null } }));
    let [a, b] = c.nodes();
    let _agent = a.spawn(&[
        "sh",
        "-c",
        "umask 077; exec \"$@\"",
        "sh",
        "env",
        "-u",
        "LC_ALL",
        "LANG=C.UTF-8",
        &a.program(),
        "agent",
        &a.config_file(),
    ])?;
    a.wait_ok("/primary")?;
    let locale = a.sql("SELECT DISTINCT pg_encoding_to_char(encoding), datctype FROM pg_database")?;
    ensure!(locale == "UTF8|C.UTF-8", "the databases have {locale}");
    b.start()?;
    b.wait_ok("/readiness")?;
    switch_over(c, &a, &b)?;
    a.wait_ok("/readiness")?;
    for node in [&a, &b] {
        ensure!(admits(node, &c.client(), "user=postgres")?, "{node:?} lacks the bootstrap line");
        let private = node.sh("find data -ignore_readdir_race ! -perm -040 ! -name '*.primacy-new'")?;
        ensure!(private.is_empty(), "the group cannot read {private} on {node:?}");
    }
    Ok(())
}

/// Unknown keys and parameters stop neither a start nor a reload, and `validate` tells them from misspellings.
fn unknown_keys(c: &Cluster) -> Result<()> {
    c.configure(json!({ "team": "shop", "postgresql": { "cluster_name": "x" } }));
    c.dcs(json!({ "owner": "shop" }));
    c.parameters(json!({ "checkpoint_segments": 8 }));
    let [a, b] = c.start()?;
    let (program, file) = (a.program(), a.config_file());
    a.try_run(&[&program, "validate", &file])?.checked()?;
    let strict = a.try_run(&[&program, "validate", "--strict", &file])?;
    for key in [
        "team",
        "postgresql.cluster_name",
        "bootstrap.dcs.owner",
        "postgresql.parameters.checkpoint_segments",
    ] {
        ensure!(!strict.success && strict.text.contains(key), "{}", strict.text);
        a.wait_log(&format!("ignoring {key}"))?;
    }

    a.configure(
        json!({ "tagz": {}, "postgresql": { "parameters": { "work_men": "1MB", "work_mem": "7MB" } } }),
    );
    let text = refusal(&a, "validate")?;
    ensure!(text.contains("\"tags\"?") && text.contains("\"work_mem\"?"), "{text}");
    a.cli(&["reload", &a.name()])?.checked()?;
    a.wait_sql("SHOW work_mem", "7MB")?;
    a.wait_log("ignoring tagz")?;

    ensure!(!b.cli(&["edit-config", "--force", "--set", "tll=9"])?.success, "a misspelling was stored");
    b.cli(&[
        "edit-config",
        "--force",
        "--set",
        "billing=7",
        "--pg",
        "sql_inheritance=on",
        "--pg",
        "work_mem=9MB",
    ])?
    .checked()?;
    b.wait_sql("SHOW work_mem", "9MB")?;
    wait_until("Patroni's copy is updated", TIMEOUT, || {
        Ok(b.sh("cat data/patroni.dynamic.json")?.contains("billing"))
    })
}

/// A tool replaces `pg_hba.conf`, in the data directory of one member and in `config_dir` of the other, and reloads
/// PostgreSQL. Its lines apply, and the agents and members keep their access through a switchover.
fn maintained_pg_hba(c: &Cluster) -> Result<()> {
    const CLIENT: &str = "user=postgres password=lab-superuser";
    c.configure(json!({ "postgresql": { "pg_hba": null } }));
    let [_, b] = c.nodes();
    b.sh("mkdir etc")?;
    b.configure(json!({ "postgresql": { "config_dir": b.sh("realpath etc")?.trim() } }));
    let [a, b] = c.start()?;
    for (line, is_admitted) in [("host all postgres all md5", true), ("local all nobody peer", false)] {
        for (node, dir) in [(&a, "data"), (&b, "etc")] {
            node.sh(&format!("echo '{line}' > new && mv new {dir}/pg_hba.conf && pg_ctl reload"))?;
            wait_until("the lines apply", TIMEOUT, || Ok(admits(node, &c.client(), CLIENT)? == is_admitted))?;
        }
        for (to, from) in [(&a, &b), (&b, &a)] {
            wait_until("the other member is admitted", TIMEOUT, || admits(to, from, REPLICATION))?;
        }
    }
    switch_over(c, &a, &b)?;
    b.wait_sql("SELECT state FROM pg_stat_replication WHERE application_name = 'h1'", "streaming")?;
    ensure!(
        b.sh("cat etc/pg_hba.conf")?.trim() == "local all nobody peer",
        "the agent wrote the tool's file"
    );
    Ok(())
}

/// Maintenance mode is saved for a start without etcd, although PostgreSQL rejects the rest of the configuration.
fn pause_with_rejected_config(c: &Cluster) -> Result<()> {
    let [a] = c.start()?;
    let saved = || anyhow::Ok(serde_json::from_str::<Value>(&a.sh("cat data.run/dynamic.json")?)?);
    wait_until("the configuration is saved", TIMEOUT, || saved().map(|_| true))?;
    let accepted = saved()?;
    let mut config = accepted.clone();
    config["postgresql"]["parameters"]["work_mem"] = json!("much");
    for is_paused in [true, false] {
        config["pause"] = json!(is_paused);
        c.etcdctl(&["put", "/service/lab/config", &config.to_string()])?;
        wait_until("the agent has the mode", TIMEOUT, || {
            Ok((a.get("/patroni")?.body["pause"] == true) == is_paused)
        })?;
        let mut expected = accepted.clone();
        expected["pause"] = json!(is_paused);
        assert_eq!(saved()?, expected);
    }
    Ok(())
}

/// A reload that began before maintenance mode, and waits for a frozen PostgreSQL, does not remove the mode from the saved copy.
fn pause_during_slow_reload(c: &Cluster) -> Result<()> {
    let [a, b] = c.start()?;
    b.freeze()?;
    a.cli(&["edit-config", "--force", "-p", "work_mem=8MB"])?.checked()?;
    a.cli(&["pause"])?.checked()?;
    let saved = retry("the parameter is saved", TIMEOUT, || b.sh("grep 8MB data.run/dynamic.json"))?;
    ensure!(serde_json::from_str::<Value>(&saved)?["pause"] == true, "{saved}");
    Ok(())
}
