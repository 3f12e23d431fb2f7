//! Detecting that the WAL which a standby needs is no longer available.

use crate::common::{Node, as_postgres, join_as_standby, primary, runtime, soon, start_new_primary};
use primacy_postgres::{Error, Instant, Position, Postgres, TimelineHistory, Upstream};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn first_timeline() -> TimelineHistory {
    TimelineHistory::from([(1, Position::default())])
}

fn unreachable_source() -> Upstream {
    Upstream { host: "127.0.0.1".into(), port: 9 }
}

/// A primary that retains no WAL for disconnected standbys.
async fn primary_without_retention(name: &str) -> Node {
    let parameters = [("max_slot_wal_keep_size", "0"), ("wal_keep_size", "0")];
    start_new_primary(Node::with(name, &["--wal-segsize=1"], &parameters)).await
}

/// A standby that no longer streams, at the end of a segment of its source.
async fn disconnected_standby(name: &str, source: &Node) -> Node {
    let node = join_as_standby(Node::new(name), source, &first_timeline()).await;
    source.run_sql("SELECT pg_switch_wal()").await;
    node.wait_for_wal(source.position().await).await;
    node.postgres.follow(&unreachable_source(), &first_timeline(), soon()).await.unwrap();
    source.wait_for_standbys(&[]).await;
    node
}

/// Writes WAL until the segment with this LSN has been removed. Returns the path of a copy of that segment.
async fn recycle_segment(node: &Node, lsn: u64) -> PathBuf {
    let segment = node.segment(lsn);
    let end = soon();
    node.run_sql("SELECT pg_logical_emit_message(false, 'x', 'x')").await;
    node.run_sql("SELECT pg_switch_wal()").await;
    let copy = node.root.join(segment.file_name().unwrap());
    fs::copy(&segment, &copy).unwrap();
    while segment.exists() {
        assert!(Instant::now() < end, "the server has not removed {}", segment.display());
        node.run_sql("SELECT pg_logical_emit_message(false, 'x', 'x')").await;
        node.run_sql("SELECT pg_switch_wal()").await;
        node.run_sql("CHECKPOINT").await;
    }
    copy
}

async fn lacks(postgres: &Postgres, source: &Upstream) -> Result<bool, Error> {
    postgres.source_lacks_wal(source, &first_timeline(), soon()).await
}

#[test]
fn concurrent_requests_for_a_segment_both_succeed() {
    if as_postgres("missing_wal::concurrent_requests_for_a_segment_both_succeed") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = join_as_standby(Node::new("b"), &a, &first_timeline()).await;
            let source = a.upstream();
            let end = a.position().await;
            a.run_sql("CREATE TABLE t ()").await;
            let fetch = || b.postgres.source_segment(&source, end, soon());
            let (first, second) = tokio::try_join!(fetch(), fetch()).unwrap();
            assert!(first.is_some() && second.is_some());
        });
    }
}

#[test]
fn wal_is_missing_once_the_source_has_removed_it() {
    if as_postgres("missing_wal::wal_is_missing_once_the_source_has_removed_it") {
        runtime().block_on(async {
            let a = primary_without_retention("a").await;
            let b = disconnected_standby("b", &a).await;
            let next = b.position().await.lsn;
            assert_eq!(next % (1 << 20), 0);
            // The segment may be preallocated. WAL that has not been written yet does not count as missing.
            fs::remove_file(a.segment(next)).unwrap_or_default();
            assert!(!lacks(&b.postgres, &a.upstream()).await.unwrap());
            a.run_sql("SELECT pg_logical_emit_message(true, 'x', 'x')").await;
            assert!(a.position().await.lsn > next);
            assert!(!lacks(&b.postgres, &a.upstream()).await.unwrap());
            recycle_segment(&a, next).await;
            assert!(lacks(&b.postgres, &a.upstream()).await.unwrap());

            // An unreachable source is an error, not an answer.
            let refused = lacks(&b.postgres, &unreachable_source()).await.unwrap_err();
            assert!(matches!(refused, Error::Program { .. }), "{refused}");
            let unrelated = primary("c").await;
            let refused = lacks(&b.postgres, &unrelated.upstream()).await.unwrap_err().to_string();
            assert!(refused.contains("belongs to another cluster"), "{refused}");
        });
    }
}

