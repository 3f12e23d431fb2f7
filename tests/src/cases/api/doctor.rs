//! Cases for `primacy doctor`, the log of REST requests, and the problems that `primacy list` names.

use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Job, Node, Signal, TIMEOUT, Target, Tool, wait_for, wait_until};
use crate::network::{Action, CLIENT, Peer, Rule};
use crate::system::packages::{self, Requirement};

pub(crate) const CASES: &[Case] = &[
    Case::full("doctor-fresh", fresh),
    Case::full("doctor-cluster", cluster_findings),
    Case::full("doctor-storage", storage_findings),
    Case::full("doctor-archiving", archiving),
    Case::full("doctor-unchecked-switchover", unchecked_switchover),
    Case::full("doctor-outages", outages),
    Case::full("doctor-etcd-disk", etcd_disk),
    Case::full("doctor-rest", rest),
    Case::full("doctor-renewed-certificate", renewed_certificate),
    Case::full("doctor-missing-software", missing_software),
    Case::full("doctor-crash", crash_handling),
    Case::full("doctor-huge-pages", huge_pages),
];

/// Skips the checks that depend on this machine: on its disk, and on its support for cgroups.
pub(crate) const MACHINE: &str = "--skip=etcd.fsync,host.disk,postgres.fencing";

/// Also skips the finding about the lab's single etcd member.
const LAB: &str = "--skip=etcd.fsync,host.disk,postgres.fencing,etcd.redundancy";

/// Runs doctor behind the words of `wrapper`. Returns its JSON, after checking that the exit code matches.
fn doctor(node: &Node, wrapper: &str, options: &str) -> Result<Value> {
    let command = format!("{wrapper} {} doctor -c {} -o json {options}", node.program(), node.config_file());
    let output = node.sh(&format!("code=0; {command} || code=$?; echo $code"))?;
    let (document, code) = output.rsplit_once('\n').with_context(|| output.clone())?;
    let document: Value = serde_json::from_str(document).with_context(|| output.clone())?;
    let status = ["ok", "warning", "critical", "unknown"].get(code.parse::<usize>()?);
    ensure!(status.is_some_and(|status| document["status"] == *status), "{output}");
    Ok(document)
}

/// The results of a report that are neither `ok` nor `skipped`, as `STATUS ID SUBJECT: MESSAGE; REMEDY`.
fn findings(report: &Value) -> Vec<String> {
    let checks = report["checks"].as_array().into_iter().flatten();
    let line = |check: &Value| {
        let [status, id, subject, message, remedy] =
            ["status", "id", "subject", "message", "remedy"].map(|key| check[key].as_str().unwrap_or("-"));
        format!("{status} {id} {subject}: {message}; {remedy}")
    };
    checks.filter(|check| check["status"] != "ok" && check["status"] != "skipped").map(line).collect()
}

/// Waits until one report has, for each pair, a finding that begins with the first text and contains the second.
pub(crate) fn expect(node: &Node, expected: &[(&str, &str)]) -> Result<Vec<String>> {
    wait_for(&format!("doctor reports {expected:?}"), TIMEOUT, || {
        let found = findings(&doctor(node, "", "")?);
        let has =
            |(start, text): &(&str, &str)| found.iter().any(|it| it.starts_with(start) && it.contains(text));
        ensure!(expected.iter().all(has), "it reports {found:#?}");
        Ok(Some(found))
    })
}

pub(crate) fn expect_none(node: &Node, options: &str) -> Result<()> {
    wait_until("doctor has no finding", TIMEOUT, || {
        let found = findings(&doctor(node, "", options)?);
        ensure!(found.is_empty(), "it reports {found:#?}");
        Ok(true)
    })
}

fn with_password(cluster: &Cluster) {
    cluster.configure(
        json!({ "restapi": { "authentication": { "username": "admin", "password": "lab-rest" } } }),
    );
}

fn open_rest_api(node: &Node) {
    node.configure(json!({ "restapi": { "authentication": null, "allowlist": ["0.0.0.0/0"] } }));
}

