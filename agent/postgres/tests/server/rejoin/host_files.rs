//! The host's files in a data directory, and the remains of a deleted one.

use crate::common::{BIN, Node, as_postgres, primary, runtime, soon, standby};
use crate::rejoin::{assert_rejoins, diverged_pair, elect};
use primacy_postgres::{
    DataDirState, ForeignData, QuarantineInfo, RestoreScript, Runner, TimelineHistory, finish_move,
};
use serde_json::json;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Creates entries of every kind, with `$1` as their content. To this user, a file of mode 000 and a directory of mode 555 are
/// like those of root.
const FURNISH: &str = r#"
    mkdir conf.d log pg_certs pg_archive locked sealed ../outside ../scratch
    for file in server.crt server.key root.crl log/old.log pg_certs/dh.pem pg_archive/1 locked/x sealed/x global/ca.crt \
        "it's $1" pg_wal/notes-$1 unreadable ../outside/keytab; do echo $1 > "$file"; done
    echo "cluster_name = '$1'" > own-$1.conf
    printf "ssl_ca_file = 'global/ca.crt'\nssl_dh_params_file = '$PWD/pg_certs/dh.pem'\nkrb_server_keyfile = 'keytab'\n" > conf.d/tls.conf
    printf "include_dir 'conf.d'\ninclude 'own-$1.conf'\n" >> postgresql.base.conf
    chmod 400 server.key; chmod 000 unreadable locked; chmod 555 sealed
    ln -s ../outside/keytab keytab; ln -s ../outside linked; ln -s nowhere dangling; ln -s loop loop; ln -s . self
    rm -rf base/pgsql_tmp; ln -s ../../scratch base/pgsql_tmp
    mkfifo fifo"#;

/// Lists the inode, type, mode, size and target of those entries.
const DESCRIBE: &str = "find conf.d log pg_certs pg_archive sealed global/ca.crt base/pgsql_tmp server.* root.crl it* own-* \
    pg_wal/notes-* unreadable keytab linked dangling loop self fifo socket postgresql.base.conf locked \\( -name locked -prune -o -true \\) \
    -printf '%p %i %M %s %l\\n' | sort";

