//! Clusters that `init` and `join` have created: their defaults, the loss of the first host, and certificate renewal.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Result;

use super::member::{Member, assert_refused, json, members};
use crate::cases::harness::{Cluster, TIMEOUT, wait_until};
use crate::network::CLIENT;

const QUORUM_WITH_TLS: &str = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) WHERE ssl AND sync_state = 'quorum'";

pub(crate) fn init_join_replace(cluster: &Cluster) -> Result<()> {
    let [mut first, mut second, mut third] = members(cluster);
    let token = first.init(&[])?;
    first.edit("\nprimacy:\n", "\nprimacy:\n  health_age: 17s\n")?;
    first.start("/primary")?;
    let file = second.node.home().join("token").display().to_string();
    fs::write(&file, format!("\u{feff}{token}\r\n"))?;
    second.set_up(&[], &["join", &first.address(), "--token-file", &file])?.checked()?;
    second.start("/replica")?;
    // A standby admits the third host, whose first choice is down.
    let (pipe, addresses) =
        (format!("echo {token} | \"$@\""), format!("{}:1,{}", first.address(), second.address()));
    third.set_up(&["sh", "-c", &pipe, "sh"], &["join", &addresses, "--token-file", "-"])?.checked()?;
    third.start("/replica")?;
    assert!(fs::read_to_string(third.path("primacy.yml"))?.contains("health_age: \"17s\""));
    first.wait_voters(3)?;
    first.wait_sql(QUORUM_WITH_TLS, "2")?;
    check_defaults(&first, &third)?;
    assert_eq!(json(third.join(&first, &token, &["-o", "json"])?)?["changed"], false);
    assert!(!first.log().contains(&token) && !second.log().contains(&token));

    first.sql("CREATE TABLE t AS SELECT 42")?;
    first.crash()?;
    fs::remove_dir_all(&first.dir)?;
    third.wait_sql("TABLE t", "42")?;
    let token = third.token(&[])?;
    wait_until("the first member counts as down", TIMEOUT, || {
        Ok(first.join(&third, &token, &[])?.text.contains("a member that is down"))
    })?;
    // Another peer port stands for another address: etcd must forget the old member.
    first.join(&third, &token, &["--replace", "--etcd-peer-port", "2390"])?.checked()?;
    first.start("/replica")?;
    first.wait_voters(3)?;
    first.wait_sql(QUORUM_WITH_TLS, "2")
}

fn check_defaults(primary: &Member, client: &Member) -> Result<()> {
    assert_eq!(primary.sql("SHOW data_checksums")?, "on");
    primary.sql("CREATE ROLE app LOGIN PASSWORD 'right'")?;
    let connect = |options: &str| {
        let target = format!("host={} dbname=postgres user=app {options}", primary.address());
        let ca = format!("PGSSLROOTCERT={}", client.path("tls/ca.crt"));
        client.node.try_run(&["env", &ca, "psql", "-w", &target, "-c", "SELECT"])
    };
    connect("password=right sslmode=verify-full")?.checked()?;
    assert_refused(connect("password=wrong")?, "password authentication failed");
    assert_refused(connect("password=right sslmode=disable")?, "no pg_hba.conf entry");
    assert!(fs::read_to_string(client.path("data/primacy.source.conf"))?.contains("verify-full"));
    assert_eq!(primary.curl(&["-XPOST"], "/reload")?, "401");
    client.cli(&["reload"])?.checked()?;
    assert!(primary.etcdctl(true, &["get", "/"])?.success && !primary.etcdctl(false, &["get", "/"])?.success);
    for secret in ["primacy.yml", "tls/ca.key", "tls/member.key"] {
        assert_eq!(fs::metadata(client.path(secret))?.mode() & 0o777, 0o600, "{secret}");
    }
    Ok(())
}

pub(crate) fn external_etcd(cluster: &Cluster) -> Result<()> {
    let [mut first, mut second, third] = members(cluster);
    let etcd = format!("{}:2379", CLIENT.address());
    let token = first.init(&["--etcd", &etcd])?;
    first.start("/primary")?;
    second.join(&first, &token, &[])?.checked()?;
    second.start("/replica")?;
    first.wait_sql(QUORUM_WITH_TLS, "1")?;
    assert!(!second.dir.join("etcd").exists());
    assert_refused(third.join(&first, &token, &["--witness"])?, "an external store");
    assert_refused(third.set_up(&[], &["init", "--etcd", &etcd])?, "already has a cluster named main");
    Ok(())
}

