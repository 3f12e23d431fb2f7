//! Long operations report their progress, and fail when they stall.

use crate::common::{
    Node, as_postgres, join_as_standby, primary, runtime, soon, stalling_proxy, standby, start_new_primary,
};
use primacy_postgres::{DataDirState, Error, Postgres, Progress, Runner, TimelineHistory};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// Runs an operation, and returns its result with the progress samples taken meanwhile.
async fn watched<T>(postgres: &Postgres, work: impl Future<Output = T>) -> (T, Vec<Progress>) {
    let mut work = Box::pin(work);
    let mut samples = Vec::new();
    loop {
        tokio::select! {
            biased;
            ended = &mut work => return (ended, samples),
            () = tokio::time::sleep(Duration::from_millis(2)) => samples.extend(postgres.progress()),
        }
    }
}

#[test]
fn clone_stalls_when_the_source_stops_sending() {
    if as_postgres("progress::clone_stalls_when_the_source_stops_sending") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = Node::new("b");
            let short_stall = b.with_settings(|settings| settings.stall = Duration::from_secs(3));
            let way = stalling_proxy(&a, 4 << 20);
            let identity = json!({"copy": 2});
            let (copied, samples) =
                watched(&short_stall, short_stall.clone_from(&way, &identity, soon())).await;
            assert!(matches!(copied, Err(Error::Stalled("copy from another member"))), "{copied:?}");
            assert!(samples.iter().any(|at| at.what == "copy from another member"));
            assert_eq!(short_stall.progress(), None);
            assert_eq!(b.postgres.inspect(soon()).await.unwrap(), DataDirState::Absent);
            let source = a.upstream();
            let whole = b.postgres.clone_from(&source, &identity, soon());
            let (copied, samples) = watched(&b.postgres, whole).await;
            copied.unwrap();
            // `pg_basebackup` reports progress once a second, and once more before its final sync.
            assert!(
                samples.iter().any(|at| at.total_bytes == Some(at.done_bytes) && at.done_bytes > 1 << 20)
            );
        });
    }
}

#[test]
fn recovery_reports_progress() {
    if as_postgres("progress::recovery_reports_progress") {
        runtime().block_on(async {
            let a =
                start_new_primary(Node::with("c", &["--wal-segsize=1"], &[("max_wal_size", "1GB")])).await;
            a.query("CHECKPOINT");
            let before = a.position().await.lsn;
            a.query("CREATE TABLE t AS SELECT generate_series(1, 1000000) AS n");
            let after = a.position().await.lsn;
            a.runner.kill_all().await.unwrap();
            let (started, samples) = watched(&a.postgres, a.postgres.start_primary(&a.runner, soon())).await;
            started.unwrap();
            let positions: BTreeSet<u64> = samples.iter().filter_map(|at| at.position).collect();
            assert!(positions.len() > 1, "{samples:?}");
            let segment = 1 << 20;
            assert!(positions.iter().all(|at| (before - segment..=after).contains(at)), "{positions:?}");
            assert!(samples.iter().all(|at| at.done_bytes <= after - before + segment));
        });
    }
}

/// A stopped standby of `a`, with `damage` applied to each segment from `back` bytes before the end of its WAL.
async fn damaged_standby(name: &str, a: &Node, back: u64, damage: impl Fn(&Path)) -> Node {
    let b = standby(name, a).await;
    a.query("CREATE TABLE t AS SELECT generate_series(1, 100000) AS n");
    let end = a.position().await;
    b.wait_for_wal(end).await;
    // Wait for replay, because a restart would not need WAL that was only received.
    while b.postgres.probe(soon()).await.unwrap().replayed < end.lsn {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    b.postgres.stop(&b.runner, soon()).await.unwrap();
    let first = b.segment(b.inspected().await.position.lsn - back);
    b.segments().iter().filter(|path| **path >= first).for_each(|path| damage(path));
    b
}

#[test]
fn start_stalls_when_required_wal_is_missing() {
    if as_postgres("progress::start_stalls_when_required_wal_is_missing") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("d", &["--wal-segsize=1"], &[])).await;
            // The minimum recovery point lies in the removed segments.
            let b = damaged_standby("e", &a, 2 << 20, |segment| fs::remove_file(segment).unwrap()).await;
            let short_stall = b.with_settings(|settings| settings.stall = Duration::from_secs(3));
            let started = short_stall.start_standby(&b.runner, soon()).await;
            assert!(matches!(started, Err(Error::Stalled("start PostgreSQL"))), "{started:?}");
            assert!(b.runner.any_left().await.unwrap(), "a stalled start leaves the server running");
        });
    }
}

