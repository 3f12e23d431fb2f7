//! What takes long says how far it is, and ends when nothing moves any more.

use crate::common::{Node, as_postgres, begun, ends_after, joined, primary, runtime, soon, standby};
use primacy_postgres::{DataDirState, Error, Postgres, Progress, Runner, TimelineHistory};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// What it ends with, and what was to be read meanwhile.
async fn watched<T>(postgres: &Postgres, work: impl Future<Output = T>) -> (T, Vec<Progress>) {
    let (mut work, mut seen) = (Box::pin(work), Vec::new());
    loop {
        tokio::select! {
            biased;
            ended = &mut work => return (ended, seen),
            () = tokio::time::sleep(Duration::from_millis(2)) => seen.extend(postgres.progress()),
        }
    }
}

#[test]
fn a_copy_from_a_source_that_stops_sending_ends() {
    if as_postgres("progress::a_copy_from_a_source_that_stops_sending_ends") {
        runtime().block_on(async {
            let (a, b) = (primary("a").await, Node::new("b"));
            let hasty = b.with_settings(|settings| settings.stall = Duration::from_secs(3));
            let (way, identity) = (ends_after(&a, 4 << 20), json!({"copy": 2}));
            let (copied, seen) = watched(&hasty, hasty.clone_from(&way, &identity, soon())).await;
            assert!(matches!(copied, Err(Error::Stalled("copy from another member"))), "{copied:?}");
            assert!(seen.iter().any(|at| at.what == "copy from another member"));
            assert_eq!(hasty.progress(), None);
            assert_eq!(b.postgres.inspect(soon()).await.unwrap(), DataDirState::Absent);
            let source = a.upstream();
            let whole = b.postgres.clone_from(&source, &identity, soon());
            let (copied, seen) = watched(&b.postgres, whole).await;
            copied.unwrap();
            // It says so once a second, and at the end, before it syncs what it has.
            assert!(seen.iter().any(|at| at.total_bytes == Some(at.done_bytes) && at.done_bytes > 1 << 20));
        });
    }
}

#[test]
fn recovery_says_how_far_it_is() {
    if as_postgres("progress::recovery_says_how_far_it_is") {
        runtime().block_on(async {
            let a = begun(Node::with("c", &["--wal-segsize=1"], &[("max_wal_size", "1GB")])).await;
            a.ask("CHECKPOINT");
            let before = a.position().await.lsn;
            a.ask("CREATE TABLE t AS SELECT generate_series(1, 1000000) AS n");
            let after = a.position().await.lsn;
            a.runner.kill_all().await.unwrap();
            let (started, seen) = watched(&a.postgres, a.postgres.start_primary(&a.runner, soon())).await;
            started.unwrap();
            let positions: BTreeSet<u64> = seen.iter().filter_map(|at| at.position).collect();
            assert!(positions.len() > 1, "{seen:?}");
            let segment = 1 << 20;
            assert!(positions.iter().all(|at| (before - segment..=after).contains(at)), "{positions:?}");
            assert!(seen.iter().all(|at| at.done_bytes <= after - before + segment));
        });
    }
}