pub(super) fn renewal(cluster: &Cluster) -> Result<()> {
    const VALIDITY: Duration = Duration::from_secs(12);
    let [mut first, mut second, mut witness] = members(cluster);
    let token = first.init(&[])?;
    first.edit("  tls:\n", &format!("  tls:\n    validity: {}\n", VALIDITY.as_secs()))?;
    first.start("/primary")?;
    second.join(&first, &token, &[])?.checked()?;
    second.start("/replica")?;
    witness.join(&first, &token, &["--witness"])?.checked()?;
    witness.start("/liveness")?;
    first.wait_voters(3)?;
    let started = first.sql("SELECT pg_postmaster_start_time()")?;
    let etcd_pids = |members: [&Member; 2]| {
        members.map(|member| fs::read(member.path("etcd/etcd.pid")).expect("a pid file"))
    };
    let before = etcd_pids([&first, &witness]);

    // The certificate of a host that is down expires, and so do those with which the other processes have started.
    second.crash()?;
    std::thread::sleep(VALIDITY + Duration::from_secs(1));
    let is_valid = |member: &Member| {
        member.node.try_run(&["openssl", "x509", "-checkend", "0", "-in", &member.path("tls/member.crt")])
    };
    assert!(!is_valid(&second)?.success);
    for member in [&first, &witness] {
        assert_eq!(member.curl(&[], "/liveness")?, "200");
        member.etcdctl(true, &["get", "/"])?.checked()?;
    }
    second.start("/replica")?;
    first.wait_sql(QUORUM_WITH_TLS, "1")?;
    wait_until("etcd's peers reconnect", TIMEOUT, || Ok(second.etcdctl(true, &["get", "/"])?.success))?;
    assert_eq!(first.sql("SELECT pg_postmaster_start_time()")?, started);
    assert_eq!(etcd_pids([&first, &witness]), before);
    Ok(())
}

/// Replaces the CA's files while all agents are stopped, and follows "Removing a member" in the manual.
pub(crate) fn replace_ca(cluster: &Cluster) -> Result<()> {
    let [mut first, mut second, other] = members(cluster);
    let token = first.init(&[])?;
    first.start("/primary")?;
    second.join(&first, &token, &[])?.checked()?;
    second.start("/replica")?;
    first.wait_sql(QUORUM_WITH_TLS, "1")?;
    other.init(&[])?;
    let old_key = fs::read(first.path("tls/member.key"))?;
    for member in [&mut second, &mut first] {
        member.stop()?;
        for file in ["tls/ca.crt", "tls/ca.key"] {
            fs::write(member.path(file), fs::read(other.path(file))?)?;
        }
        let config = fs::read_to_string(member.path("primacy.yml"))?;
        for line in config.lines().filter(|line| line.contains(" password: ")) {
            member.edit(line.trim(), "password: changed")?;
        }
    }
    first.start("/primary")?;
    second.start("/replica")?;
    first.wait_sql(QUORUM_WITH_TLS, "1")?;
    assert!(fs::read(first.path("tls/member.key"))? != old_key, "the new CA has certified the old key");
    fs::remove_dir_all(&other.dir)?;
    assert_refused(other.join(&first, &token, &[])?, "not the one in the token");

    second.stop()?;
    second.cli(&["etcd", "leave", "--force"])?.checked()?;
    first.wait_voters(1)?;
    first.sql("CREATE TABLE t ()").map(drop)
}

/// The members of a cluster with managed etcd are renamed as the manual describes, first the only one.
pub(super) fn rename(cluster: &Cluster) -> Result<()> {
    let [mut first, mut second, mut third] = members(cluster);
    let token = first.init(&["--name", "old1"])?;
    first.start("/primary")?;
    first.sql("CREATE TABLE t AS SELECT 42")?;
    let rename = |member: &mut Member, number: u8, path: &str| {
        member.stop()?;
        member.edit(&format!("\nname: old{number}"), &format!("\nname: new{number}"))?;
        member.start(path)
    };
    rename(&mut first, 1, "/primary")?;
    for (member, name) in [(&mut second, "old2"), (&mut third, "old3")] {
        member.join(&first, &token, &["--name", name])?.checked()?;
        member.start("/replica")?;
    }
    first.wait_voters(3)?;
    rename(&mut second, 2, "/replica")?;
    first.wait_voters(3)?;
    first.wait_sql(QUORUM_WITH_TLS, "2")?;
    first.cli(&["switchover", "--candidate", "old3", "--force"])?.checked()?;
    rename(&mut third, 3, "/replica")?;
    first.wait_sql(QUORUM_WITH_TLS, "2")?;
    for command in [&["list"][..], &["etcd", "status"], &["doctor"]] {
        wait_until("no former name is shown", TIMEOUT, || {
            let text = first.cli(command)?.text;
            anyhow::ensure!(!["old1", "old2", "old3"].iter().any(|name| text.contains(name)), "{text}");
            Ok(true)
        })?;
    }
    first.wait_sql("TABLE t", "42")
}