/// The cluster of the quick start has no finding on any host, and then reports mistakes in files and the loss of its witness.
fn fresh(cluster: &Cluster) -> Result<()> {
    let [first, second, witness] = cluster.nodes();
    let set_up = |node: &Node, words: &[&str]| {
        let (name, address) = (node.name(), node.host.address().to_string());
        let options = ["--dir", "state", "--name", &name, "--address", &address];
        node.run(&[&[node.program().as_str()], words, &options].concat())?;
        std::fs::write(node.config_file(), std::fs::read(node.home().join("state/primacy.yml"))?)?;
        node.start()
    };
    set_up(&first, &["init"])?;
    expect(&first, &[("warning cluster.redundancy", ""), ("warning etcd.redundancy", "witness")])?;
    let token: Value = serde_json::from_str(&first.cli(&["token", "-o", "json"])?.checked()?)?;
    let address = format!("{}:8008", first.host.address());
    let join = ["join", &address, "--token", token["token"].as_str().context("no token")?];
    wait_until("there is a primary", TIMEOUT, || Ok(first.cli(&["dsn"])?.success))?;
    set_up(&second, &join)?;
    set_up(&witness, &[&join[..], &["--witness"]].concat())?;
    for node in [&first, &second, &witness] {
        expect_none(node, MACHINE)?;
    }
    let text = witness.cli(&["doctor", "--verbose"])?.text;
    ensure!(text.contains("host.rest on h1, h2, h3"), "the witness does not check all hosts: {text}");
    agent_findings(&first, &second, &witness)?;
    witness.crash()?;
    let expected =
        [("warning etcd.members h3", "primacy etcd remove h3"), ("warning etcd.redundancy", "2 of 3")];
    expect(&first, &expected).map(drop)
}

/// Errors in the logs of a member and of a witness, and an edit of `bootstrap.dcs`, are found from another host.
fn agent_findings(first: &Node, second: &Node, witness: &Node) -> Result<()> {
    let edit = |node: &Node, old: &str, new: &str| {
        let text = std::fs::read_to_string(node.config_file())?;
        std::fs::write(node.config_file(), text.replace(old, new))?;
        node.sh("for p in /proc/[0-9]*; do grep -qzx agent $p/cmdline && kill -HUP ${p#/proc/}; done; :")
            .map(drop)
    };
    [second, witness].into_iter().try_for_each(|node| edit(node, "scope: main", "scope: [main]"))?;
    expect(first, &[("warning agent.errors h2", "scope"), ("warning agent.errors h3", "read the log")])?;
    [second, witness].into_iter().try_for_each(|node| edit(node, "scope: [main]", "scope: main"))?;
    edit(second, "use_pg_rewind: true", "use_pg_rewind: false")?;
    const NO_EFFECT: &str = "no effect, because the cluster already exists: postgresql.use_pg_rewind";
    second.stop()?;
    second.start()?;
    second.wait_log(NO_EFFECT)?;
    expect(first, &[("warning agent.bootstrap h2", NO_EFFECT)])?;
    let text = second.try_run(&[&second.program(), "validate", &second.config_file()])?.text;
    ensure!(text.contains(NO_EFFECT), "{text}");
    first.cli(&["edit-config", "--force", "--set", "postgresql.use_pg_rewind=false"])?.checked()?;
    expect_none(first, MACHINE)
}

/// Each setting that keeps a crashed primary from failing over is named, until it is corrected.
fn crash_handling(cluster: &Cluster) -> Result<()> {
    with_password(cluster);
    cluster.mode("quorum");
    let [first, second, third] = cluster.nodes();
    second.configure(json!({ "restapi": { "authentication": null } }));
    third.configure(json!({ "restapi": { "allowlist": [first.host.address(), third.host.address()] } }));
    cluster.start::<3>()?;
    let found = expect(
        &first,
        &[("warning cluster.crash h2", "restapi.authentication"), ("warning cluster.crash h3", "denies h2;")],
    )?;
    ensure!(!found.iter().any(|it| it.starts_with("warning cluster.crash h1")), "{found:#?}");
    let says = |text: &str| {
        wait_until(&format!("doctor says {text:?}"), TIMEOUT, || {
            Ok(first.cli(&["doctor", "-o", "tsv"])?.text.contains(text))
        })
    };
    with_password(cluster);
    third.configure(json!({ "restapi": { "allowlist_include_members": true } }));
    for node in [&second, &third] {
        node.signal(&[Target::Agent], Signal::Kill)?;
    }
    says("causes a failover if that is faster")?;
    first.cli(&["edit-config", "--force", "--set", "primary_start_timeout=300"])?.checked()?;
    says("recovered in place, because primary_start_timeout is set")
}

