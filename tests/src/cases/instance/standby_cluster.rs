//! Standby clusters. The first node is the cluster `lab`, and the others form the cluster `remote` at a second site.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cases::harness::{Case, Cluster, Node, TIMEOUT, Tool, wait_until};

pub(crate) const CASES: &[Case] = &[
    Case::full("standby-site-switchover", sites_switch_over_and_back),
    Case::full("standby-site-archive", sites_switch_over_through_the_archive),
    Case::full("standby-leader-failover", standby_leader_is_replaced),
    Case::full("standby-bad-upstream", bad_upstream_destroys_nothing),
    Case::full("standby-diverged", diverged_site_rejoins),
    Case::full("standby-member-misses-promotion", member_misses_the_promotion),
    Case::full("standby-member-ahead", member_ahead_prevents_the_promotion),
    Case::full("standby-archive-promoted-again", archive_shows_a_new_primary),
    Case::full("standby-archive-diverged", archive_leaves_the_site_behind),
    Case::full("standby-same-timeline-host", |cluster| same_timeline_is_divergence(cluster, true, false)),
    Case::full("standby-same-timeline-archive", |cluster| same_timeline_is_divergence(cluster, false, true)),
    Case::full("standby-same-timeline-both", |cluster| same_timeline_is_divergence(cluster, true, true)),
    Case::full("standby-existing-data", starts_on_a_backup_and_follows_a_failover),
];

fn address(node: &Node) -> String {
    node.host.address().to_string()
}

/// Makes `node` a member of the second site, whose file has this `standby_cluster` section.
fn configure_remote(node: &Node, section: &Value) {
    node.configure(json!({"scope": "remote", "bootstrap": {"dcs": {"standby_cluster": section}}}));
}

/// Starts the primary cluster with the table `t`, and a standby cluster of two members with this section.
fn start_sites(cluster: &Cluster, section: &Value) -> Result<[Node; 3]> {
    let [primary, leader, member] = cluster.nodes();
    cluster.start::<1>()?;
    primary.sql("CREATE TABLE t (id serial)")?;
    for (node, path) in [(&leader, "/standby-leader"), (&member, "/replica")] {
        configure_remote(node, section);
        node.start()?;
        node.wait_ok(path)?;
    }
    wait_listed(cluster, &member)?;
    Ok([primary, leader, member])
}

fn wait_listed(cluster: &Cluster, member: &Node) -> Result<()> {
    wait_until("the member is electable", TIMEOUT, || {
        Ok(cluster.etcdctl(&["get", "/service/remote/primacy/rule"])?.contains(&member.name()))
    })
}

fn insert(primary: &Node) -> Result<()> {
    primary.sql("INSERT INTO t SELECT FROM generate_series(1, 10)").map(drop)
}

fn wait_rows(nodes: &[&Node], rows: u32) -> Result<()> {
    nodes.iter().try_for_each(|node| node.wait_sql("SELECT count(*) FROM t", &rows.to_string()))
}

/// Marks the data directories. A mark is gone after a re-clone or a rewind.
fn mark(nodes: &[&Node]) -> Result<()> {
    nodes.iter().try_for_each(|node| node.mark())
}

fn assert_marked(nodes: &[&Node]) {
    for node in nodes {
        assert!(node.is_marked(), "{node:?} was re-cloned or rewound");
    }
}

fn assert_read_only(node: &Node) -> Result<()> {
    ensure!(
        node.sql("SELECT pg_is_in_recovery()")? == "t" && !node.is_ok("/primary"),
        "{node:?} is writable"
    );
    Ok(())
}

fn cli(node: &Node, args: &[&str]) -> Result<String> {
    node.cli(args)?.checked()
}

fn set_upstream(node: &Node, host: &str) -> Result<()> {
    cli(node, &["edit-config", "--force", "--set", &format!("standby_cluster.host={host}")]).map(drop)
}

/// Demotes the cluster of `from`, and promotes that of `to`.
fn switch_sites(from: &Node, to: &Node, upstream: &[&str]) -> Result<()> {
    cli(from, &[&["demote-cluster", "--force"], upstream].concat())?;
    assert_read_only(from)?;
    cli(to, &["promote-cluster", "--force"])?;
    to.wait_ok("/primary")
}