/// Simulates a standby that was killed while it received a segment for the second time.
#[test]
fn a_standby_with_half_a_segment_is_given_a_source() {
    if as_postgres("progress::a_standby_with_half_a_segment_is_given_a_source") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("f", &["--wal-segsize=1"], &[])).await;
            let halve = |segment: &Path| {
                let mut bytes = fs::read(segment).unwrap();
                bytes[1 << 19..].fill(0);
                fs::write(segment, bytes).unwrap();
            };
            let b = damaged_standby("g", &a, 1 << 20, halve).await;
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert!(b.postgres.probe(soon()).await.unwrap_err().is_starting());
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            let end = a.position().await;
            while b.postgres.probe(soon()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            b.wait_for_wal(end).await;
        });
    }
}

/// Simulates a standby that was killed while it received the first segment of a new timeline, which also
/// holds the end of the old one.
#[test]
fn partial_segment_of_a_new_timeline_hides_no_wal() {
    if as_postgres("progress::partial_segment_of_a_new_timeline_hides_no_wal") {
        assert_no_rows_lost(["h", "i"], 2);
    }
}

/// Simulates a host crash just after the first segment of a new timeline was created.
#[test]
fn empty_segment_of_a_new_timeline_hides_no_wal() {
    if as_postgres("progress::empty_segment_of_a_new_timeline_hides_no_wal") {
        assert_no_rows_lost(["j", "k"], usize::MAX);
    }
}

/// Checks that a standby loses no rows if it has `1/part` of a segment on the new timeline and all of it on
/// the old one.
fn assert_no_rows_lost([primary, standby]: [&str; 2], part: usize) {
    runtime().block_on(async {
        // No pages are flushed, so the minimum recovery point does not show how far recovery must go.
        let idle = [("bgwriter_lru_maxpages", "0"), ("checkpoint_timeout", "1h"), ("shared_buffers", "64MB")];
        let a = start_new_primary(Node::with(primary, &[], &idle)).await;
        a.query("CREATE TABLE t (n int, x text)");
        a.query("SELECT pg_switch_wal()");
        let b = join_as_standby(Node::with(standby, &[], &idle), &a, &TimelineHistory::new()).await;
        a.query("INSERT INTO t SELECT n, repeat(md5(n::text), 20) FROM generate_series(1, 8000) AS n");
        let end = a.position().await;
        b.wait_for_wal(end).await;
        b.runner.kill_all().await.unwrap();

        let wal = b.root.join("data/pg_wal");
        let old = a.query("SELECT pg_walfile_name(pg_current_wal_flush_lsn())");
        let place = format!("{:X}/{:X}", end.lsn >> 32, end.lsn & 0xffff_ffff);
        fs::write(wal.join("00000002.history"), format!("1\t{place}\telected\n")).unwrap();
        let mut bytes = fs::read(wal.join(&old)).unwrap();
        let used = usize::try_from(end.lsn % (1 << 24)).unwrap();
        bytes[used / part..].fill(0);
        fs::write(wal.join(format!("00000002{}", &old[8..])), bytes).unwrap();

        b.postgres.start_standby(&b.runner, soon()).await.unwrap();
        // The standby accepts queries before it has replayed all of its WAL.
        let until = soon();
        while b.query("SELECT count(*) FROM t") != "8000" {
            assert!(Instant::now() < until, "the standby has lost rows");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}