fn sh(dir: &Path, script: &str, argument: &str) -> String {
    let output = Command::new("sh").args(["-ec", script, "sh", argument]).current_dir(dir).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn describe(node: &Node) -> String {
    sh(&node.root.join("data"), DESCRIBE, "")
}

fn furnish(node: &Node, name: &str) -> String {
    sh(&node.root.join("data"), FURNISH, name);
    UnixListener::bind(node.root.join("data/socket")).unwrap();
    describe(node)
}

/// Lets the node's directory be deleted, and be read by `pg_basebackup`.
fn unlock(node: &Node) {
    sh(&node.root.join("data"), "chmod 700 locked sealed unreadable", "");
}

async fn quarantine(node: &Node) -> std::path::PathBuf {
    node.runner.kill_all().await.unwrap();
    let path = node.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert_eq!(node.postgres.inspect(soon()).await.unwrap(), DataDirState::Absent);
    path
}

async fn assert_streams(node: &Node, source: &Node) {
    node.postgres.start_standby(&node.runner, soon()).await.unwrap();
    node.postgres.follow(&source.upstream(), &TimelineHistory::new(), soon()).await.unwrap();
    node.wait_for_wal(source.position().await).await;
}

#[test]
fn quarantined_directory_does_not_link_into_its_successor() {
    if as_postgres("rejoin::host_files::quarantined_directory_does_not_link_into_its_successor") {
        runtime().block_on(async {
            let a = primary("a").await;
            let script = "mkdir ts; ln -s $PWD/ts pg_tblspc/7; mv pg_wal wal; ln -s $PWD/wal pg_wal";
            a.runner.kill_all().await.unwrap();
            let data = a.root.join("data");
            sh(&data, script, "");
            let targets =
                |dir: &Path| ["pg_tblspc/7", "pg_wal"].map(|link| fs::read_link(dir.join(link)).unwrap());
            let path = quarantine(&a).await;
            assert_eq!(targets(&path), [path.join("ts"), path.join("wal")]);
            assert!(a.postgres.unquarantine(&a.postgres.quarantined_dirs().unwrap()[0]).unwrap());
            assert_eq!(targets(&data), [data.join("ts"), data.join("wal")]);
            let path = quarantine(&a).await;
            sh(&a.root, "rm -rf data; mv \"$1\" data", &path.to_string_lossy());
            finish_move(&data).unwrap();
            assert_eq!(targets(&data), [data.join("ts"), data.join("wal")], "an operator has put it back");
        });
    }
}

#[test]
fn a_rewind_neither_touches_nor_reads_the_files_of_either_host() {
    if as_postgres("rejoin::host_files::a_rewind_neither_touches_nor_reads_the_files_of_either_host") {
        runtime().block_on(async {
            let (a, b) = diverged_pair(primary("a").await, "b").await;
            let own = furnish(&a, "a");
            let sources = furnish(&b, "b");
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            b.query("CREATE TABLE wide AS SELECT repeat(md5(n::text), 30) FROM generate_series(1, 5000) n");
            a.postgres.rewind(&b.upstream(), 2, || Ok(()), soon()).await.unwrap();
            assert_eq!((describe(&a), describe(&b)), (own, sources));
            assert_eq!(sh(&a.root, "cat data/server.key data/global/ca.crt outside/keytab", ""), "a\na\na\n");
            assert_rejoins(&a, &b).await;
            assert_eq!(a.query("SELECT count(*) FROM wide"), "5000");
            [&a, &b].into_iter().for_each(unlock);
        });
    }
}

#[test]
fn an_interrupted_rewind_and_the_clone_after_it_keep_the_hosts_files() {
    if as_postgres("rejoin::host_files::an_interrupted_rewind_and_the_clone_after_it_keep_the_hosts_files") {
        runtime().block_on(async {
            let (a, b) = diverged_pair(primary("a").await, "b").await;
            let own = furnish(&a, "a");
            furnish(&b, "b");
            unlock(&b);
            a.runner.kill_all().await.unwrap();
            elect(&b).await;
            let source = b.upstream();
            let mut rewind = Box::pin(a.postgres.rewind(&source, 2, || Ok(()), soon()));
            while !a.root.join("data.transit").exists() {
                let step = std::future::poll_fn(|cx| std::task::Poll::Ready(rewind.as_mut().poll(cx)));
                assert!(step.await.is_pending(), "the rewind has ended");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            // No destructor runs in a crash. The agent's periodic tasks may have written to the directory meanwhile.
            std::mem::forget(rewind);
            fs::write(a.root.join("data/primacy.json"), "{}").unwrap();
            a.postgres.kill_orphans(soon()).await.unwrap();
            finish_move(&a.root.join("data")).unwrap();
            assert_eq!(describe(&a), own);

            let old = quarantine(&a).await;
            assert_eq!(sh(&old, "cat server.key own-a.conf", ""), "a\ncluster_name = 'a'\n");
            assert!(old.join("pg_xact").exists() && !old.join("log").exists());
            let left = sh(&a.root.join("data"), "ls -d pg_* | grep -vx pg_hosts.conf | xargs", "");
            assert_eq!(
                left, "pg_archive pg_certs pg_hba.conf pg_ident.conf\n",
                "all of PostgreSQL's entries are known"
            );
            a.postgres.clone_from(&b.upstream(), &json!({}), soon()).await.unwrap();
            assert_eq!(describe(&a), own);
            assert_rejoins(&a, &b).await;
            unlock(&a);
        });
    }
}

#[test]
fn a_restore_command_gets_an_empty_directory_and_the_hosts_files_return() {
    if as_postgres("rejoin::host_files::a_restore_command_gets_an_empty_directory_and_the_hosts_files_return")
    {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = standby("b", &a).await;
            furnish(&a, "a");
            unlock(&a);
            let own = furnish(&b, "b");
            quarantine(&b).await;
            let data = b.root.join("data").display().to_string();
            let login = b.postgres.restore_conninfo(&a.upstream());
            let argv = [&format!("{BIN}/pg_basebackup"), "-cfast", "-N", "-D", &data, "-d", &login]
                .map(String::from);
            for is_interrupted in [true, false] {
                b.postgres.prepare_restore(soon()).await.unwrap();
                b.postgres
                    .run_restore(RestoreScript::new("copy", &argv, Duration::from_secs(60)), soon())
                    .await
                    .unwrap();
                if is_interrupted {
                    // The files of the backup are not taken for the host's.
                    assert_eq!(sh(&quarantine(&b).await, "cat log/old.log", ""), "a\n");
                }
            }
            b.postgres.finish_restore().unwrap();
            assert_eq!(describe(&b), own);
            assert!(!b.root.join("data.host").exists());
            assert_streams(&b, &a).await;
            unlock(&b);
        });
    }
}

