//! The lifecycle of an instance: creation, start, promotion, following and shutdown.

use crate::common::{Node, SECRET, as_postgres, primary, runtime, soon, standby, start_new_primary};
use primacy_postgres::{
    DataDirState, Postgres, QuarantineInfo, Runner, Settings, TimelineHistory, Upstream, User,
};
use serde_json::json;
use std::ffi::OsString;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

#[test]
fn start_error_names_a_port_in_use() {
    if as_postgres("lifecycle::start_error_names_a_port_in_use") {
        runtime().block_on(async {
            let a = Node::new("port");
            let _taken = TcpListener::bind(("127.0.0.1", a.port)).unwrap();
            a.postgres.initdb(&json!({}), soon()).await.unwrap();
            let why = a.postgres.start_primary(&a.runner, soon()).await.unwrap_err().to_string();
            assert!(why.contains(&format!("already running on port {}?", a.port)), "{why}");
        });
    }
}

#[test]
fn reused_process_id_in_lock_files_does_not_prevent_a_start() {
    if as_postgres("lifecycle::reused_process_id_in_lock_files_does_not_prevent_a_start") {
        runtime().block_on(async {
            let a = primary("cut").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let mut unrelated = Command::new("sleep").arg("60").spawn().unwrap();
            let socket = a.root.join(format!("run/.s.PGSQL.{}.lock", a.port));
            for left in [a.root.join("data/postmaster.pid"), socket] {
                fs::write(left, format!("{}\n", unrelated.id())).unwrap();
            }
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            unrelated.kill().unwrap();
            unrelated.wait().unwrap();
        });
    }
}

#[test]
fn promotion_uses_the_requested_timeline_and_clones_follow_it() {
    if as_postgres("lifecycle::promotion_uses_the_requested_timeline_and_clones_follow_it") {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = standby("b", &a).await;
            let c = standby("c", &a).await;
            a.wait_for_standbys(&["b", "c"]).await;
            b.postgres
                .follow(&Upstream { host: "127.0.0.1".into(), port: 9 }, &TimelineHistory::new(), soon())
                .await
                .unwrap();
            a.wait_for_standbys(&["c"]).await;
            let output = async {
                while b.postgres.last_failure().is_none_or(|output| !output.contains("could not connect")) {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout_at(soon(), output).await.unwrap();
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            a.wait_for_standbys(&["b", "c"]).await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            b.wait_for_wal(a.position().await).await;

            let closed = b.sealed_position(soon()).await;
            a.run_sql("INSERT INTO t VALUES (0)").await;
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert_eq!(b.position().await, closed, "no more WAL arrives");

            let refused = b.postgres.promote(4_000_000_000, soon()).await.unwrap_err();
            assert_eq!(
                refused.to_string(),
                "cannot promote: timeline 4000000000 is more than 10000 above the current timeline 1"
            );
            b.postgres.promote(5, soon()).await.unwrap();
            b.postgres.write_epoch_marker(5, 77, soon()).await.unwrap();
            let leads = b.postgres.probe(soon()).await.unwrap();
            assert!(!leads.in_recovery);
            assert_eq!(leads.position.timeline, 5);
            assert_eq!(leads.forks.get(&5), Some(&closed), "it left timeline 1 where its WAL ended");
            b.postgres.checkpoint(soon()).await.unwrap();
            assert_eq!(b.postgres.probe(soon()).await.unwrap().checkpoint, 5);

            // c has a row that b lacks, so c must not follow b. A new clone can.
            let d = standby("d", &b).await;
            assert_eq!(d.position().await.timeline, 5);
            assert_eq!(d.postgres.probe(soon()).await.unwrap().forks, leads.forks);
            assert_eq!(c.position().await.timeline, 1);
        });
    }
}

#[test]
fn standby_streams_again_after_an_interrupted_promotion() {
    if as_postgres("lifecycle::standby_streams_again_after_an_interrupted_promotion") {
        runtime().block_on(async {
            let a = primary("k").await;
            let b = standby("l", &a).await;
            let history = |timeline| b.root.join(format!("data/pg_wal/{timeline:08X}.history"));
            [2, 3].iter().for_each(|between| fs::write(history(*between), "").unwrap());
            b.runner.kill_all().await.unwrap();
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            b.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            b.wait_for_wal(a.position().await).await;

            // The empty history files of a completed promotion must stay, because other standbys request
            // them.
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            b.postgres.promote(4, soon()).await.unwrap();
            b.runner.kill_all().await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            assert!((2..=4).all(|timeline| history(timeline).exists()));
        });
    }
}

