//! Adopts data directories that are laid out as Stolon's keeper leaves them. Stolon itself is not run.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::load::query;
use crate::cases::harness::{Cluster, Node};

/// The cluster has a synchronous standby and a user's slot. The new configuration is asynchronous at first, so Stolon's
/// `synchronous_standby_names` would block every commit.
pub(crate) fn adopt_keepers(cluster: &Cluster) -> Result<()> {
    let [a, b] = cluster.nodes();
    a.sh("initdb -N -k -D keeper/postgres")?;
    start_keeper(&a, "synchronous_standby_names = 'stolon_db2'\n")?;
    a.sql(
        "SET synchronous_commit = local; ALTER ROLE postgres PASSWORD 'secret'; CREATE ROLE repl LOGIN REPLICATION \
         PASSWORD 'secret'; SELECT pg_create_physical_replication_slot(name) FROM unnest('{stolon_db2,stolon_barman}'::name[]) name",
    )?;
    let upstream = format!("host={} user=repl password=secret application_name=stolon_db2", a.host.address());
    b.run(&["pg_basebackup", "-N", "-c", "fast", "-d", &upstream, "-D", "keeper/postgres"])?;
    b.sh("touch keeper/postgres/standby.signal")?;
    start_keeper(&b, &format!("primary_conninfo = '{upstream}'\nprimary_slot_name = 'stolon_db2'\n"))?;
    a.sql("CREATE TABLE t AS SELECT 1")?;

    let database = |node: &Node| json!({ "spec": { "keeperUID": node.name() }, "status": { "listenAddress": node.host.address(), "port": "5432" } });
    let spec = json!({
        "usePgrewind": true, "additionalMasterReplicationSlots": ["barman"], "pgParameters": { "work_mem": "7MB" },
        "pgHBA": ["host all all all trust"], "defaultSUReplAccessMode": "strict", "proxyTimeout": "15s",
    });
    let data = json!({ "formatVersion": 1, "cluster": { "spec": spec }, "dbs": { "db1": database(&a), "db2": database(&b) } });
    for node in [&a, &b] {
        configure(node, &data)?;
        node.sh("pg_ctl stop -D keeper/postgres")?;
    }
    for node in [&a, &b] {
        let report = node.cli(&["adopt", "--dry-run"])?.checked()?;
        ensure!(report.contains("Stolon's") && !report.contains("secret"), "{report}");
        node.cli(&["adopt", "--accept-loss"])?.checked()?;
        node.start()?;
    }
    cluster.wait_healthy()?;
    query(&a, "SET statement_timeout = '60s'; INSERT INTO t VALUES (2)")?;
    let slots = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";
    ensure!(query(&a, slots)? == "h2 stolon_barman", "unexpected slots: {}", query(&a, slots)?);
    query(&a, "ALTER SYSTEM SET temp_buffers = '9MB'")?;
    cluster.switchover(&a, &b)?;
    cluster.wait_healthy()?;
    ensure!(
        query(&b, "SELECT count(*), current_setting('work_mem') FROM t")? == "2|7MB",
        "rows or settings were lost"
    );
    Ok(())
}

/// Writes a keeper's files, and starts PostgreSQL as a keeper does.
fn start_keeper(node: &Node, role_parameters: &str) -> Result<()> {
    let parameters = format!(
        "listen_addresses = '*'\nwal_level = 'replica'\nwal_log_hints = 'on'\nwal_keep_size = '128'\nwork_mem = '7MB'\n\
         shared_buffers = '32MB'\nmax_replication_slots = '20'\nmax_wal_senders = '47'\n{role_parameters}"
    );
    let hba =
        "local postgres postgres trust\nlocal replication repl md5\nhost replication repl 0.0.0.0/0 md5\n";
    let state = json!({ "UID": node.name(), "ClusterUID": "1f" }).to_string();
    let script = r#"cd keeper; printf %s "$2" > keeperstate; cd postgres
        printf %s "$0" > postgresql.conf; printf %s "$1" > pg_hba.conf; ln -sf /dev/null postgresql.auto.conf
        pg_ctl start -D . -l ../log -o "-c unix_socket_directories=$PGHOST""#;
    node.run(&["sh", "-ec", script, &parameters, hba, &state]).map(drop)
}

/// Replaces the node's configuration with the converted one, and adds the passwords.
fn configure(node: &Node, cluster_data: &Value) -> Result<()> {
    let script =
        r#"printf %s "$1" | "$0" generate-config --stolon - --keeper-dir keeper --scope lab generated.yml"#;
    let notes = node.run(&["sh", "-ec", script, &node.program(), &cluster_data.to_string()])?;
    ensure!(notes.contains("no equivalent for proxyTimeout"), "{notes}");
    super::generated::install(node, "secret")
}
