//! Loss reports, read from the WAL of a real server.

use crate::common::{Node, as_postgres, runtime, soon, standby, start_new_primary};
use primacy_postgres::{Position, Runner};
use std::fs;

/// A primary with the table that [`commits`] writes to.
async fn with_table(node: Node) -> Node {
    let node = start_new_primary(node).await;
    node.run_sql("CREATE TABLE k AS SELECT 1 AS n").await;
    node
}

/// Commits `count` transactions and returns their IDs. Each inserts a row, because an empty commit would not
/// be flushed.
async fn commits(node: &Node, count: usize) -> Vec<u32> {
    let file = node.root.join("xids");
    for _ in 0..count {
        let copy = format!(
            "\\copy (INSERT INTO k VALUES (1) RETURNING txid_current()) TO PROGRAM 'cat >> {}'",
            file.display()
        );
        node.run_sql(&copy).await;
    }
    let text = fs::read_to_string(&file).unwrap();
    let numbers: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    numbers[numbers.len() - count..].to_vec()
}

#[test]
fn counts_exactly_the_commits_after_the_divergence_point() {
    if as_postgres("loss::counts_exactly_the_commits_after_the_divergence_point") {
        runtime().block_on(async {
            let a = with_table(Node::with("la", &[], &[("max_prepared_transactions", "5")])).await;
            a.run_sql("CREATE TABLE t (n int)").await;
            commits(&a, 2).await;
            let fork = a.position().await;
            let mut lost = commits(&a, 3).await;
            a.run_sql("BEGIN; INSERT INTO t VALUES (1); ROLLBACK").await;
            a.run_sql("BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'x'").await;
            a.run_sql("BEGIN; INSERT INTO t VALUES (3); PREPARE TRANSACTION 'y'").await;
            a.run_sql("BEGIN; INSERT INTO t VALUES (4); PREPARE TRANSACTION 'z'").await;
            let after = a.position().await;
            a.run_sql("COMMIT PREPARED 'x'").await;
            a.run_sql("ROLLBACK PREPARED 'y'").await;
            lost.extend(commits(&a, 2).await);
            a.runner.kill_all().await.unwrap();

            let end = a.inspected().await.position;
            let loss = a.postgres.measure_loss(fork, end, soon()).await.unwrap();
            let plain: Vec<u32> = loss
                .listed
                .iter()
                .filter(|commit| lost.contains(&commit.xid))
                .map(|commit| commit.xid)
                .collect();
            assert_eq!(plain, lost, "{loss:?}");
            assert_eq!((loss.transactions, loss.listed.len(), loss.prepared), (6, 6, 1), "{loss:?}");
            assert_eq!((loss.fork, loss.end, loss.bytes), (fork, end, end.lsn - fork.lsn));
            assert!(loss.listed.iter().all(|commit| commit.lsn >= fork.lsn && commit.lsn < end.lsn));
            assert_eq!(loss.between, Some((loss.listed[0].at.clone(), loss.listed[5].at.clone())));
            let relations = loss.relations.unwrap();
            let counts: Vec<u64> = relations.values().copied().collect();
            assert_eq!(counts, [5, 4], "the rows of k, and those of t: {relations:?}");

            // A transaction prepared before the divergence point counts if it commits after it.
            let loss = a.postgres.measure_loss(after, end, soon()).await.unwrap();
            assert_eq!((loss.transactions, loss.prepared), (3, 0), "{loss:?}");
            assert!(loss.missing.is_empty());
            let none = a.postgres.measure_loss(end, end, soon()).await.unwrap();
            assert_eq!((none.transactions, none.bytes), (0, 0));
        });
    }
}