#[test]
fn a_clean_shutdown_ends_where_its_standby_ends() {
    if as_postgres("lifecycle::a_clean_shutdown_ends_where_its_standby_ends") {
        runtime().block_on(async {
            let a = primary("e").await;
            let b = standby("f", &a).await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let stopped = a.inspected().await;
            assert!(stopped.clean && !stopped.signal);
            assert_eq!(b.position().await, stopped.position);

            // Switch over: the old primary follows the new one without a re-clone.
            b.postgres.promote(2, soon()).await.unwrap();
            a.postgres.start_standby(&a.runner, soon()).await.unwrap();
            a.postgres.follow(&b.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            b.run_sql("INSERT INTO t VALUES (0)").await;
            a.wait_for_wal(b.position().await).await;

            // With PostgreSQL down, the files yield the same position, except for a partly received record.
            let replayed = a.postgres.probe(soon()).await.unwrap().replayed;
            a.runner.kill_all().await.unwrap();
            let found = a.inspected().await;
            assert_eq!(found.position.timeline, 2);
            let all = found.position.lsn >= replayed && !found.clean && found.signal;
            assert!(all, "{found:?} after {replayed}");
        });
    }
}

#[test]
fn position_of_a_crashed_primary_includes_its_last_flushed_record() {
    if as_postgres("lifecycle::position_of_a_crashed_primary_includes_its_last_flushed_record") {
        runtime().block_on(async {
            let a = primary("g").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 200000) AS n").await;
            a.run_sql("INSERT INTO t VALUES (0)").await;
            let flushed = a.position().await;
            a.runner.kill_all().await.unwrap();
            let found = a.inspected().await;
            assert!(found.position >= flushed && !found.clean, "{found:?} below {flushed:?}");
            // Preallocated segments must not affect the result, in whatever order the file system lists them.
            let last = a.segments().into_iter().max().unwrap();
            let number =
                u64::from_str_radix(&last.to_str().unwrap()[last.to_str().unwrap().len() - 8..], 16).unwrap();
            for next in number + 1..number + 60 {
                let made =
                    fs::File::create(last.with_file_name(format!("0000000100000000{next:08X}"))).unwrap();
                made.set_len(1 << 24).unwrap();
            }
            assert_eq!(a.inspected().await.position, found.position);
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert!(a.position().await >= found.position);

            a.runner.kill_all().await.unwrap();
            let unheard =
                a.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap_err();
            assert_eq!(unheard.to_string(), "PostgreSQL is not running");
            a.postgres.set_identity(&json!({"copy": 9})).await.unwrap();
            assert_eq!(a.postgres.identity(), Some(json!({"copy": 9})));
            let aside = a.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
            assert!(aside.join("PG_VERSION").exists());
            assert_eq!(a.postgres.inspect(soon()).await.unwrap(), DataDirState::Absent);
        });
    }
}

#[test]
fn the_end_of_the_wal_is_found_without_reading_all_of_it() {
    if as_postgres("lifecycle::the_end_of_the_wal_is_found_without_reading_all_of_it") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("i", &["--wal-segsize=1"], &[])).await;
            // With these settings, some old segments are recycled for future use.
            a.run_sql("ALTER SYSTEM SET wal_keep_size = 0").await;
            a.run_sql("SELECT pg_reload_conf()").await;
            for table in ["t", "u", "v"] {
                a.run_sql(&format!("CREATE TABLE {table} AS SELECT generate_series(1, 50000) AS n")).await;
                a.run_sql("CHECKPOINT").await;
            }
            let redo = a.position().await;
            a.run_sql("INSERT INTO t SELECT generate_series(1, 50000)").await;
            let flushed = a.position().await;
            assert!(a.segments().last() > Some(&a.segment(flushed.lsn)), "a future segment exists");
            a.runner.kill_all().await.unwrap();
            let unreadable = a.segment(redo.lsn);
            fs::set_permissions(&unreadable, fs::Permissions::from_mode(0o000)).unwrap();
            let found = a.inspected().await.position;
            fs::set_permissions(&unreadable, fs::Permissions::from_mode(0o600)).unwrap();
            assert!(found >= flushed, "{found:?} below {flushed:?}");
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
            assert!(a.position().await >= found);

            a.run_sql("SELECT pg_switch_wal()").await;
            let switched = a.position().await;
            a.runner.kill_all().await.unwrap();
            assert_eq!(a.inspected().await.position, switched, "a switched segment counts as full");
        });
    }
}

