//! Wrong input to `init` and `join`, and interruptions. Nothing may be lost, and each command can be repeated.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::member::{Member, assert_refused, members};
use crate::cases::harness::{Cluster, Output, TIMEOUT, wait_until};
use crate::system::postgres;

pub(crate) fn init_refusals(cluster: &Cluster) -> Result<()> {
    let [member] = members(cluster);
    let init = |options: &[&str]| member.set_up(&[], &[&["init"], options].concat());
    for (options, expected) in [
        (&["--name", "a b"][..], "not usable as a member name"),
        (&["--scope", "../x"], "--scope"),
        (&["--address", "192.0.2.250"], "not an address of this host"),
        (&["--address", "0.0.0.0"], "not an address of this host"),
        (&["--locale", "xx_XX.UTF-8"], "--locale"),
        (&["--port", "8008"], "both 8008"),
        (&["--bin-dir", "/nowhere"], "no usable PostgreSQL"),
        (&["--etcd-bin", "/nowhere"], "could not run /nowhere"),
        (&["--etcd", "127.0.0.1:1"], "could not read from etcd"),
    ] {
        assert_refused(init(options)?, expected);
    }
    assert_refused(member.node.try_run(&[&member.node.program(), "init"])?, "run it with sudo");
    // Like Debian's package, this etcd listens on localhost only.
    let etcd = member.node.spawn(&["etcd", "--data-dir", "other-etcd"])?;
    wait_until("etcd listens", TIMEOUT, || Ok(member.node.try_run(&["etcdctl", "get", "/"])?.success))?;
    assert_refused(init(&[])?, "port 2380 is in use by etcd (process");
    drop(etcd);
    assert!(!member.dir.exists());

    member.node.sh("mkdir old && echo 15 > old/PG_VERSION")?;
    assert_refused(init(&["--data-dir", "old"])?, "there are files in");
    member.init(&[])?;
    let files = || ["primacy.yml", "tls/ca.key"].map(|name| fs::read(member.path(name)).ok());
    let before = files();
    assert_refused(init(&[])?, "already configures member h1");
    assert_refused(init(&["-c", "second.yml"])?, "there are files in");
    assert_eq!(files(), before);
    Ok(())
}

pub(crate) fn join_refusals(cluster: &Cluster) -> Result<()> {
    let [mut first, mut witness, mut host] = members(cluster);
    let token = first.init(&[])?;
    first.start("/primary")?;
    let foreign = host.init(&[])?;
    assert_refused(host.join(&first, &token, &[])?, "of another cluster");
    fs::remove_dir_all(&host.dir)?;
    let short = first.token(&["--ttl", "1s"])?;
    std::thread::sleep(Duration::from_secs(1));
    for (token, expected) in [
        ("secret", "not a join token"),
        (&token[..token.len() - 1], "incomplete or mistyped"),
        (&foreign, "not the one in the token"),
        (&short, "the token expired"),
    ] {
        assert_refused(host.join(&first, token, &[])?, expected);
    }
    assert_refused(host.join(&witness, &token, &[])?, "could not connect");
    let skewed = host.set_up(&["faketime", "-f", "-2d"], &["join", &first.address(), "--token", &token])?;
    assert_refused(skewed, "its clock shows");
    assert_refused(
        host.join(&first, &token, &["--bin-dir", &other_version(&host)?])?,
        "the cluster runs PostgreSQL",
    );
    assert_refused(host.join(&first, &token, &["--name", "h1", "--replace"])?, "is running");
    assert_refused(host.join(&first, &token, &["--name", "H1"])?, "only in case");

    witness.join(&first, &token, &["--witness"])?.checked()?;
    assert!(!fs::read_to_string(witness.path("primacy.yml"))?.contains("replicator"));
    assert_refused(host.join(&first, &token, &["--name", "h2"])?, "a host that has joined from");
    witness.start("/liveness")?;
    wait_until("the witness counts as running", TIMEOUT, || {
        Ok(host.join(&first, &token, &["--name", "h2"])?.text.contains("is running"))
    })?;
    witness.cli(&["token", "--revoke"])?.checked()?;
    assert_refused(host.join(&first, &token, &[])?, "has been revoked");
    assert!(!host.dir.exists());
    host.join(&first, &witness.token(&[])?, &[])?.checked()?;
    host.start("/replica")?;
    first.wait_voters(3)
}

/// A directory whose `postgres` reports another major version than the lab's.
fn other_version(member: &Member) -> Result<String> {
    let script = "mkdir other; ln -s \"$0\"/* other; rm other/postgres; major=14; \
                  postgres --version | grep -q ') 14' && major=15; \
                  printf '#!/bin/sh\\necho postgres %s.1\\n' $major > other/postgres; chmod +x other/postgres";
    member.node.run(&["sh", "-c", script, &postgres::bin_dir()?.display().to_string()])?;
    Ok("other".to_owned())
}