fn sites_switch_over_and_back(cluster: &Cluster) -> Result<()> {
    cluster.mode("on");
    let [first] = cluster.nodes();
    let [a, b, c] = start_sites(cluster, &json!({"host": address(&first)}))?;
    ensure!(cli(&c, &["list"])?.contains("Standby Leader") && b.is_ok("/leader") && !b.is_ok("/replica"));
    assert_eq!(a.sql("SELECT count(*) FROM pg_replication_slots")?, "0");
    mark(&[&a, &b, &c])?;
    insert(&a)?;
    switch_sites(&a, &b, &["--host", &format!("{},{}", address(&c), address(&b))])?;
    assert_eq!(b.sql("SELECT count(*) FROM t")?, "10");
    insert(&b)?;
    wait_rows(&[&a, &c], 20)?;
    c.wait_ok("/sync")?;

    // The files still describe the original roles, and must not restore them.
    for node in [&a, &c] {
        node.stop()?;
        node.start()?;
    }
    a.wait_ok("/standby-leader")?;
    insert(&b)?;
    wait_rows(&[&a, &c], 30)?;
    assert_read_only(&a)?;

    insert(&b)?;
    switch_sites(&b, &a, &["--host", &address(&a)])?;
    assert_eq!(a.sql("SELECT count(*) FROM t")?, "40");
    insert(&a)?;
    wait_rows(&[&b, &c], 50)?;
    assert_marked(&[&a, &b, &c]);
    Ok(())
}

fn sites_switch_over_through_the_archive(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    let [first] = cluster.nodes();
    let restore = archive.restore_command();
    let section = json!({"host": address(&first), "restore_command": restore, "archive_cleanup_command": "touch ../cleaned"});
    let [a, b, c] = start_sites(cluster, &section)?;
    set_upstream(&b, "null")?;
    b.wait_sql("SHOW primary_conninfo", "")?;
    b.wait_ok("/standby-leader")?;
    wait_until("the standby leader restores from the archive", TIMEOUT, || {
        Ok(b.get("/patroni")?.body["replication_state"] == "in archive recovery")
    })?;
    b.wait_sql("SHOW archive_cleanup_command", "touch ../cleaned")?;
    mark(&[&a, &b, &c])?;
    for (from, to, rows) in [(&a, &b, "10"), (&b, &a, "20")] {
        insert(from)?;
        switch_sites(from, to, &["--restore-command", &restore])?;
        assert_eq!(to.sql("SELECT count(*) FROM t")?, rows);
    }
    insert(&a)?;
    archive.flush(&a, TIMEOUT)?;
    wait_rows(&[&b, &c], 30)?;
    assert_marked(&[&a, &b, &c]);
    Ok(())
}

/// The upstream fails over to a standby that lacks WAL which the second site has restored.
fn archive_leaves_the_site_behind(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    let ([a, b], [.., site]) = (cluster.start()?, cluster.nodes::<3>());
    a.sql("CREATE TABLE t (id serial)")?;
    configure_remote(&site, &json!({"host": address(&a), "restore_command": archive.restore_command()}));
    site.start()?;
    site.wait_ok("/standby-leader")?;
    set_upstream(&site, "null")?;
    wait_rows(&[&b], 0)?;
    b.stop()?;
    insert(&a)?;
    archive.flush(&a, TIMEOUT)?;
    wait_rows(&[&site], 10)?;
    a.crash()?;
    b.start()?;
    wait_until("the lagging standby is promoted", TIMEOUT, || {
        Ok(b.is_ok("/primary") || b.cli(&["failover", "--accept-loss"])?.success)
    })?;
    site.wait_log("may have diverged from the upstream")?;
    wait_rows(&[&site], 10)
}