#[test]
fn a_record_over_many_segments_counts_once_it_is_complete() {
    if as_postgres("lifecycle::a_record_over_many_segments_counts_once_it_is_complete") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("j", &["--wal-segsize=1"], &[])).await;
            let before = a.position().await;
            a.run_sql("SELECT pg_logical_emit_message(false, 'x', repeat('x', 5000000))").await;
            a.run_sql(
                "DO $$ BEGIN WHILE pg_current_wal_flush_lsn() < pg_current_wal_insert_lsn() \
                 LOOP PERFORM pg_sleep(0.05); END LOOP; END $$",
            )
            .await;
            let flushed = a.position().await;
            a.runner.kill_all().await.unwrap();
            let found = a.inspected().await.position;
            assert!(found >= flushed, "{found:?} below {flushed:?}");

            // Zero the last page of the record.
            let file = fs::File::options().write(true).open(a.segment(flushed.lsn)).unwrap();
            let page = (flushed.lsn - 1) % (1 << 20) / 8_192 * 8_192;
            file.write_all_at(&[0; 8_192], page).unwrap();
            let found = a.inspected().await.position;
            assert!(found >= before && found < flushed, "{found:?} after {before:?}");
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();
        });
    }
}

#[test]
fn foreign_files_are_not_modified() {
    if as_postgres("lifecycle::foreign_files_are_not_modified") {
        runtime().block_on(async {
            let a = Node::new("h");
            let data = a.root.join("data");
            fs::create_dir(&data).unwrap();
            fs::write(data.join("precious"), "x").unwrap();
            let found = a.postgres.inspect(soon()).await.unwrap();
            assert_eq!(found, DataDirState::Foreign(primacy_postgres::ForeignData::NotPostgres));
            assert!(
                a.postgres.initdb(&json!({}), soon()).await.unwrap_err().to_string().contains("not empty")
            );
            fs::write(data.join("PG_VERSION"), "\n").unwrap();
            let found = a.postgres.inspect(soon()).await.unwrap();
            assert_eq!(
                found,
                DataDirState::Foreign(primacy_postgres::ForeignData::NotPostgres),
                "it names no version"
            );
            fs::write(data.join("PG_VERSION"), "9.6\n").unwrap();
            fs::create_dir(data.join("global")).unwrap();
            assert!(matches!(a.postgres.inspect(soon()).await.unwrap(), DataDirState::Incomplete(_)));
            fs::write(data.join("global/pg_control"), "x").unwrap();
            let found = a.postgres.inspect(soon()).await.unwrap();
            assert_eq!(found, DataDirState::Foreign(primacy_postgres::ForeignData::OtherVersion));
            assert_eq!(fs::read_to_string(data.join("precious")).unwrap(), "x");
        });
    }
}

#[test]
fn a_password_is_in_one_file_and_in_no_log() {
    if as_postgres("lifecycle::a_password_is_in_one_file_and_in_no_log") {
        runtime().block_on(async {
            let a = primary("i").await;
            let b = standby("j", &a).await;
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            for node in [&a, &b] {
                let files = ["data/primacy.source.conf", "data/postgresql.conf", "run/postgres.log"];
                for file in files.map(|file| node.root.join(file)) {
                    let text = fs::read_to_string(&file).unwrap();
                    assert!(!text.contains("secret"), "{}: {text}", file.display());
                }
            }
            let log = fs::read_to_string(b.root.join("run/postgres.log")).unwrap();
            assert!(log.contains("\"primary_conninfo\" changed to"), "PostgreSQL logs it: {log}");
        });
    }
}

