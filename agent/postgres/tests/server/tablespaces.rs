//! Clones of a cluster with a tablespace.

use crate::common::{Node, as_postgres, primary, runtime, soon};
use primacy_postgres::{Position, QuarantineInfo, Runner, TimelineHistory};
use serde_json::json;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// A path that resolves differently for each server. Two members on one host could not otherwise share a
/// tablespace location.
const PLACE: &str = "/proc/self/cwd/../space";

/// The sorted names in a directory that start with `prefix`.
fn names(directory: &Path, prefix: &str) -> Vec<String> {
    let names =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.filter(|name| name.starts_with(prefix)).collect();
    names.sort();
    names
}

#[test]
fn data_with_a_tablespace_can_be_re_cloned_repeatedly() {
    if as_postgres("tablespaces::data_with_a_tablespace_can_be_re_cloned_repeatedly") {
        runtime().block_on(async {
            let a = primary("a").await;
            fs::create_dir(a.root.join("space")).unwrap();
            let place = a.root.join("space");
            a.run_sql(&format!("CREATE TABLESPACE space LOCATION '{}'", place.display())).await;
            a.run_sql("CREATE TABLE t TABLESPACE space AS SELECT 7 AS n").await;
            a.postgres.stop(&a.runner, soon()).await.unwrap();
            let link = a.root.join("data/pg_tblspc").join(&names(&a.root.join("data/pg_tblspc"), "")[0]);
            fs::remove_file(&link).unwrap();
            symlink(PLACE, &link).unwrap();
            a.postgres.start_primary(&a.runner, soon()).await.unwrap();

            let b = Node::new("b");
            std::env::set_current_dir(b.root.join("run")).unwrap();
            let history = TimelineHistory::from([(1, Position::default())]);
            for round in 1..=3 {
                // Before the second round, simulate the remains of a clone whose agent crashed.
                if round == 2 {
                    let left = b.root.join("data.new-7");
                    fs::create_dir(&left).unwrap();
                    fs::write(left.join("primacy-making"), json!([PLACE]).to_string()).unwrap();
                    fs::create_dir_all(b.root.join("space/PG_15_202209061/5")).unwrap();
                }
                b.postgres.clone_from(&a.upstream(), &json!({"copy": round}), soon()).await.unwrap();
                b.postgres.start_standby(&b.runner, soon()).await.unwrap();
                b.postgres.follow(&a.upstream(), &history, soon()).await.unwrap();
                b.wait_for_wal(a.position().await).await;
                assert_eq!(b.query("SELECT n FROM t"), "7");
                b.runner.kill_all().await.unwrap();
                b.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
                let aside = names(&b.root, "space");
                assert_eq!(aside.len(), round, "{aside:?}");
            }

            // `lost+found` keeps its files, and a readable one that is copied from the source does not replace it.
            let recovered = |node: &Node| node.root.join("data/lost+found/#12");
            for (node, text) in [(&a, "a"), (&b, "b")] {
                fs::create_dir_all(node.root.join("data/lost+found")).unwrap();
                fs::write(recovered(node), text).unwrap();
            }
            b.postgres.clone_from(&a.upstream(), &json!({}), soon()).await.unwrap();
            assert!(b.root.join("data/PG_VERSION").exists());
            assert_eq!(b.postgres.remove_lost_and_found().len(), 1);
            b.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
            assert_eq!(fs::read_to_string(recovered(&b)).unwrap(), "b");

            // Files that the agent did not create are reported and kept.
            fs::create_dir_all(b.root.join("space/precious")).unwrap();
            let cloned = b.postgres.clone_from(&a.upstream(), &json!({}), soon()).await;
            let why = cloned.unwrap_err().to_string();
            assert!(why.contains("/space is not empty on this host; move its contents away"), "{why}");
            assert!(b.root.join("space/precious").exists());
        });
    }
}
