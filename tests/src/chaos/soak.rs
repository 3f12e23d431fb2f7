//! The additions of `--soak`: a logical subscriber, maintenance between the rounds, and checks of every copy of the data.

use std::collections::HashSet;
use std::fs;

use anyhow::{Context, Result, ensure};

use super::resources::Resources;
use crate::client::Ack;
use crate::lab::shell::{Shell, retry, wait_until};
use crate::lab::{Lab, provision};
use crate::network::{CLIENT, NODES};

/// Seconds that a maintenance command, a check, or the catching up of a copy may take.
const TIMEOUT: u64 = 300;

/// The subscriber runs on the client host, beside the restored server.
const SUBSCRIBER: &str = "port=5433 dbname=postgres";

/// The state of a soak run.
#[derive(Debug, Default)]
pub(super) struct Soak {
    resources: Resources,
    operations: usize,
}

impl Soak {
    /// Subscribes to the clients' table as the manual describes.
    pub fn subscribe(lab: &Lab, primary: &Shell) -> Result<()> {
        primary.sql("CREATE PUBLICATION lab FOR TABLE lab_rows")?;
        let slot = ["-s", "slots.cdc.database=postgres", "-s", "slots.cdc.plugin=pgoutput"];
        primacy(lab, primary, &[&["edit-config", "--force"], &slot[..]].concat())?;
        for host in NODES {
            wait_until(&format!("{host} has the logical slot"), TIMEOUT, || {
                let query = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";
                Ok(Shell::new(&lab.name, host).sql(query)? == "1")
            })?;
        }
        let hosts = NODES.map(|host| host.address()).join(",");
        let source = format!("host={hosts} dbname=postgres target_session_attrs=primary connect_timeout=2");
        let client = Shell::new(&lab.name, CLIENT);
        // The table has no primary key, because a subscriber can receive rows that a failover then discards.
        client.sh(&format!(
            "initdb --no-sync -D subscriber\n\
             pg_ctl start -D subscriber -l subscriber.log -o \"-p 5433 -k $PGHOST -c listen_addresses= -c fsync=off\"\n\
             pg_dump --section=pre-data -t lab_rows '{source}' | psql -Xq -vON_ERROR_STOP=1 '{SUBSCRIBER}'"
        ))?;
        let subscribe = format!(
            "CREATE SUBSCRIPTION lab CONNECTION '{source} tcp_user_timeout=5000' PUBLICATION lab \
             WITH (create_slot = false, slot_name = cdc)"
        );
        client.sql_in(SUBSCRIBER, &[&subscribe])?;
        wait_until("the subscriber has copied the table", TIMEOUT, || {
            Ok(client.sql_in(SUBSCRIBER, &["SELECT srsubstate FROM pg_subscription_rel"])? == "r")
        })
    }

    /// Samples the resources, and performs the next kind of maintenance. Returns its description.
    pub fn maintain(&mut self, lab: &Lab) -> Result<String> {
        let sample = self.resources.sample(lab)?;
        let shell = Shell::new(&lab.name, NODES[self.operations / 3 % NODES.len()]);
        let done = match self.operations % 3 {
            0 => primacy(lab, &shell, &["rotate", "all", "--clients-ready", "--force"])
                .and_then(|_| provision::copy_credentials(&lab.name))
                .map(|()| "credential rotation"),
            1 => primacy(lab, &shell, &["restart", "--rolling", "--force"]).map(|_| "rolling restart"),
            _ => upgrade(lab).map(|()| "live upgrade"),
        };
        self.operations += 1;
        Ok(format!("{sample}; then a {}", done?))
    }

    /// Checks that every member and the subscriber have all `rows`, that no member is corrupt, and that no resource keeps growing.
    pub fn finish(self, lab: &Lab, primary: &Shell, rows: &[Ack], log: &mut dyn FnMut(&str)) -> Result<()> {
        primary.sql("CREATE EXTENSION amcheck")?;
        for host in NODES {
            let shell = Shell::new(&lab.name, host);
            wait_for_rows(&shell, "postgres", rows).with_context(|| host.to_string())?;
            wait_until("the extension is replayed", TIMEOUT, || {
                shell.sql("SELECT 'verify_heapam'::regproc").map(|_| true)
            })?;
            let check = shell.spawn(&["pg_amcheck", "--heapallindexed", "postgres"])?.wait(TIMEOUT)?;
            check.checked().with_context(|| format!("pg_amcheck on {host}"))?;
        }
        log(&format!("members: each has all {} acknowledged rows and passes pg_amcheck", rows.len()));
        let client = Shell::new(&lab.name, CLIENT);
        wait_for_rows(&client, SUBSCRIBER, rows).with_context(|| {
            format!(
                "the subscriber, whose log ends with\n{}\n",
                client.sh("tail -n 5 subscriber.log").unwrap_or_default()
            )
        })?;
        log(&format!("subscriber: all {} acknowledged rows", rows.len()));
        self.resources.check(log)
    }
}

fn primacy(lab: &Lab, shell: &Shell, args: &[&str]) -> Result<String> {
    let program = lab.agent().display().to_string();
    let output = shell.spawn(&[&[program.as_str()], args, &["-c", "primacy.yml"]].concat())?.wait(TIMEOUT)?;
    output.checked().with_context(|| format!("primacy {}", args.join(" ")))
}

/// Installs the same program as a new file, as a package manager does, and upgrades each agent to it.
fn upgrade(lab: &Lab) -> Result<()> {
    let new = lab.agent().with_extension("new");
    fs::copy(lab.agent(), &new)?;
    fs::rename(&new, lab.agent())?;
    NODES.iter().try_for_each(|host| primacy(lab, &Shell::new(&lab.name, *host), &["upgrade"]).map(drop))
}

fn wait_for_rows(shell: &Shell, database: &str, rows: &[Ack]) -> Result<()> {
    retry("all acknowledged rows", TIMEOUT, || {
        let text = shell.sql_in(database, &["SELECT id FROM lab_rows"])?;
        let ids: HashSet<i64> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        let missing = rows.iter().filter(|row| !ids.contains(&row.id)).count();
        ensure!(missing == 0, "{missing} of {} are missing", rows.len());
        Ok(())
    })
}