fn standby_leader_is_replaced(cluster: &Cluster) -> Result<()> {
    cluster.dcs(json!({"postgresql": {"parameters_standby_leader": {"work_mem": "7MB"}}}));
    let [first] = cluster.nodes();
    let [a, b, c] = start_sites(cluster, &json!({"host": address(&first)}))?;
    mark(&[&b, &c])?;
    b.wait_sql("SHOW work_mem", "7MB")?;
    cli(&b, &["switchover", "--force", "--candidate", &c.name()])?;
    c.wait_ok("/standby-leader")?;
    c.wait_sql("SHOW work_mem", "7MB")?;
    b.wait_sql("SHOW work_mem", "4MB")?;
    insert(&a)?;
    wait_rows(&[&c, &b], 10)?;
    c.crash()?;
    b.wait_ok("/standby-leader")?;
    c.start()?;
    insert(&a)?;
    wait_rows(&[&b, &c], 20)?;
    assert_eq!(a.sql("SELECT application_name FROM pg_stat_replication")?, b.name());
    for node in [&b, &c] {
        assert_read_only(node)?;
    }
    assert_marked(&[&b, &c]);
    Ok(())
}

fn bad_upstream_destroys_nothing(cluster: &Cluster) -> Result<()> {
    let [a, b, other] = cluster.nodes();
    configure_remote(&b, &json!({"host": address(&a)}));
    b.start()?;
    b.wait_log("could not connect to the upstream")?;
    ensure!(!b.data().join("PG_VERSION").exists() && !b.is_ok("/leader"), "a database was created");
    a.start()?;
    a.wait_ok("/primary")?;
    a.sql("CREATE TABLE t (id serial)")?;
    insert(&a)?;
    wait_rows(&[&b], 10)?;
    mark(&[&b])?;

    other.configure(json!({"scope": "other"}));
    other.start()?;
    other.wait_ok("/primary")?;
    let demotion = a.cli(&["demote-cluster", "--accept-loss", "--host", &address(&other)])?;
    ensure!(!demotion.success && demotion.text.contains("another database system"), "{}", demotion.text);
    set_upstream(&b, &address(&other))?;
    b.wait_log("belongs to another database system")?;
    // Not even an operator's consent replaces the data with that of another system.
    b.rest("POST", "/reinitialize", json!({"consent": true}))?;
    b.wait_log("could not quarantine the data directory")?;
    set_upstream(&b, &address(&a))?;
    insert(&a)?;
    wait_rows(&[&b], 20)?;
    assert_read_only(&b)?;
    assert_marked(&[&b]);
    Ok(())
}

fn diverged_site_rejoins(cluster: &Cluster) -> Result<()> {
    let [first] = cluster.nodes();
    let [a, b, c] = start_sites(cluster, &json!({"host": address(&first)}))?;
    insert(&a)?;
    wait_rows(&[&b], 10)?;
    // In the wrong order, the first site writes WAL that the second lacks, though no commit.
    cli(&b, &["promote-cluster", "--accept-loss"])?;
    insert(&b)?;
    cli(&a, &["demote-cluster", "--force", "--host", &address(&b)])?;
    wait_rows(&[&a], 20)?;
    ensure!(a.log().contains("pg_rewind finished"), "the first site was not rewound");
    assert_eq!(b.sql("SELECT slot_name FROM pg_replication_slots")?, c.name());

    cli(&a, &["promote-cluster", "--accept-loss"])?;
    b.sql("CREATE TABLE kept ()")?;
    insert(&a)?;
    cli(&b, &["demote-cluster", "--force", "--host", &address(&a)])?;
    b.wait_log("has diverged from the upstream")?;
    assert_eq!(b.sql("SELECT to_regclass('kept')")?, "kept");
    ensure!(cli(&b, &["reinit", "--force", &b.name()]).is_err(), "the re-clone needed no consent");
    cli(&b, &["reinit", "--force", "--accept-loss", &b.name()])?;
    c.wait_log("WAL from before the demotion")?;
    assert_eq!(c.sql("SELECT to_regclass('kept')")?, "kept");
    cli(&c, &["reinit", "--force", "--accept-loss", &c.name()])?;
    wait_rows(&[&b, &c], 30)?;
    for node in [&b, &c] {
        ensure!(
            node.sh("cat data.aside-*.json")?.contains("\"transactions\""),
            "{node:?} has reported no loss"
        );
    }
    c.wait_sql("SELECT to_regclass('kept')", "")
}