/// Runs a command, and kills it at its first attempt to create, rename or delete `file`.
fn kill_at(member: &Member, words: &[&str], calls: &str, file: &str) -> Result<()> {
    let (path, inject) = (member.path(file), format!("inject=/^({calls}):signal=KILL"));
    let output =
        member.set_up(&["strace", "-fo/dev/null", "-P", path.trim_end_matches('/'), "-e", &inject], words)?;
    assert!(!output.success && !output.text.contains("primacy: "), "not killed at {file}: {}", output.text);
    Ok(())
}

pub(super) fn interrupted(cluster: &Cluster) -> Result<()> {
    const CREATE: &str = "mkdir|rename|link";
    const COMMON: [&str; 8] =
        ["", "data", "unfinished", "tls", "tls/ca.key", "tls/ca.crt", "tls/member.key", "tls/member.crt"];
    let [mut first, mut second] = members(cluster);
    for file in COMMON.into_iter().chain(["etcd", "etcd/bootstrap", "primacy.yml"]) {
        kill_at(&first, &["init"], CREATE, file)?;
    }
    kill_at(&first, &["init"], "unlink", "unfinished")?;
    let config = fs::read(first.path("primacy.yml"))?;
    first.start("/primary")?;
    let token = first.init(&[])?;
    assert_eq!(fs::read(first.path("primacy.yml"))?, config);

    let join = ["join", &first.address(), "--token", &token];
    for file in COMMON {
        kill_at(&second, &join, CREATE, file)?;
    }
    // An operator who has typed the wrong command on the second host must not get a second etcd cluster.
    kill_at(&second, &["init"], CREATE, "primacy.yml")?;
    assert!(second.dir.join("etcd/bootstrap").exists());
    kill_at(&second, &join, CREATE, "primacy.yml")?;
    kill_at(&second, &join, "unlink", "unfinished")?;
    first.wait_voters(1)?;
    second.set_up(&[], &join)?.checked()?;
    second.start("/replica")
}

pub(super) fn as_root(cluster: &Cluster) -> Result<()> {
    let [member] = members(cluster);
    let (home, namespace) = (member.node.home(), cluster.lab().namespace(member.node.host)?);
    let postgres = fs::metadata(&home)?;
    let roots = home.parent().context("the host's directory")?.join("root");
    let init = |dir: &Path, config: &Path| -> Result<Output> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", namespace.display())).args([
            "sh",
            "-c",
            "umask 077; exec \"$@\"",
            "sh",
        ]);
        command.args([&member.node.program(), "init", "--no-start", "--dir"]).arg(dir).arg("-c").arg(config);
        let output = command.arg("--bin-dir").arg(postgres::bin_dir()?).output()?;
        Ok(Output {
            success: output.status.success(),
            text: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    };
    let (target, config) = (roots.join("target"), roots.join("etc/primacy.yml"));
    fs::create_dir_all(&target)?;
    fs::set_permissions(&roots, fs::Permissions::from_mode(0o755))?;
    fs::set_permissions(&target, fs::Permissions::from_mode(0o755))?;
    // Links that the user postgres could have made, to an empty directory of root.
    symlink(&target, home.join("link"))?;
    fs::create_dir(home.join("state"))?;
    chown(home.join("state"), Some(postgres.uid()), None)?;
    symlink(&target, home.join("state/tls"))?;
    assert_refused(init(&home.join("link"), &config)?, "belongs to user 0");
    assert_refused(init(&home.join("link/below"), &config)?, "Permission denied");
    assert_refused(init(&home.join("state"), &config)?, "Permission denied");
    assert_refused(init(&home.join("fresh"), &home.join("link/primacy.yml"))?, "Permission denied");
    assert!(fs::read_dir(&target)?.next().is_none() && fs::metadata(&target)?.uid() == 0);

    let dir = roots.join("lib/primacy/main");
    init(&dir, &config)?.checked()?;
    let owner_and_mode =
        |path: &Path| fs::metadata(path).map(|found| (found.uid(), found.gid(), found.mode() & 0o777));
    assert_eq!(owner_and_mode(&config)?, (0, postgres.gid(), 0o640));
    assert_eq!(owner_and_mode(&dir.join("tls/ca.key"))?, (postgres.uid(), postgres.gid(), 0o600));
    member.node.run(&[&member.node.program(), "validate", &config.display().to_string()]).map(drop)
}
