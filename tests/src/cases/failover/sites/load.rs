//! pgbench, and one writer for each member that records which member acknowledges commits when.

use crate::cluster::pgbench;
use std::collections::BTreeSet;
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};

use crate::cases::harness::{Job, Node, Shell, TIMEOUT, wait_until};

/// A standby returns no row, so its writer keeps its session.
const SCHEMA: &str = "CREATE ROLE app LOGIN PASSWORD 'app'; GRANT ALL ON SCHEMA public TO app; SET ROLE app;
    CREATE TABLE marks (mark text);
    CREATE FUNCTION mark(member text) RETURNS SETOF text LANGUAGE plpgsql AS $$ BEGIN
        IF NOT pg_is_in_recovery() THEN
            RETURN QUERY INSERT INTO marks VALUES (member || ' ' || extract(epoch FROM clock_timestamp())) RETURNING mark;
        END IF;
    END $$";

const OPTIONS: &str = "dbname=postgres user=app password=app connect_timeout=2 keepalives_idle=1 keepalives_interval=1 tcp_user_timeout=3000";

const WRITER: &str = r#"while :; do
    while echo "SELECT mark('$1');"; do sleep 0.05; done | psql -XAtqw -vON_ERROR_STOP=1 -d "$0" >> "marks.$1"
    sleep 0.1
done"#;

const PGBENCH: &str = r#"while :; do pgbench -n -c 4 -R 100 -T 3600 "$0"; sleep 0.2; done"#;

/// An acknowledged commit.
struct Mark {
    text: String,
    member: String,
    /// When it began, in seconds.
    at: f64,
}

/// The clients, which reach every site.
pub(super) struct Load {
    client: Shell,
    members: Vec<String>,
    /// The time of the last commit of the previous period.
    period_start: f64,
    _jobs: Vec<Job>,
}

impl Load {
    pub(super) fn start(client: Shell, members: &[Node], primary: &Node) -> Result<Load> {
        primary.sql(SCHEMA)?;
        let addresses: Vec<String> = members.iter().map(|node| node.host.address()).collect();
        let all = format!("host={} target_session_attrs=read-write {OPTIONS}", addresses.join(","));
        pgbench::create_tables(&client, &all, 4)?;
        let mut jobs = vec![client.spawn(&["sh", "-c", PGBENCH, &all])?];
        for (node, address) in members.iter().zip(addresses) {
            jobs.push(client.spawn(&[
                "sh",
                "-c",
                WRITER,
                &format!("host={address} {OPTIONS}"),
                &node.name(),
            ])?);
        }
        let members = members.iter().map(Node::name).collect();
        let mut load = Load { client, members, period_start: 0.0, _jobs: jobs };
        load.end_period(primary)?;
        Ok(load)
    }

    fn marks(&self) -> Vec<Mark> {
        let mut marks = Vec::new();
        for member in &self.members {
            let text =
                fs::read_to_string(self.client.home().join(format!("marks.{member}"))).unwrap_or_default();
            for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
                let at = line.split_once(' ').and_then(|(_, at)| at.parse().ok());
                marks.extend(at.map(|at| Mark { text: line.to_owned(), member: member.clone(), at }));
            }
        }
        marks.sort_by(|a, b| a.at.total_cmp(&b.at));
        marks
    }

    /// Waits until `primary` commits, and returns the longest time between two commits since the previous call, in seconds.
    /// Fails if it lacks an acknowledged row, or if two members have acknowledged commits in turn.
    pub(crate) fn end_period(&mut self, primary: &Node) -> Result<f64> {
        let called = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
        wait_until("the client commits", TIMEOUT, || {
            Ok(self.marks().last().is_some_and(|last| last.member == primary.name() && last.at > called))
        })?;
        let marks = self.marks();
        let stored = primary.sql("TABLE marks")?;
        let stored: BTreeSet<&str> = stored.lines().collect();
        let lost = marks.iter().filter(|mark| !stored.contains(mark.text.as_str())).count();
        ensure!(lost == 0, "{primary:?} lacks {lost} of {} acknowledged rows", marks.len());
        let period: Vec<&Mark> = marks.iter().filter(|mark| mark.at >= self.period_start).collect();
        let mut writers: Vec<&str> = period.iter().map(|mark| mark.member.as_str()).collect();
        writers.dedup();
        ensure!(writers.len() <= 2, "the members have acknowledged commits in this order: {writers:?}");
        self.period_start = period.last().context("no commit")?.at;
        Ok(period.windows(2).map(|pair| pair[1].at - pair[0].at).fold(0.0, f64::max))
    }
}