/// The only member with some commits is down from before the demotion of its cluster until after the next promotion.
fn member_misses_the_promotion(cluster: &Cluster) -> Result<()> {
    let [first] = cluster.nodes();
    let [a, b, c] = start_sites(cluster, &json!({"host": address(&first)}))?;
    switch_sites(&a, &b, &["--host", &format!("{},{}", address(&b), address(&c))])?;
    insert(&b)?;
    wait_rows(&[&a, &c], 10)?;
    [&a, &c].into_iter().try_for_each(Node::stop)?;
    b.sql("CREATE TABLE kept ()")?;
    b.crash()?;
    a.start()?;
    a.wait_ok("/standby-leader")?;
    cli(&a, &["promote-cluster", "--accept-loss"])?;
    cli(&c, &["demote-cluster", "--force", "--host", &address(&a)])?;
    c.start()?;
    wait_until("the remaining member leads", TIMEOUT, || {
        Ok(c.is_ok("/standby-leader") || c.cli(&["failover", "--accept-loss"])?.success)
    })?;
    insert(&a)?;
    wait_rows(&[&c], 20)?;
    switch_sites(&a, &c, &["--host", &address(&c)])?;
    b.start()?;
    b.wait_log("WAL from before the demotion")?;
    ensure!(!b.log().contains("pg_rewind"), "the member was rewound");
    cli(&b, &["reinit", "--force", "--accept-loss", &b.name()])?;
    b.wait_log("discarding diverged WAL")?;
    wait_rows(&[&b], 20)
}

/// A server without Primacy and the returning cluster are promoted to timeline 2 at the same position, and share an archive. The
/// cluster is then demoted to follow that server's `host`, its `archive`, or both.
fn same_timeline_is_divergence(cluster: &Cluster, by_host: bool, by_archive: bool) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    cluster.parameters(json!({"restore_command": archive.restore_command()}));
    let ([a, b], [.., other]) = (cluster.start()?, cluster.nodes::<3>());
    a.sql("CREATE TABLE t (id serial)")?;
    let copy = format!(
        "PGPASSWORD=lab-replication pg_basebackup -c fast -R -h {} -U replicator -D data",
        address(&a)
    );
    other.sh(&format!(
        "{copy} && echo 'host all,replication all all md5' >> data/pg_hba.conf && : > data/primacy.source.conf && \
         pg_ctl start -D data -l server.log -o \"-h '*' -k $PGHOST -c hba_file=$HOME/data/pg_hba.conf -c ident_file=$HOME/data/pg_ident.conf\""
    ))?;
    insert(&a)?;
    [&b, &a].into_iter().try_for_each(Node::stop)?;
    other.sql("SELECT pg_promote()")?;
    insert(&other)?;
    archive.flush(&other, TIMEOUT)?;

    // The cluster cannot see the archive during its election.
    let hidden = archive.directory().with_extension("hidden");
    std::fs::rename(archive.directory(), &hidden)?;
    a.start()?;
    a.wait_ok("/primary")?;
    std::fs::rename(&hidden, archive.directory())?;
    let history = "cut -f1,2 data/pg_wal/00000002.history";
    assert_eq!(a.sh(history)?, other.sh(history)?);
    b.start()?;
    a.sql("CREATE TABLE kept ()")?;
    b.wait_sql("SELECT to_regclass('kept')", "kept")?;
    a.wait_log("another server has archived its own timeline 2")?;
    if !by_archive {
        cli(&a, &["edit-config", "--force", "-p", "restore_command="])?;
    }
    let (host, restore, archived) = (address(&other), archive.restore_command(), archive.files());
    let mut demote = vec!["demote-cluster", "--force"];
    demote.extend(by_host.then_some(["--host", &host]).into_iter().flatten());
    demote.extend(by_archive.then_some(["--restore-command", &restore]).into_iter().flatten());
    cli(&a, &demote)?;
    assert_eq!(archive.files(), archived, "the demotion has archived WAL");

    for _ in 0..3 {
        insert(&other)?;
        archive.flush(&other, TIMEOUT)?;
    }
    a.wait_log("on timeline 2, whose number both have used")?;
    cli(&a, &["restart", "--force", &a.name()])?;
    a.wait_sql("SELECT to_regclass('kept')::text || count(*) FROM t", "kept10")?;
    set_upstream(&a, &host)?;
    a.wait_log(&format!("has diverged from the upstream {host}"))?;
    cli(&a, &["reinit", "--accept-loss", &a.name()])?;
    b.wait_log("WAL from before the demotion")?;
    cli(&b, &["reinit", "--accept-loss", &b.name()])?;
    for node in [&a, &b] {
        node.wait_sql("SELECT concat(to_regclass('kept'), count(*)) FROM t", "50")?;
    }
    Ok(())
}