/// A standby of that primary that has ended, and what is done to each of its segments from `back` bytes before its end on.
async fn harmed(name: &str, a: &Node, back: u64, harm: impl Fn(&Path)) -> Node {
    let b = standby(name, a).await;
    a.ask("CREATE TABLE t AS SELECT generate_series(1, 100000) AS n");
    let end = a.position().await;
    b.reaches(end).await;
    // What it has received and not replayed it wouldn't miss.
    while b.postgres.probe(soon()).await.unwrap().replayed < end.lsn {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    b.postgres.stop(&b.runner, soon()).await.unwrap();
    let first = b.segment(b.found().await.position.lsn - back);
    b.segments().iter().filter(|path| **path >= first).for_each(|path| harm(path));
    b
}

#[test]
fn a_start_that_waits_for_wal_that_nobody_has_ends() {
    if as_postgres("progress::a_start_that_waits_for_wal_that_nobody_has_ends") {
        runtime().block_on(async {
            let a = begun(Node::with("d", &["--wal-segsize=1"], &[])).await;
            // The end of what it has replayed lies behind this.
            let b = harmed("e", &a, 2 << 20, |segment| fs::remove_file(segment).unwrap()).await;
            let hasty = b.with_settings(|settings| settings.stall = Duration::from_secs(3));
            let started = hasty.start_standby(&b.runner, soon()).await;
            assert!(matches!(started, Err(Error::Stalled("start PostgreSQL"))), "{started:?}");
            assert!(b.runner.any_left().await.unwrap(), "it is not for this to end it");
        });
    }
}

/// It was killed while it received a segment once more.
#[test]
fn a_standby_with_half_a_segment_is_given_a_source() {
    if as_postgres("progress::a_standby_with_half_a_segment_is_given_a_source") {
        runtime().block_on(async {
            let a = begun(Node::with("f", &["--wal-segsize=1"], &[])).await;
            let halve = |segment: &Path| {
                let mut bytes = fs::read(segment).unwrap();
                bytes[1 << 19..].fill(0);
                fs::write(segment, bytes).unwrap();
            };
            let b = harmed("g", &a, 1 << 20, halve).await;
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert!(b.postgres.probe(soon()).await.unwrap_err().is_starting());
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            let end = a.position().await;
            while b.postgres.probe(soon()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            b.reaches(end).await;
        });
    }
}

/// It was killed while the segment in which a new timeline begins arrived, which has the end of the old one, too.
#[test]
fn half_a_segment_of_a_new_timeline_hides_nothing_of_the_old_one() {
    if as_postgres("progress::half_a_segment_of_a_new_timeline_hides_nothing_of_the_old_one") {
        keeps_what_it_has(["h", "i"], 2);
    }
}

/// Its host died just after that segment was made.
#[test]
fn nor_does_one_that_has_nothing_yet() {
    if as_postgres("progress::nor_does_one_that_has_nothing_yet") {
        keeps_what_it_has(["j", "k"], usize::MAX);
    }
}

/// A standby has this part of the segment on the new timeline, and all of it on the old one.
fn keeps_what_it_has([primary, standby]: [&str; 2], part: usize) {
    runtime().block_on(async {
        // Nothing tells recovery how far it has to go.
        let idle = [("bgwriter_lru_maxpages", "0"), ("checkpoint_timeout", "1h"), ("shared_buffers", "64MB")];
        let a = begun(Node::with(primary, &[], &idle)).await;
        a.ask("CREATE TABLE t (n int, x text)");
        a.ask("SELECT pg_switch_wal()");
        let b = joined(Node::with(standby, &[], &idle), &a, &TimelineHistory::new()).await;
        a.ask("INSERT INTO t SELECT n, repeat(md5(n::text), 20) FROM generate_series(1, 8000) AS n");
        let end = a.position().await;
        b.reaches(end).await;
        b.runner.kill_all().await.unwrap();

        let wal = b.root.join("data/pg_wal");
        let old = a.ask("SELECT pg_walfile_name(pg_current_wal_flush_lsn())");
        let place = format!("{:X}/{:X}", end.lsn >> 32, end.lsn & 0xffff_ffff);
        fs::write(wal.join("00000002.history"), format!("1\t{place}\telected\n")).unwrap();
        let mut bytes = fs::read(wal.join(&old)).unwrap();
        let used = usize::try_from(end.lsn % (1 << 24)).unwrap();
        bytes[used / part..].fill(0);
        fs::write(wal.join(format!("00000002{}", &old[8..])), bytes).unwrap();

        b.postgres.start_standby(&b.runner, soon()).await.unwrap();
        // It answers before it has replayed all it has.
        let until = soon();
        while b.ask("SELECT count(*) FROM t") != "8000" {
            assert!(Instant::now() < until, "some of its rows are gone");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
}