/// Each finding appears on another member's host too, and ends with its remedy.
fn cluster_findings(cluster: &Cluster) -> Result<()> {
    packages::install_for(&[Requirement { package: "faketime", program: "faketime" }])?;
    with_password(cluster);
    open_rest_api(&cluster.nodes::<2>()[1]);
    let [first, second] = cluster.start()?;
    let is_warned = |node: &Node| node.log().contains("restapi.allowlist admits every address");
    ensure!(is_warned(&second) && !is_warned(&first), "the warning at the start is on the wrong member");
    first.cli(&["edit-config", "--force", "-p", "shared_buffers=40MB"])?.checked()?;
    first.cli(&["pause", "--reason", "new disks"])?.checked()?;
    expect(
        &first,
        &[
            ("warning host.rest h2", "restapi.authentication"),
            ("warning cluster.replication", "synchronous_mode=quorum"),
            ("warning cluster.maintenance", "no end time (new disks)"),
            ("warning etcd.redundancy", "1 of 1"),
            ("warning etcd.compaction", "reaches its quota of 2048 MB in"),
        ],
    )?;
    first.cli(&["resume"])?.checked()?;
    expect(&first, &[("warning postgres.restart h2", "shared_buffers")])?;

    with_password(cluster);
    first.cli(&["reload"])?.checked()?;
    first.cli(&["restart", "--pending", "--force"])?.checked()?;
    first.cli(&["edit-config", "--force", "--set", "synchronous_mode=quorum"])?.checked()?;
    cluster.etcdctl(&["compact", "--physical", "2"])?;
    expect_none(&first, LAB)?;
    let text = second.cli(&["doctor", LAB])?.checked()?;
    ensure!(text.starts_with("OK: cluster lab") && text.lines().count() == 1, "{text}");

    let skewed = findings(&doctor(&first, "env DONT_FAKE_MONOTONIC=1 faketime -f +30s", LAB)?);
    ensure!(skewed.len() == 1 && skewed[0].starts_with("warning host.clock h2"), "{skewed:?}");

    ensure!(first.cli(&["forget", "h2"])?.checked().is_err(), "a running member was forgotten");
    second.stop()?;
    expect(
        &first,
        &[("warning cluster.members h2", "down"), ("warning cluster.redundancy", "no streaming")],
    )?;
    expect_none(&first, &format!("{LAB},cluster.redundancy,cluster.replication,all:h2"))?;
    first.cli(&["forget", "h2"])?.checked()?;
    expect_none(&first, &format!("{LAB},cluster.redundancy"))?;
    std::fs::remove_file(second.data().join("global/pg_control"))?;
    second.start()?;
    expect(
        &first,
        &[("critical cluster.members h2", "needs an operator"), ("unknown postgres.checksums h2", "")],
    )?;
    ensure!(
        cluster
            .etcdctl(&["get", "--prefix", "--keys-only", "/"])?
            .lines()
            .all(|key| !key.contains("/removed/"))
    );
    first.stop()?;
    expect(&first, &[("critical cluster.leader", "primacy failover")])?;
    let list = first.cli(&["list"])?.checked()?;
    ensure!(list.contains("has no leader") && list.contains("h2 needs an operator: "), "{list}");
    Ok(())
}