#[test]
fn role_setup_bypasses_statement_logging_and_read_only_defaults() {
    if as_postgres("lifecycle::role_setup_bypasses_statement_logging_and_read_only_defaults") {
        runtime().block_on(async {
            let parameters = [
                ("log_statement", "all"),
                ("log_min_duration_statement", "0"),
                ("default_transaction_read_only", "on"),
            ];
            let a = start_new_primary(Node::with("k", &[], &parameters)).await;
            a.postgres.write_epoch_marker(1, 7, soon()).await.unwrap();
            // Role names with the prefix `pg_` are reserved.
            let replication =
                User { name: "pg_mine".into(), password: Some(SECRET.into()), ..User::default() };
            let settings = Settings { replication, ..a.postgres.current_settings().as_ref().clone() };
            let refused = Postgres::new(settings).prepare_roles(soon()).await.unwrap_err().to_string();
            assert!(refused.contains("reserved"), "{refused}");
            a.run_sql("SELECT 'from a client'").await;
            // The passwords were set, so a standby can connect.
            standby("l", &a).await;
            let log = fs::read_to_string(a.root.join("run/postgres.log")).unwrap();
            assert!(log.contains("SELECT 'from a client'") && log.contains("reserved"), "{log}");
            assert!(!log.contains("ALTER ROLE") && !log.contains("SCRAM"), "{log}");
        });
    }
}

/// Starts a shell that has `path` on its command line and waits for input.
fn spawn_shell(program: &Path, path: &Path) -> Child {
    let mut command = Command::new(program);
    command.args(["-c", "read line"]).arg(path).stdin(Stdio::piped()).spawn().unwrap()
}

#[test]
fn removes_only_the_staging_directories_of_a_crashed_agent() {
    if as_postgres("lifecycle::removes_only_the_staging_directories_of_a_crashed_agent") {
        runtime().block_on(async {
            let a = Node::new("m");
            let [dead, unmarked, named] =
                ["data.new-7", "data.new-8", "data.new-mine"].map(|name| a.root.join(name));
            for directory in [&dead, &unmarked, &named] {
                fs::create_dir(directory).unwrap();
                fs::write(directory.join("precious"), "x").unwrap();
            }
            for directory in [&dead, &named] {
                fs::write(directory.join("primacy-making"), "").unwrap();
            }
            // Run one shell under the name `pg_basebackup`, and another under its own name.
            let shell = a.root.join("pg_basebackup");
            fs::copy("/bin/sh", &shell).unwrap();
            let mut leftover = spawn_shell(&shell, &dead.join("data"));
            let mut elsewhere = spawn_shell(&shell, &unmarked.join("data"));
            let mut unrelated = spawn_shell(Path::new("/bin/sh"), &dead.join("data"));

            a.postgres.initdb(&json!({"copy": 2}), soon()).await.unwrap();
            assert!(leftover.try_wait().unwrap().is_some(), "the orphaned process was not killed");
            assert!(!dead.exists() && unmarked.join("precious").exists() && named.join("precious").exists());
            let left = fs::read_dir(&a.root).unwrap().flatten().map(|entry| entry.file_name());
            let mut left: Vec<OsString> = left.collect();
            left.sort();
            assert_eq!(left, ["data", "data.new-8", "data.new-mine", "pg_basebackup", "run"]);
            for other in [&mut elsewhere, &mut unrelated] {
                assert_eq!(other.try_wait().unwrap(), None, "unrelated processes are not killed");
                other.kill().unwrap();
                other.wait().unwrap();
            }
        });
    }
}

#[test]
fn position_of_a_restarted_standby_includes_unreplayed_wal() {
    if as_postgres("lifecycle::position_of_a_restarted_standby_includes_unreplayed_wal") {
        runtime().block_on(async {
            let a = primary("o").await;
            let b = standby("p", &a).await;
            b.run_sql("ALTER SYSTEM SET recovery_min_apply_delay = '1h'").await;
            b.run_sql("SELECT pg_reload_conf()").await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n").await;
            a.run_sql("INSERT INTO t VALUES (0)").await;
            let held = a.position().await;
            b.wait_for_wal(held).await;
            b.runner.kill_all().await.unwrap();
            b.postgres.start_standby(&b.runner, soon()).await.unwrap();
            let probe = b.postgres.probe(soon()).await.unwrap();
            assert!(probe.replayed < held.lsn && probe.position >= held, "{probe:?} below {held:?}");
            assert!(b.sealed_position(soon()).await >= held);
        });
    }
}