#[test]
fn loss_spans_several_local_timelines() {
    if as_postgres("loss::loss_spans_several_local_timelines") {
        runtime().block_on(async {
            let a = with_table(Node::new("lb")).await;
            let b = standby("lc", &a).await;
            let fork = a.position().await;
            let mut lost = commits(&a, 2).await;
            b.wait_for_wal(a.position().await).await;
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            b.postgres.promote(4, soon()).await.unwrap();
            lost.extend(commits(&b, 3).await);
            b.runner.kill_all().await.unwrap();
            let end = b.inspected().await.position;
            assert_eq!(end.timeline, 4);
            let loss = b.postgres.measure_loss(fork, end, soon()).await.unwrap();
            assert_eq!(loss.listed.iter().map(|commit| commit.xid).collect::<Vec<_>>(), lost, "{loss:?}");
            assert_eq!((loss.bytes, loss.missing.len()), (end.lsn - fork.lsn, 0));

            let elsewhere = Position { timeline: 3, ..fork };
            let why = b.postgres.measure_loss(elsewhere, end, soon()).await.unwrap_err().to_string();
            assert!(why.contains("is not in the history of the data directory, which ends at "), "{why}");
            assert!(why.contains(&end.to_string()), "{why}");
        });
    }
}

#[test]
fn reports_missing_wal_and_ignores_an_incomplete_record() {
    if as_postgres("loss::reports_missing_wal_and_ignores_an_incomplete_record") {
        runtime().block_on(async {
            let a = with_table(Node::with("ld", &["--wal-segsize=1"], &[])).await;
            let fork = a.position().await;
            let first = commits(&a, 1).await;
            a.run_sql("SELECT pg_switch_wal()").await;
            let gone = a.position().await;
            commits(&a, 2).await;
            a.run_sql("SELECT pg_switch_wal()").await;
            let last = commits(&a, 2).await;
            a.runner.kill_all().await.unwrap();
            let end = a.inspected().await.position;
            fs::remove_file(a.segment(gone.lsn)).unwrap();

            let loss = a.postgres.measure_loss(fork, end, soon()).await.unwrap();
            let xids: Vec<u32> = loss.listed.iter().map(|commit| commit.xid).collect();
            assert_eq!(xids, [first, last.clone()].concat(), "{loss:?}");
            assert_eq!(loss.missing.len(), 1);
            assert_eq!((loss.missing[0].from.lsn, loss.missing[0].to), (gone.lsn, gone.lsn + (1 << 20)));
            assert!(loss.to_string().contains("is missing and may contain more"), "{loss}");

            // Cut the range in the middle of the last commit record.
            let cut = Position { lsn: loss.listed.last().unwrap().lsn + 16, ..end };
            let loss = a.postgres.measure_loss(fork, cut, soon()).await.unwrap();
            assert_eq!(loss.transactions, 2, "{loss:?}");
            assert!(loss.listed.iter().all(|commit| commit.xid != last[1]));
        });
    }
}

#[test]
fn saved_wal_spans_segments_and_expires() {
    if as_postgres("loss::saved_wal_spans_segments_and_expires") {
        runtime().block_on(async {
            let a = with_table(Node::with("ls", &["--wal-segsize=1"], &[])).await;
            let fork = a.position().await;
            commits(&a, 2).await;
            a.run_sql("SELECT pg_switch_wal()").await;
            commits(&a, 1).await;
            a.runner.kill_all().await.unwrap();
            let end = a.inspected().await.position;
            let saved = a.postgres.save_diverged_wal(fork, end, soon()).await.unwrap();
            assert_eq!(saved.omitted_segments, 0);
            for lsn in [fork.lsn, end.lsn] {
                let copy = saved.path.join(a.segment(lsn).file_name().unwrap());
                assert!(fs::read(copy).unwrap() == fs::read(a.segment(lsn)).unwrap());
            }

            let earlier = |name: &str, days: u64| {
                let path = saved.path.with_file_name(name);
                fs::create_dir(&path).unwrap();
                let time = std::time::SystemTime::now() - std::time::Duration::from_secs(days * 86_400);
                fs::File::open(&path).unwrap().set_modified(time).unwrap();
                path
            };
            let expired = earlier("1-A.wal", 30);
            earlier("1-B.wal", 20);
            earlier("1-C.wal", 10);
            earlier("partial", 0);
            let pruned = a.postgres.prune_quarantine(Default::default(), |_| true, soon()).await.unwrap();
            assert_eq!(pruned.removed, [expired]);
            assert_eq!(fs::read_dir(saved.path.parent().unwrap()).unwrap().count(), 3);
        });
    }
}
