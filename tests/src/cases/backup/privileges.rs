//! What an ordinary role, another local user or the agent's user may gain through the commands.

use std::os::unix::fs::{MetadataExt as _, chown};

use anyhow::{Context, Result, ensure};

use super::fixture::{self, Copy, Repository};
use crate::cases::harness::Cluster;
use crate::cluster::deployment::as_root;

/// An aggregate that matches `json_agg(text[])` better than the built-in one, and records who has called it.
const OVERLOAD: &str = "SET ROLE app; CREATE TABLE callers (name text); \
    CREATE FUNCTION keep(json, text[]) RETURNS json LANGUAGE sql AS 'SELECT $1'; \
    CREATE FUNCTION record(json) RETURNS json LANGUAGE sql AS 'INSERT INTO public.callers VALUES (current_user); SELECT $1'; \
    CREATE AGGREGATE public.json_agg(text[]) (sfunc = keep, stype = json, finalfunc = record)";

/// The objects and settings of an ordinary role do not affect a copy's superuser, and its socket stays in its directory.
pub(crate) fn ordinary_role(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    a.sql("GRANT CREATE ON SCHEMA public TO app")?;
    a.sql(OVERLOAD)?;
    a.sql("CREATE DATABASE shop OWNER app")?;
    a.sql_in("shop", &["CREATE TABLE \"注文\" (id int PRIMARY KEY)"])?;
    let settings = [
        "role = app",
        "local_preload_libraries = missing",
        "default_transaction_read_only = on",
        "client_encoding = LATIN1",
    ];
    for setting in settings {
        a.sql(&format!("SET ROLE app; ALTER DATABASE shop SET {setting}"))?;
    }
    Repository::directory(cluster)?.set_up(&a, &[])?.checked()?;
    a.cli(&["backup", "verify"])?.checked()?;

    let volume = a.home().join("a volume, with a long name ".repeat(4));
    let volume = volume.to_str().context("the path is not text")?;
    a.run(&["mkdir", volume])?;
    let copy = Copy::restore(&a, &["latest", "--dir", volume])?;
    let callers = copy.sql("TABLE callers")?;
    ensure!(callers.is_empty(), "the role's function has run as {callers}");
    let host = copy.fields["host"].as_str().context("no host")?;
    let socket = a.run(&["realpath", &format!("{host}/.s.PGSQL.5432")])?;
    ensure!(socket.starts_with(volume), "the socket is {socket}");
    let mode = a.run(&["stat", "-c", "%a", &socket])?;
    ensure!(mode == "700", "the socket has mode {mode}");
    copy.discard()
}

/// Root's commands run no program of the agent's user as root, and do not act as a third user.
pub(super) fn root(cluster: &Cluster) -> Result<()> {
    const DAEMON: u32 = 1;
    let (_, [a]) = fixture::start(cluster)?;
    let own = a.sh("id -un")?;
    // Each program records its user. The agent's user can edit the configuration that names them.
    let programs = a.sh(r#"mkdir programs; real=$(dirname "$(realpath "$(command -v initdb)")")
        for path in "$real"/*; do
            printf '#!/bin/sh\nid -un >>%s/callers\nexec %s "$@"\n' "$PWD" "$path" >"programs/${path##*/}"
        done
        chmod 755 programs/*; touch callers; realpath programs"#)?;
    a.configure(serde_json::json!({"postgresql": {"bin_dir": programs}}));
    as_root(cluster, &a, &["edit-config", "--force", "-p", "work_mem=8MB"])?.checked()?;
    as_root(cluster, &a, &["query", "--command", "SELECT"])?.checked()?;
    let script = a.sh(r#"printf '%s\n' "\\! id -un >>$PWD/callers" 'CREATE TABLE from_file ()' >script.sql; realpath script.sql"#)?;
    as_root(cluster, &a, &["query", "-f", &script])?.checked()?;
    a.sql("TABLE from_file")?;
    let callers = a.sh("sort -u callers")?;
    ensure!(callers == own, "the programs have run as {callers:?}");
    let refusal = as_root(cluster, &a, &["edit-config", "--force", "-p", "work_mem=much"])?;
    ensure!(!refusal.success && refusal.text.contains("work_mem"), "{}", refusal.text);

    a.stop()?;
    let other = a.directory().join("other");
    std::fs::create_dir(&other)?;
    chown(&other, Some(DAEMON), None)?;
    ensure!(a.data().metadata()?.uid() != DAEMON, "the lab runs as that user");
    a.sh(&format!("mv data data.real; ln -s '{}' data", other.display()))?;
    let refusal = as_root(cluster, &a, &["restore", "--discard", "any"])?;
    ensure!(!refusal.success && refusal.text.contains("Root does not act as"), "{}", refusal.text);
    Ok(())
}