fn storage_findings(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    cluster.parameters(json!({"restore_command": archive.restore_command(), "archive_timeout": 600}));
    let [node] = cluster.start()?;
    node.sql("CREATE TABLE t AS SELECT generate_series(1, 1000)")?;
    expect_none(&node, "--skip=cluster,etcd,host,postgres.fencing")?;
    let file = node.data().join(node.sql("SELECT pg_relation_filepath('t')")?);
    node.stop()?;
    std::fs::File::options().write(true).open(file)?.write_all_at(b"corrupted", 8_000)?;
    node.start()?;
    node.wait_ok("/primary")?;
    ensure!(node.sql("SELECT count(*) FROM t").is_err(), "PostgreSQL did not notice the corrupted page");

    archive.set_failing(true)?;
    node.sql_in("postgres", &["CREATE TABLE u ()", "SELECT pg_switch_wal()"])?;
    node.sh("mkdir small")?;
    let init = std::fs::read_to_string(node.home().with_file_name("init.pid"))?;
    let mut mount = std::process::Command::new("nsenter");
    mount.args(["--target", &init, "--mount", "--pid", "mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs"]);
    ensure!(mount.arg(node.home().join("small")).status()?.success(), "could not mount a small volume");
    node.sh("mkdir small/space")?;
    node.sql(&format!("CREATE TABLESPACE small LOCATION '{}/small/space'", node.home().display()))?;
    expect(
        &node,
        &[
            ("critical postgres.checksums h1", "primacy reinit h1"),
            ("warning agent.errors h1", "corrupted pages"),
            ("critical postgres.archive h1", "could not archive"),
            ("critical host.disk h1", "pg_tblspc"),
        ],
    )?;
    ensure!(node.log().contains("PostgreSQL has read corrupted pages"), "the agent logs no checksum failure");
    ensure!(node.get("/metrics")?.text.contains("primacy_checksum_failures_total{"), "the metric is missing");
    archive.set_failing(false)?;
    expect_none(&node, "--skip=cluster,etcd,host,postgres.fencing,postgres.checksums,agent.errors")
}

/// Commits stay in an incomplete segment, and then archiving ends.
fn archiving(cluster: &Cluster) -> Result<()> {
    const OTHERS: &str = "--skip=cluster,etcd,host,agent,postgres.fencing";
    let archive = cluster.archive(Tool::Cp)?;
    cluster.parameters(json!({"restore_command": archive.restore_command()}));
    let [node] = cluster.start()?;
    node.sql("CREATE TABLE t ()")?;
    wait_until("the commit is a minute old", 90, || {
        Ok(node.get("/patroni")?.body["primacy"]["archiving"]["unarchived_seconds"].as_u64() > Some(60))
    })?;
    expect(&node, &[("warning postgres.unarchived h1", "archive_timeout=60")])?;
    archive.flush(&node, TIMEOUT)?;
    expect_none(&node, OTHERS)?;

    let remedy = "ALTER ROLE postgres RESET primacy.archived";
    for setting in ["archive_command = '/bin/true'", "archive_mode = off"] {
        node.sql_in("postgres", &["ALTER SYSTEM RESET ALL", &format!("ALTER SYSTEM SET {setting}")])?;
        node.stop()?;
        node.start()?;
        expect(&node, &[("warning postgres.archive h1", remedy)])?;
    }
    node.sql(remedy)?;
    expect_none(&node, OTHERS)
}

/// `switchover` says that it cannot check a leader whose agent does not answer.
fn unchecked_switchover(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    let warns = || anyhow::Ok(node.cli(&["switchover", "--leader", "h1"])?.text.contains("could not check"));
    ensure!(!warns()?, "a warning although the leader answers");
    node.signal(&[Target::Agent], Signal::Stop)?;
    ensure!(warns()?, "no warning");
    Ok(())
}

/// A slow or frozen component makes its checks fail or unknown, and the others still run.
fn outages(cluster: &Cluster) -> Result<()> {
    open_rest_api(&cluster.nodes::<2>()[1]);
    let [first, second] = cluster.start()?;
    cluster.wait_electable(&[&second])?;
    let (from, to) = (Peer::Only(CLIENT), Peer::Only(second.host));
    cluster.lab().set_rules(vec![Rule {
        from,
        to,
        ports: Vec::new(),
        action: Action::Delay { millis: 500 },
    }])?;
    expect(&second, &[("critical etcd.latency", "ttl=10")])?;
    cluster.lab().set_rules(Vec::new())?;

    second.freeze()?;
    expect(&first, &[("warning cluster.members h2", "not ready"), ("unknown postgres.checksums h2", "")])?;
    second.thaw();
    cluster.wait_healthy()?;

    cluster.lab().signal(CLIENT, &[Target::Etcd], Signal::Stop)?;
    let without_etcd = [("critical etcd.members", "no etcd member answers"), ("unknown etcd.alarms", "")];
    let found = expect(&first, &without_etcd)?;
    ensure!(found.iter().any(|it| it.starts_with("warning host.rest h2")), "h2 was not checked: {found:#?}");

    second.signal(&[Target::Agent], Signal::Stop)?;
    expect(&second, &[without_etcd[0], ("unknown cluster.leader", ""), ("warning host.rest h2", "")])
        .map(drop)
}