#[test]
fn unreadable_files_are_errors() {
    if as_postgres("lifecycle::unreadable_files_are_errors") {
        runtime().block_on(async {
            let a = primary("o").await;
            let b = standby("p", &a).await;
            b.postgres.stop_wal_sources(soon()).await.unwrap();
            b.postgres.promote(2, soon()).await.unwrap();
            let data = b.root.join("data");
            let hidden = |name: &str, mode| {
                fs::set_permissions(data.join(name), fs::Permissions::from_mode(mode)).unwrap();
            };
            hidden("pg_wal/00000002.history", 0o000);
            let why = b.postgres.probe(soon()).await.unwrap_err().to_string();
            assert!(why.contains("00000002.history"), "{why}");
            b.runner.kill_all().await.unwrap();
            let names = [("pg_wal/00000002.history", 0o600), ("PG_VERSION", 0o600), ("global", 0o700)];
            for (name, mode) in names {
                hidden(name, 0o000);
                let why = b.postgres.inspect(soon()).await.unwrap_err().to_string();
                assert!(why.contains(name), "{why}");
                hidden(name, mode);
            }
            assert_eq!(b.inspected().await.position.timeline, 2);
        });
    }
}

#[test]
fn stops_wal_sources_although_the_clock_goes_back() {
    if as_postgres("lifecycle::stops_wal_sources_although_the_clock_goes_back") {
        runtime().block_on(async {
            let a = primary("q").await;
            let b = standby("r", &a).await;
            a.run_sql(
                "CREATE SCHEMA back; CREATE FUNCTION back.pg_conf_load_time() RETURNS timestamptz LANGUAGE sql AS \
                 $$SELECT '2000-01-01'::timestamptz - (pg_catalog.pg_conf_load_time() - '2000-01-01')$$; \
                 ALTER ROLE postgres SET search_path = back, pg_catalog",
            )
            .await;
            b.wait_for_wal(a.position().await).await;
            let held = a.position().await;
            assert!(b.query("SELECT pg_conf_load_time()").starts_with("19"), "the clock runs backwards");
            assert!(b.sealed_position(soon()).await >= held);
        });
    }
}

#[test]
fn clone_connection_does_not_count_as_a_standby() {
    if as_postgres("lifecycle::clone_connection_does_not_count_as_a_standby") {
        runtime().block_on(async {
            let a = start_new_primary(Node::with("x", &[], &[("log_connections", "on")])).await;
            let b = Node::new("y");
            b.postgres.clone_from(&a.upstream(), &json!({"copy": 2}), soon()).await.unwrap();
            let log = fs::read_to_string(a.postgres.log_path()).unwrap();
            let streams = || log.lines().filter(|line| line.contains("replication connection authorized"));
            assert!(
                streams().filter(|line| line.ends_with("application_name=y is copied")).count() >= 2,
                "{log}"
            );
            assert!(!streams().any(|line| line.ends_with("application_name=y")), "{log}");
        });
    }
}

#[test]
fn clone_of_a_standby_follows_the_primary() {
    if as_postgres("lifecycle::clone_of_a_standby_follows_the_primary") {
        runtime().block_on(async {
            let a = primary("k").await;
            let b = standby("l", &a).await;
            a.run_sql("CREATE TABLE t AS SELECT generate_series(1, 5) AS n").await;
            let c = Node::new("m");
            c.postgres.clone_from(&b.upstream(), &json!({"copy": 3}), soon()).await.unwrap();
            c.postgres.start_standby(&c.runner, soon()).await.unwrap();
            c.postgres.follow(&a.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
            a.run_sql("INSERT INTO t VALUES (6)").await;
            c.wait_for_wal(a.position().await).await;
            assert_eq!(c.query("SELECT count(*) FROM t"), "6");
        });
    }
}

#[test]
fn data_checksums_are_on_unless_they_are_turned_off() {
    if as_postgres("lifecycle::data_checksums_are_on_unless_they_are_turned_off") {
        runtime().block_on(async {
            for (option, expected) in
                [(None, "on"), (Some("--data-checksums"), "on"), (Some("--no-data-checksums"), "off")]
            {
                let a = start_new_primary(Node::with("sums", option.as_slice(), &[])).await;
                assert_eq!(a.query("SHOW data_checksums"), expected, "{option:?}");
            }
        });
    }
}
