//! A client that inserts rows, and records those that the server has acknowledged.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};

use crate::cluster::{Node, TIMEOUT};
use crate::lab::shell::{Job, Shell, wait_until};

/// The IDs of rows. They are random, so that no two histories have the same row.
pub(crate) type Rows = BTreeSet<String>;

/// Defines the shell function `insert COUNT`, which notes new IDs in a file and prints the statement that inserts them.
const INSERT: &str = r#"insert() {
    values=
    for _ in $(seq "$1"); do
        read -r id < /proc/sys/kernel/random/uuid
        echo "$id" >> attempted
        values="$values,('$id')"
    done
    echo "INSERT INTO ledger VALUES ${values#,} RETURNING id;"
}"#;

/// The client, which runs on the client host and connects with TLS and a password.
pub(crate) struct Ledger {
    client: Shell,
}

impl Ledger {
    /// Creates the table `ledger` and the role `app` on `primary`.
    pub(crate) fn create(client: Shell, primary: &Node) -> Result<Ledger> {
        primary.sql(
            "CREATE ROLE app LOGIN PASSWORD 'app'; CREATE TABLE ledger (id uuid PRIMARY KEY); GRANT ALL ON ledger TO app",
        )?;
        client.sh(": > acknowledged; : > attempted")?;
        Ok(Ledger { client })
    }

    /// Commits 20 rows on `node`, and returns them. Fails if the commit is not acknowledged within 30 s.
    pub(crate) fn write(&self, node: &Node) -> Result<Rows> {
        let script = format!(
            r#"{INSERT}; rows=$(timeout 30 psql -XAtqw -d "$0" -c "$(insert 20)"); echo "$rows" | tee -a acknowledged"#
        );
        Ok(parse(&self.client.run(&["sh", "-ec", &script, &connection(&[node])])?))
    }

    /// Commits ten rows per second on whichever of `nodes` is writable, until the job is dropped. Returns after the first.
    pub(crate) fn keep_writing(&self, nodes: &[&Node]) -> Result<Job> {
        let before = self.acknowledged()?.len();
        let script = format!(
            r#"{INSERT}
            while :; do
                while insert 1; do sleep 0.1; done | psql -XAtqw -vON_ERROR_STOP=1 -d "$0" >> acknowledged
                sleep 0.5
            done"#
        );
        let job = self.client.spawn(&["sh", "-c", &script, &connection(nodes)])?;
        wait_until("the client commits", TIMEOUT, || Ok(self.acknowledged()?.len() > before))?;
        Ok(job)
    }

    /// All rows that have been acknowledged.
    pub(crate) fn acknowledged(&self) -> Result<Rows> {
        Ok(parse(&fs::read_to_string(self.client.home().join("acknowledged"))?))
    }

    /// All rows that the client may have sent.
    pub(crate) fn attempted(&self) -> Result<Rows> {
        Ok(parse(&fs::read_to_string(self.client.home().join("attempted"))?))
    }

    /// The acknowledged rows that a server lacks.
    pub(crate) fn missing(&self, server: &Shell) -> Result<Rows> {
        let acknowledged = self.acknowledged()?;
        ensure!(!acknowledged.is_empty(), "no row has been acknowledged");
        Ok(&acknowledged - &rows(server)?)
    }
}

/// The rows that a server has.
pub(crate) fn rows(server: &Shell) -> Result<Rows> {
    Ok(parse(&server.sql("TABLE ledger")?))
}

fn parse(text: &str) -> Rows {
    let is_id = |line: &&str| line.len() == 36 && line.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    text.lines().filter(is_id).map(String::from).collect()
}

fn connection(nodes: &[&Node]) -> String {
    let hosts: Vec<_> = nodes.iter().map(|node| node.host.address()).collect();
    format!(
        "host={} dbname=postgres user=app password=app target_session_attrs=read-write connect_timeout=5 \
         keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=5000",
        hosts.join(",")
    )
}