/// Starts an etcd with a quota of 1 MiB whose fsyncs take 400 ms.
fn start_slow_etcd(cluster: &Cluster, url: &str) -> Result<Job> {
    packages::install_for(&[Requirement { package: "strace", program: "strace" }])?;
    let command = format!(
        "strace -f --seccomp-bpf -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=400000 etcd \
         --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls http://127.0.0.1:2480 \
         --quota-backend-bytes 1048576"
    );
    cluster.client().spawn(&command.split(' ').collect::<Vec<_>>())
}

fn etcd_disk(cluster: &Cluster) -> Result<()> {
    let url = format!("http://{}:2479", CLIENT.address());
    let _etcd = start_slow_etcd(cluster, &url)?;
    let etcdctl = format!("etcdctl --endpoints {url}");
    let create = format!("{etcdctl} put /service/lab/config {{}}");
    wait_until("etcd is up", TIMEOUT, || cluster.client().sh(&create).map(|_| true))?;
    let fill = format!("while head -c 80000 /dev/zero | tr '\\0' x | {etcdctl} put filler; do :; done");
    cluster.client().sh(&fill)?;
    let [node] = cluster.nodes();
    node.configure(json!({ "etcd3": { "hosts": url } }));
    let expected = [
        ("warning etcd.fsync", "took over 256 ms"),
        ("critical etcd.alarms", "NOSPACE"),
        ("critical etcd.quota", "of 1024 kB"),
    ];
    expect(&node, &expected).map(drop)
}