fn starts_on_a_backup_and_follows_a_failover(cluster: &Cluster) -> Result<()> {
    let [a, standby] = cluster.start()?;
    let [.., b] = cluster.nodes::<3>();
    a.sql("CREATE TABLE t (id serial)")?;
    b.sh(&format!(
        "PGPASSWORD=lab-replication pg_basebackup -c fast -h {} -U replicator -D data",
        address(&a)
    ))?;
    mark(&[&b])?;
    configure_remote(&b, &json!({"host": [address(&standby), address(&a)]}));
    b.start()?;
    insert(&a)?;
    wait_rows(&[&b, &standby], 10)?;
    cluster.switchover(&a, &standby)?;
    insert(&standby)?;
    wait_rows(&[&b], 20)?;
    b.wait_ok("/standby-leader")?;
    assert_marked(&[&b]);
    Ok(())
}

/// A lagging member has become the standby leader, and the previous one returns with more WAL.
fn member_ahead_prevents_the_promotion(cluster: &Cluster) -> Result<()> {
    let [first] = cluster.nodes();
    let [a, b, c] = start_sites(cluster, &json!({"host": address(&first)}))?;
    b.sh(&format!("kill -STOP {}", b.sql("SELECT pid FROM pg_stat_replication")?))?;
    insert(&a)?;
    wait_rows(&[&b], 10)?;
    a.crash()?;
    b.crash()?;
    c.wait_ok("/standby-leader")?;
    b.start()?;
    wait_rows(&[&b], 10)?;
    b.wait_ok("/health")?;
    let refusal = c.cli(&["promote-cluster", "--accept-loss"])?;
    ensure!(!refusal.success && refusal.text.contains("failover --candidate h2"), "{}", refusal.text);
    c.stop()?;
    wait_until("h2 leads", TIMEOUT, || {
        Ok(b.is_ok("/standby-leader")
            || cli(&b, &["failover", "--candidate", "h2", "--accept-loss"]).map(|_| false)?)
    })?;
    cli(&b, &["promote-cluster", "--accept-loss"])?;
    c.start()?;
    wait_rows(&[&b, &c], 10)
}

/// The other site was demoted and promoted again, and has archived only the history files of its new timeline.
fn archive_shows_a_new_primary(cluster: &Cluster) -> Result<()> {
    let archive = cluster.archive(Tool::Cp)?;
    let ([first], command) = (cluster.nodes(), archive.restore_command());
    let [a, b, _] = start_sites(cluster, &json!({"host": address(&first), "restore_command": command}))?;
    set_upstream(&b, "null")?;
    insert(&a)?;
    cli(&a, &["demote-cluster", "--force", "--restore-command", &command])?;
    wait_rows(&[&b], 10)?;
    cli(&a, &["promote-cluster", "--accept-loss"])?;
    // The placeholders are archived in descending order.
    wait_until("the last placeholder is archived", TIMEOUT, || {
        Ok(archive.files().contains("00000002.history"))
    })?;
    insert(&a)?;
    let refusal = b.cli(&["promote-cluster", "--force"])?;
    ensure!(!refusal.success && refusal.text.contains("may accept writes again"), "{}", refusal.text);
    assert_read_only(&b)
}