#[test]
fn wal_is_not_missing_while_the_archive_has_it() {
    if as_postgres("missing_wal::wal_is_not_missing_while_the_archive_has_it") {
        runtime().block_on(async {
            let a = primary_without_retention("d").await;
            let b = disconnected_standby("e", &a).await;
            let copy = recycle_segment(&a, b.position().await.lsn).await;
            let with = |command: &str| {
                let mut settings = b.postgres.current_settings().as_ref().clone();
                settings.restore_command = Some(command.to_owned());
                Postgres::new(settings)
            };
            let fetch = format!("cp {}/%f \"%p\"", a.root.display());
            assert!(!lacks(&with(&fetch), &a.upstream()).await.unwrap());
            let left: Vec<_> = fs::read_dir(b.root.join("run")).unwrap().flatten().collect();
            assert!(!left.iter().any(|entry| Path::new(&entry.file_name()).ends_with("restored.wal")));
            // An archived segment counts only if its timeline is in the history.
            let elsewhere = TimelineHistory::from([(2, Position::default())]);
            assert!(with(&fetch).source_lacks_wal(&a.upstream(), &elsewhere, soon()).await.unwrap());

            for (command, words) in [
                ("kill -9 $$", "restore_command failed: terminated by a signal"),
                ("exit 126", "restore_command failed: exit code 126"),
                ("echo x > %p", "restore_command fetched 2 bytes of 000000010000000"),
            ] {
                let refused = lacks(&with(command), &a.upstream()).await.unwrap_err().to_string();
                assert!(refused.starts_with(words), "{refused}");
            }
            let hangs = with("sleep 600");
            let shortly = Instant::now() + Duration::from_secs(10);
            let refused =
                hangs.source_lacks_wal(&a.upstream(), &first_timeline(), shortly).await.unwrap_err();
            assert!(matches!(refused, Error::TimedOut("restore_command")), "{refused}");

            fs::remove_file(copy).unwrap();
            assert!(lacks(&with(&fetch), &a.upstream()).await.unwrap());
        });
    }
}

#[test]
fn missing_wal_is_detected_on_a_standby_that_cannot_start() {
    if as_postgres("missing_wal::missing_wal_is_detected_on_a_standby_that_cannot_start") {
        runtime().block_on(async {
            let a = primary_without_retention("d").await;
            let b = disconnected_standby("e", &a).await;
            b.postgres.stop(&b.runner, soon()).await.unwrap();
            recycle_segment(&a, a.position().await.lsn).await;
            // Remove the standby's WAL, to simulate a rewind to a source that no longer has the WAL since the
            // last common checkpoint.
            b.segments().iter().for_each(|segment| fs::remove_file(segment).unwrap());
            let begun = b.postgres.start_standby(&b.runner, Instant::now() + Duration::from_secs(2)).await;
            assert!(begun.is_err() && b.runner.is_running());
            let end = soon();
            let lacks = loop {
                match lacks(&b.postgres, &a.upstream()).await {
                    Ok(lacks) => break lacks,
                    Err(error) => assert!(Instant::now() < end, "{error}"),
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            };
            assert!(lacks);
        });
    }
}

/// A standby that has a timeline's history file but none of its WAL still names it as the parent timeline
/// when promoted.
#[test]
fn segment_that_the_source_never_had_is_missing() {
    if as_postgres("missing_wal::segment_that_the_source_never_had_is_missing") {
        runtime().block_on(async {
            let a = primary("f").await;
            let b = join_as_standby(Node::new("g"), &a, &first_timeline()).await;
            let c = join_as_standby(Node::new("h"), &a, &first_timeline()).await;
            for node in [&c, &b] {
                a.run_sql("SELECT pg_logical_emit_message(true, 'x', 'x')").await;
                node.wait_for_wal(a.position().await).await;
                node.postgres.stop(&node.runner, soon()).await.unwrap();
            }
            a.run_sql("SELECT pg_logical_emit_message(true, 'x', 'x')").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            a.postgres.promote(2, soon()).await.unwrap();
            let heard = "data/pg_wal/00000002.history";
            fs::copy(a.root.join(heard), b.root.join(heard)).unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.promote(3, soon()).await.unwrap();
            let history = b.postgres.probe(soon()).await.unwrap().forks;
            assert_eq!(history.get(&3).map(|fork| fork.timeline), Some(2), "{history:?}");
            assert!(history[&3].lsn < history[&2].lsn, "{history:?}");

            c.postgres.start_standby(&c.runner, soon()).await.unwrap();
            c.postgres.follow(&b.upstream(), &history, soon()).await.unwrap();
            let log = || fs::read_to_string(c.root.join("run/postgres.log")).unwrap();
            let end = soon();
            while !log().contains("has already been removed") {
                assert!(Instant::now() < end, "{}", log());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert!(c.postgres.source_lacks_wal(&b.upstream(), &history, soon()).await.unwrap());
        });
    }
}
