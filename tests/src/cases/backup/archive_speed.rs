//! Compares the archiving of a bulk load to S3 with pgBackRest's asynchronous mode on a server without an agent. It prints the rates,
//! and asserts only that the WAL can be restored.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::fixture::{self, Copy, Repository};
use crate::cases::harness::{Cluster, Node};
use crate::network::CLIENT;
use crate::network::{Action, Peer, Rule};

const RUNS: usize = 3;
const NAMES: [&str; 4] =
    ["directly, 4 processes", "directly, 8 processes", "the defaults", "archive-async=n"];
const ROUND_TRIP_MILLIS: u64 = 20;

/// Creates a server in `direct`, with a configuration of pgBackRest that has only the repository in common with the member's.
const CREATE_DIRECT: &str = r#"
    initdb -N direct >/dev/null
    { echo '[global]'; grep -E '^(repo1-|compress-type|log-level-file)' data.run/pgbackrest.primacy.conf
      printf 'lock-path=%s\nspool-path=%s\narchive-async=y\nprocess-max=8\n[direct]\npg1-path=%s\n' $HOME/locks $HOME/spool $HOME/direct
    } > direct.conf
    pgbackrest --config=$HOME/direct.conf --stanza=direct --no-online stanza-create
    echo "archive_mode = on
          archive_command = 'pgbackrest --config=$HOME/direct.conf --stanza=direct archive-push %p'
          max_wal_size = 4GB" >> direct/postgresql.conf
    pg_ctl start -D direct -l direct.log -o "-k $HOME/direct -c listen_addresses=""#;

/// A server whose archiving is timed.
struct Server {
    data_dir: &'static str,
    socket_dir: &'static str,
}

impl Server {
    /// Loads data while the archiver is stopped, and returns the MB per second at which it then catches up.
    fn rate(&self, node: &Node) -> Result<f64> {
        let Server { data_dir, socket_dir } = self;
        let archiver = format!("$(pgrep -P $(head -1 {data_dir}/postmaster.pid) -f archiver)");
        let ready = format!("$(ls {data_dir}/pg_wal/archive_status | grep -c ready || true)");
        let wait = format!("until [ {ready} = 0 ]; do sleep 0.05; done");
        node.sh(&format!(
            "{wait}; kill -STOP {archiver}; pgbench -iq -IdtGp -s40 -h $HOME/{socket_dir} postgres; sync"
        ))?;
        let segments: f64 = node.sh(&format!("echo {ready}"))?.parse()?;
        let began = Instant::now();
        node.sh(&format!("kill -CONT {archiver}; {wait}"))?;
        Ok(16.0 * segments / began.elapsed().as_secs_f64())
    }
}

pub(super) fn compare(cluster: &Cluster) -> Result<()> {
    let (_, [a]) = fixture::start(cluster)?;
    let repository = Repository::s3(cluster)?;
    repository.set_up(&a, &[])?.checked()?;
    a.sh(CREATE_DIRECT)?;
    let delay = |from, to| Rule {
        from: Peer::Only(from),
        to: Peer::Only(to),
        ports: Vec::new(),
        action: Action::Delay { millis: ROUND_TRIP_MILLIS / 2 },
    };
    cluster.lab().set_rules(vec![delay(a.host, CLIENT), delay(CLIENT, a.host)])?;
    let managed = Server { data_dir: "data", socket_dir: "data.run" };
    let direct = Server { data_dir: "direct", socket_dir: "direct" };
    let set_async = |value: &str| {
        let setting = format!("primacy.backup.options.archive-async={value}");
        a.cli(&["edit-config", "--force", "--set", &setting])?.checked()
    };
    let direct_rate = |processes: u32| {
        a.sh(&format!("sed -i 's/^process-max=.*/process-max={processes}/' direct.conf"))?;
        direct.rate(&a)
    };
    let mut rates = [const { Vec::new() }; NAMES.len()];
    for _ in 0..RUNS {
        rates[0].push(direct_rate(4)?);
        rates[1].push(direct_rate(8)?);
        rates[2].push(managed.rate(&a)?);
        set_async("false")?;
        rates[3].push(managed.rate(&a)?);
        set_async("null")?;
    }
    rates.iter_mut().for_each(|runs| runs.sort_by(f64::total_cmp));
    let best = rates[0][RUNS / 2].max(rates[1][RUNS / 2]);
    for (name, runs) in NAMES.iter().zip(rates) {
        println!("  {name}: {runs:.0?} MB/s, {:.2} of the better direct median", runs[RUNS / 2] / best);
    }
    cluster.lab().set_rules(Vec::new())?;
    let copy = Copy::restore(&a, &["latest"])?;
    ensure!(copy.sql("SELECT count(*) FROM pgbench_accounts")? == "4000000", "the copy lacks rows");
    copy.discard()
}