/// An expiring certificate is found, and changing requests are logged with their client.
fn rest(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.nodes();
    let (address, home) = (node.host.address(), node.home());
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
    node.sh(&format!(
        "{request} -subj /CN=authority -days 60 -keyout ca.key -out ca.crt
         {request} -subj '/CN=an\noperator' -days 5 -CA ca.crt -CAkey ca.key -keyout own.key -out own.crt \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{address}"
    ))?;
    with_password(cluster);
    node.configure(json!({ "restapi": { "certfile": home.join("own.crt"), "keyfile": home.join("own.key"),
        "cafile": home.join("ca.crt"), "verify_client": "optional" } }));
    node.start()?;
    node.wait_sql("SELECT pg_is_in_recovery()", "f")?;
    let expiring = [
        ("critical host.certificates", "own.crt expires in 4 days"),
        ("warning host.certificates", "ca.crt expires in 59"),
    ];
    let found = expect(&node, &expiring)?;
    ensure!(!found.iter().any(|it| it.contains("/diagnostics")), "{found:#?}");

    let send = |lines: &str| {
        let connect = format!("openssl s_client -quiet -connect {address}:8008 -cert own.crt -key own.key");
        node.sh(&format!("printf '%s\\r\\n\\r\\n' '{lines}' | {connect} 2> /dev/null || :"))
    };
    ensure!(send("GET /diagnostics HTTP/1.0")?.starts_with("HTTP/1.0 401"), "/diagnostics is not protected");
    send("POST /restart/x=1%0A?password=hidden HTTP/1.0")?;
    for _ in 0..5 {
        send("POST /failsafe HTTP/1.0")?;
    }
    node.cli(&["reload"])?.checked()?;
    node.wait_log("path=/reload")?;
    let log = node.log();
    let (client, certificate) = (format!("client={address}"), r#"certificate="CN=an\noperator" method=POST"#);
    for line in [
        format!(r#"refused a REST request {client} {certificate} path="/restart/x=1%0A" status=401"#),
        format!("handled a REST request {client} user=admin {certificate} path=/reload status=202"),
    ] {
        ensure!(log.contains(&line), "the log lacks: {line}");
    }
    ensure!((1..=2).contains(&log.matches("path=/failsafe").count()), "POST /failsafe is not limited");
    ensure!(!log.contains("hidden") && !log.contains("lab-rest"), "the log contains a secret");
    Ok(())
}

/// PostgreSQL serves a renewed certificate of another issuer. Until its key has arrived, doctor reports the one that is served.
fn renewed_certificate(cluster: &Cluster) -> Result<()> {
    let [node] = cluster.start()?;
    let issue = |days: u32, key: &str| {
        let data = node.data().display().to_string();
        node.sh(&format!(
            "cd {data}; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=days{days} -days {days} -keyout {key} -out server.crt"
        ))
    };
    let wait_served = |name: &str| {
        let connect =
            format!("openssl s_client -starttls postgres -connect {}:5432 </dev/null", node.host.address());
        wait_until(&format!("PostgreSQL serves {name}"), 20, || Ok(node.sh(&connect)?.contains(name)))
    };
    issue(2, "server.key")?;
    node.sql_in("postgres", &["ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()"])?;
    wait_served("days2")?;
    issue(3, "server.key")?;
    wait_served("days3")?;
    issue(90, "late.key")?;
    expect(&node, &[("critical host.certificates", "that PostgreSQL serves expires in 2 days")])?;
    std::fs::rename(node.data().join("late.key"), node.data().join("server.key"))?;
    wait_served("days90")
}

/// The lab's hosts share their software, so the catalogs are changed to name some that no host has.
fn missing_software(cluster: &Cluster) -> Result<()> {
    let [primary, standby] = cluster.start()?;
    primary.sql_in(
        "postgres",
        &["CREATE DATABASE shop", "CREATE DATABASE app TEMPLATE template0 ENCODING 'UTF8'"],
    )?;
    let objects = "CREATE EXTENSION hstore; CREATE COLLATION own (locale = 'C.UTF-8'); \
                   CREATE TABLE t (a text COLLATE own, b text COLLATE \"de-x-icu\")";
    primary.sql_in("app", &[objects])?;
    let found = expect(&primary, &[])?;
    ensure!(!found.iter().any(|it| it.starts_with("warning postgres.software")), "{found:#?}");
    let changes = [
        "UPDATE pg_database SET datcollate = 'xx_XX' WHERE datname = 'shop'",
        "UPDATE pg_collation SET collcollate = 'xx_XX' WHERE collname = 'own'",
        "UPDATE pg_collation SET collversion = '1.0' WHERE collname = 'de-x-icu'",
        "UPDATE pg_extension SET extname = 'absent' WHERE extname = 'hstore'",
        "UPDATE pg_proc SET probin = '$libdir/absent' WHERE proname = 'akeys'",
    ];
    primary.sql_in("app", &changes)?;
    let problems =
        ["locale xx_XX", "collation own", "sorted with 1.0", "extension absent", "library $libdir/absent"];
    expect(&primary, &problems.map(|problem| ("warning postgres.software h2", problem)))?;
    cluster.wait_electable(&[&standby])?;
    let output = primary.cli(&["switchover", "--force"])?;
    ensure!(output.success && problems.iter().all(|it| output.text.contains(it)), "{}", output.text);
    Ok(())
}

/// Sessions that have read from all over the buffers cause a finding with the number of huge pages that PostgreSQL needs.
fn huge_pages(cluster: &Cluster) -> Result<()> {
    cluster.parameters(json!({ "shared_buffers": "512MB", "max_connections": 320, "huge_pages": "off" }));
    let [node] = cluster.start()?;
    // With this fill factor, each row occupies one page.
    node.sql("CREATE UNLOGGED TABLE wide (t text) WITH (fillfactor = 10); INSERT INTO wide SELECT repeat('x', 500) FROM generate_series(1, 60000)")?;
    let found = findings(&doctor(&node, "", "")?);
    ensure!(!found.iter().any(|finding| finding.contains("huge_pages")), "{found:?}");
    std::fs::write(
        node.home().join("touch.sql"),
        "SELECT count(*) FROM wide TABLESAMPLE SYSTEM (1);\n\\sleep 600 s\n",
    )?;
    let _sessions = node.spawn(&["pgbench", "-n", "-c", "300", "-f", "touch.sql", "postgres"])?;
    // PostgreSQL 14 lacks the setting.
    let pages = node.sql(
        "SELECT coalesce(current_setting('shared_memory_size_in_huge_pages', true)::int, \
         sum(allocated_size)::bigint / 2097152 + 1) FROM pg_shmem_allocations",
    )?;
    expect(&node, &[("warning postgres.huge_pages h1", &format!("reserve {pages} huge pages"))]).map(drop)
}