#[test]
fn a_member_whose_data_directory_was_emptied_is_cloned_with_its_own_key() {
    if as_postgres("rejoin::host_files::a_member_whose_data_directory_was_emptied_is_cloned_with_its_own_key")
    {
        runtime().block_on(async {
            let a = primary("a").await;
            let b = Node::new("b");
            let option = format!("--waldir={}/wal", b.root.display());
            let b = b.reconfigured(|settings| settings.basebackup.push(option));
            sh(&a.root, "echo a > data/server.key; echo a > data/server.crt", "");
            b.postgres.clone_from(&a.upstream(), &json!({}), soon()).await.unwrap();
            let own = "echo b | tee data/server.key > crt; ln -sf ../crt data/server.crt; ln -s ../../space data/pg_tblspc/7";
            sh(&b.root, &format!("{own}; mkdir -p space/PG_$(cat data/PG_VERSION)_1/5"), "");
            b.postgres.take_inventory(true).unwrap();
            sh(&b.root, "rm -r data/*; cd data; touch patroni.dynamic.json postgresql.conf x.primacy-new; mkdir global", "");
            assert!(matches!(b.postgres.inspect(soon()).await.unwrap(), DataDirState::Incomplete(_)));
            quarantine(&b).await;
            let old = b.postgres.quarantine_leftovers(&QuarantineInfo::default(), soon()).await.unwrap().unwrap();
            sh(&old, "ls pg_wal/00000001* pg_tblspc/7/PG_*/5; test ! -e ../space", "");
            b.postgres.clone_from(&a.upstream(), &json!({}), soon()).await.unwrap();
            assert_eq!(sh(&b.root, "cat data/server.key; readlink data/server.crt", ""), "b\n../crt\n");
            assert!(b.root.join("data/pg_wal").is_symlink());
            assert_streams(&b, &a).await;
        });
    }
}

#[tokio::test]
async fn directories_that_may_be_another_instances_are_not_touched() {
    let node = Node::new("a");
    let make = "mkdir -p data/pg_tblspc wal/archive_status; ln -s ../wal data/pg_wal; echo 15 > data/PG_VERSION; \
                echo {} > data/primacy.json";
    let aside = QuarantineInfo::default();
    let leftovers = async || node.postgres.quarantine_leftovers(&aside, soon()).await.unwrap();
    sh(&node.root, make, "");
    node.postgres.take_inventory(true).unwrap();
    sh(&node.root, "mv data data.old", "");
    assert_eq!(leftovers().await, None, "the moved directory still links to the WAL");
    sh(
        &node.root,
        "rm -r data.old; mkdir wal/new; rmdir wal/archive_status; mv wal/new wal/archive_status",
        "",
    );
    assert_eq!(leftovers().await, None, "another instance has taken over the WAL directory");

    sh(&node.root, "mkdir data; touch data/primacy.alive data/pg_hba.primacy-new", "");
    assert!(matches!(node.postgres.inspect(soon()).await.unwrap(), DataDirState::Incomplete(_)));
    sh(&node.root, "touch data/notes", "");
    assert_eq!(node.postgres.inspect(soon()).await.unwrap(), DataDirState::Foreign(ForeignData::NotPostgres));
}

#[tokio::test]
async fn temporary_files_of_the_agent_are_removed() {
    let node = Node::new("a");
    sh(
        &node.root,
        "mkdir data.new-1 data.new-2; touch data.aside-1.primacy-new data.new-2/primacy-making.primacy-new",
        "",
    );
    assert_eq!(
        node.postgres.prune_quarantine(Default::default(), |_| true, soon()).await.unwrap().odd,
        [""; 0]
    );
    node.postgres.remove_unfinished(soon()).await.unwrap();
    // The rename fails, because a directory has that name.
    primacy_os::files::replace(&node.root.join("run"), b"x").unwrap_err();
    assert_eq!(sh(&node.root, "ls", ""), "run\n");
}
