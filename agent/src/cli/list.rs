//! `primacy list` and `primacy topology`.

use super::args::{ListArgs, Output};
use super::cluster::{settings, store_client};
use super::failure::Failure;
use super::survey::{self, NO_ANSWER, Survey};
use super::terminal::{self, cell, check_write, print, printable, tsv, yaml};
use super::tree;
use comfy_table::CellAlignment;
use primacy_api::patroni;
use primacy_features::managed_etcd::split_members;
use primacy_member::settings::{Address, STORE, Section, Settings, pause};
use primacy_member::status::advice::Available;
use primacy_member::status::progress::ProgressReport;
use primacy_store::records::member_key::field;
use primacy_store::records::sites;
use primacy_store::records::snapshot::Snapshot;
use primacy_store::records::split;
use primacy_store::records::switchover::ScheduledSwitchover;
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

/// How the members are ordered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    ByName,
    LeaderFirst,
}

pub(super) async fn list(args: &ListArgs, order: Order) -> Result<(), Failure> {
    let Some(every) = args.watch_interval.or(args.watch.then_some(2)) else {
        return print(&render(args, order).await?);
    };
    let mut stdout = std::io::stdout();
    let clear = if stdout.is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    loop {
        let text = render(args, order).await.unwrap_or_else(|Failure(_, why)| printable(&why));
        if let Err(error) = write!(stdout, "{clear}").and_then(|()| terminal::write(&text)) {
            return check_write(Err(error));
        }
        tokio::time::sleep(Duration::from_secs(every.into())).await;
    }
}

async fn render(args: &ListArgs, order: Order) -> Result<String, Failure> {
    let shown = &args.shown;
    let settings = settings(&shown.cluster)?;
    let Survey { snapshot, from_agents } = survey::read(&settings, &args.fallback.agents)
        .await
        .map_err(|Failure(code, why)| Failure(code, why + &split_footer(&settings, None)))?;
    let mut rows = rows(&settings.scope, &snapshot, order);
    if from_agents {
        rows.iter_mut().for_each(|row| use_own_answer(row, &snapshot));
    }
    for row in rows.iter_mut().filter(|_| args.extended).filter_map(Value::as_object_mut) {
        for column in COLUMNS.into_iter().filter(|column| !["Site", "Upstream"].contains(column)) {
            row.entry(column).or_insert(json!(""));
        }
    }
    // A leader or a member that needs an operator concerns every site.
    let problems = problems(&rows);
    if let Some(site) = &args.site {
        rows.retain(|row| row["Site"] == site.as_str());
    }
    let time =
        if args.timestamp { format!("{}\n", jiff::Zoned::now().strftime("%F %T")) } else { String::new() };
    let text = match shown.output {
        Output::Pretty => {
            let scheduled = snapshot.contents.switchover.as_ref().map(switchover_footer).unwrap_or_default();
            let paused = snapshot.contents.section().map(pause_footer).unwrap_or_default();
            let source = match from_agents {
                true => format!(
                    "\n {STORE} is unreachable: each row is the member's own answer, and members may be missing"
                ),
                false if survey::is_leader_cut_off(&snapshot.contents) => {
                    format!(
                        "\n The leader cannot reach {STORE} and runs in failsafe mode; its row is its own answer"
                    )
                }
                false => String::new(),
            };
            let split =
                split_footer(&settings, Some(&snapshot)) + &super::procedure::footer(&snapshot.contents);
            let down = down_footer(&settings, &snapshot).await?;
            table(&settings.scope, &rows, order) + &source + &down + &split + &problems + &paused + &scheduled
        }
        Output::Json => Value::Array(rows).to_string(),
        Output::Yaml => yaml(&rows)?,
        Output::Tsv => tsv_table(&rows),
    };
    // Only newlines are trimmed: in TSV, a trailing tab stands for an empty value.
    Ok(time + text.trim_end_matches('\n'))
}

/// Corrects a row that was built without the store, in which only the member itself can tell its role.
fn use_own_answer(row: &mut Value, snapshot: &Snapshot) {
    let Some(member) = snapshot.contents.members.get(row["Member"].as_str().unwrap_or_default()) else {
        return;
    };
    row["Source"] = json!("agent");
    if member.state == NO_ANSWER {
        row["Role"] = json!("Unknown");
    } else if row["Role"] == "Leader" && member.role == "standby_leader" {
        row["Role"] = json!("Standby Leader");
    } else if member.is_set(field::SYNC_STANDBY) {
        row["Role"] = json!("Sync Standby");
    } else if member.is_set(field::QUORUM_STANDBY) {
        row["Role"] = json!("Quorum Standby");
    } else if row["Role"] == "Replica" && member.role != "replica" {
        row["Role"] = json!("Unknown");
    }
    if snapshot.contents.leader.is_none() {
        row["Receive Lag"] = json!("unknown");
        row["Replay Lag"] = json!("unknown");
    }
}

/// The archive lag, in seconds, from which the list shows it. A smaller lag is normal.
const ARCHIVE_LAG_SHOWN_SECONDS: u64 = 10;

const COLUMNS: [&str; 18] = [
    "Site",
    "Member",
    "Host",
    "Role",
    "State",
    "TL",
    "Receive LSN",
    "Receive Lag",
    "Replay LSN",
    "Replay Lag",
    "Upstream",
    "Progress",
    "Pending restart",
    "Scheduled restart",
    "Tags",
    "Guard",
    "Archive",
    "Needs operator",
];

/// The fields of a member in `GET /cluster` that are copied to a column if they are set.
const OPTIONAL_FIELDS: [(&str, &str); 8] = [
    ("site", "Site"),
    ("topology_error", "Topology error"),
    ("progress", "Progress"),
    ("tags", "Tags"),
    ("guard", "Guard"),
    ("waits", "Waits"),
    ("commits_alone", "Commits alone"),
    ("needs_operator", "Needs operator"),
];

/// One object for each member, with patronictl's column names as keys. Lags are in MiB, rounded up.
fn rows(scope: &str, snapshot: &Snapshot, order: Order) -> Vec<Value> {
    let leader = snapshot.contents.leader_name();
    let cluster = patroni::cluster(scope, &snapshot.contents, &snapshot.view, leader, Some(snapshot.wal_end));
    let members = cluster["members"].as_array().cloned().unwrap_or_default();
    let is_leader = |member: &Value| member["role"] == "leader" || member["role"] == "standby_leader";
    let row = |member: &Value| {
        let host = match (member["host"].as_str(), member["port"].as_u64().map(u16::try_from)) {
            (Some(host), Some(Ok(port))) => Address { host: host.to_owned(), port }.to_string(),
            (_, _) => String::new(),
        };
        let role = match member["role"].as_str() {
            Some("leader") => "Leader",
            Some("standby_leader") => "Standby Leader",
            Some("sync_standby") => "Sync Standby",
            Some("quorum_standby") => "Quorum Standby",
            _ => "Replica",
        };
        let name = &member["name"];
        let state = &member["state"];
        let mut row = json!({"Cluster": scope, "Member": name, "Host": host, "Role": role, "State": state});
        row["TL"] = member["timeline"].clone();
        for (field, title) in OPTIONAL_FIELDS {
            if !member[field].is_null() {
                row[title] = member[field].clone();
            }
        }
        if let Some(upstream) = tree::upstream_cell(member) {
            row["Upstream"] = json!(upstream);
        }
        if let Some(settings) = member["pending_restart_reason"].as_object() {
            row["Pending restart"] = json!(settings.keys().cloned().collect::<Vec<_>>().join(", "));
        }
        if let Some(scheduled) = member["scheduled_restart"]["schedule"].as_str() {
            row["Scheduled restart"] = json!(scheduled);
        }
        let archive = &member["archive"];
        if archive["error"].is_string() || archive["lag_seconds"].as_u64() >= Some(ARCHIVE_LAG_SHOWN_SECONDS)
        {
            row["Archive"] = archive.clone();
        }
        if !is_leader(member) {
            for kind in ["receive", "replay"] {
                let title = if kind == "receive" { "Receive" } else { "Replay" };
                row[format!("{title} LSN")] = member[format!("{kind}_lsn")].clone();
                row[format!("{title} Lag")] = match member[format!("{kind}_lag")].as_u64() {
                    Some(bytes) => json!(bytes.div_ceil(1 << 20)),
                    None => json!("unknown"),
                };
            }
        }
        row
    };
    let mut rows: Vec<_> = members.iter().map(row).collect();
    if order == Order::ByName {
        rows.sort_by_key(|row| (row["Site"].is_null(), cell(&row["Site"])));
        rows
    } else {
        tree::order(&rows).into_iter().map(|(_, row)| row.clone()).collect()
    }
}

/// The columns to show. Optional columns are omitted if no member has a value for them.
fn columns(rows: &[Value]) -> Vec<&'static str> {
    let is_shown = |column: &&str| match *column {
        "Site" | "Upstream" | "Progress" | "Pending restart" | "Scheduled restart" | "Tags" | "Guard"
        | "Archive" | "Needs operator" => rows.iter().any(|row| !row[*column].is_null()),
        _ => true,
    };
    COLUMNS.into_iter().filter(is_shown).collect()
}

fn cells(row: &Value, columns: &[&str]) -> Vec<String> {
    let shown = |column: &&str| match &row[*column] {
        progress @ Value::Object(_) if *column == "Progress" => format_progress(progress),
        archive @ Value::Object(_) if *column == "Archive" => {
            let error = if archive["error"].is_string() { "error, " } else { "" };
            format!("{error}{} pending, {} s", archive["pending_files"], archive["lag_seconds"])
        }
        // The reason is too long for a cell, and follows the table.
        Value::String(reason) if *column == "Needs operator" && !reason.is_empty() => "yes".to_owned(),
        other => cell(other),
    };
    columns.iter().map(shown).collect()
}

/// Formats the rows as TSV. As in patronictl, each line begins with the cluster's name.
fn tsv_table(rows: &[Value]) -> String {
    let columns = [vec!["Cluster"], columns(rows)].concat();
    tsv(&columns, rows.iter().map(|row| cells(row, &columns)))
}

fn table(scope: &str, rows: &[Value], order: Order) -> String {
    let columns = columns(rows);
    let position = |title: &str| columns.iter().position(|column| *column == title).unwrap_or_default();
    let with_unit = |column: &&str| {
        if column.ends_with(" Lag") { format!("{column} (MB)") } else { (*column).to_owned() }
    };
    let indented = |(depth, row): (usize, &Value)| {
        let mut cells = cells(row, &columns);
        if let Some(indent) = depth.checked_sub(1) {
            cells[position("Member")].insert_str(0, &format!("{}+ ", "  ".repeat(indent)));
        }
        cells
    };
    let flat = || rows.iter().map(|row| (0, row)).collect();
    let ordered = if order == Order::LeaderFirst { tree::order(rows) } else { flat() };
    let header: Vec<_> = columns.iter().map(with_unit).collect();
    let mut table = terminal::table(&header, ordered.into_iter().map(indented));
    for column in ["TL", "Receive Lag", "Replay Lag"].map(position) {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    format!("Cluster: {}\n{table}", printable(scope))
}

/// The lines below the table that report a missing leader, members that wait or need an operator, and archive errors.
fn problems(rows: &[Value]) -> String {
    let mut lines = Vec::new();
    let from_agents = rows.iter().any(|row| row["Source"] == "agent");
    let primary = rows.iter().any(|row| row["Role"] == "Leader" || row["Role"] == "Standby Leader");
    let available = Available { etcd: !from_agents, primary };
    if !primary {
        let finding =
            if from_agents { "No member answers as the primary" } else { "The cluster has no leader" };
        lines.push(format!("{finding}; `primacy doctor` shows the reason"));
    }
    for row in rows {
        let member = cell(&row["Member"]);
        let reason = row["Needs operator"].as_str().filter(|reason| !reason.is_empty());
        lines.extend(reason.map(|reason| format!("{member} needs an operator: {reason}")));
        if row["Commits alone"] == true {
            lines
                .push(format!("{member} commits alone: no standby has its newest commits, or can take over"));
        }
        lines.extend(row["Topology error"].as_str().map(|error| format!("{member}: {error}")));
        lines.extend(row["Waits"].as_str().map(|reason| format!("{member} is waiting: {reason}")));
        lines.extend(
            row["Archive"]["error"].as_str().map(|error| format!("WAL archive on {member}: {error}")),
        );
    }
    lines.iter().map(|line| format!("\n {}", printable(&available.limit(line)))).collect()
}

/// The lines about the members that have no row, because their agent has no key in the store.
async fn down_footer(settings: &Settings, snapshot: &Snapshot) -> Result<String, Failure> {
    let mut down = snapshot.absent_members();
    if !down.is_empty() {
        let removed = snapshot.removed_members(&store_client(settings)?).await;
        down.retain(|name| !removed.contains(name));
    }
    let sites = sites::in_store(&snapshot.contents);
    let line = |name: &String| {
        let site =
            sites.get(&name.as_str().into()).map(|site| format!(" in site {site}")).unwrap_or_default();
        format!("\n {} is down, or cannot reach {STORE}", printable(&format!("{name}{site}")))
    };
    Ok(down.iter().map(line).collect())
}

/// The lines about the members that have run in a second cluster.
fn split_footer(settings: &Settings, snapshot: Option<&Snapshot>) -> String {
    let line = |name: &String| {
        format!("\n {} needs an operator: {}; {}", printable(name), split::FINDING, split::HINT)
    };
    split_members(settings, snapshot.map(|it| &it.contents.notes)).iter().map(line).collect()
}

/// patronictl's line about maintenance mode, extended by its end time and reason.
fn pause_footer(dynamic: &Section) -> String {
    let Some((until, reason)) = pause::details(dynamic) else { return String::new() };
    let until = until.map(|until| format!(" until {until}")).unwrap_or_default();
    let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("\n Maintenance mode: on{}", printable(&(until + &reason)))
}

/// patronictl's lines about a scheduled switchover.
fn switchover_footer(scheduled: &ScheduledSwitchover) -> String {
    let at = scheduled.at.map(|at| format!("\n Switchover scheduled at: {at}"));
    let from =
        scheduled.leader.as_ref().map(|name| format!("\n                    from: {}", printable(name)));
    let to =
        scheduled.candidate.as_ref().map(|name| format!("\n                      to: {}", printable(name)));
    at.map(|at| [Some(at), from, to].into_iter().flatten().collect()).unwrap_or_default()
}

/// Formats a progress report. One from another release that cannot be parsed is shown as JSON.
fn format_progress(progress: &Value) -> String {
    match ProgressReport::deserialize(progress) {
        Ok(progress) => progress.to_string(),
        Err(_) => progress.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_store::records::directory::{Contents, Member};

    #[test]
    fn tree_prefix_appears_only_in_table() {
        let members = ["a", "b"].map(|name| (name.to_owned(), Member::default()));
        let leader = Some(("b".to_owned(), None));
        let contents = Contents { members: members.into(), leader, ..Contents::default() };
        let rows = rows("x", &Snapshot { contents, ..Snapshot::default() }, Order::LeaderFirst);
        assert_eq!(rows.iter().map(|row| &row["Member"]).collect::<Vec<_>>(), ["b", "a"]);
        let drawn = table("x", &rows, Order::LeaderFirst);
        assert!(drawn.contains("| b ") && drawn.contains("| + a "), "{drawn}");
        assert!(table("x", &rows, Order::ByName).contains("| a "));
    }

    #[test]
    fn members_are_grouped_by_site() {
        let mut snapshot = Snapshot::default();
        for (name, site) in
            [("a", json!(null)), ("b", json!("west")), ("c", json!("east")), ("d", json!("west"))]
        {
            snapshot.contents.update_member(name, json!({"site": site}).to_string().as_bytes());
        }
        let rows = rows("x", &snapshot, Order::ByName);
        assert_eq!(rows.iter().map(|row| &row["Member"]).collect::<Vec<_>>(), ["c", "b", "d", "a"]);
        assert!(table("x", &rows, Order::ByName).contains("| east | c "));
    }

    #[test]
    fn missing_leader_and_halted_member_are_named() {
        let mut snapshot = Snapshot::default();
        snapshot.contents.update_member("a", br#"{"state": "stopped", "needs_operator": "no pg_control"}"#);
        snapshot.contents.update_member("b", b"{}");
        let leaderless = rows("x", &snapshot, Order::ByName);
        assert_eq!(leaderless[0]["State"], "stopped");
        assert!(problems(&leaderless).starts_with("\n The cluster has no leader"));
        assert!(tsv_table(&leaderless).contains("\tyes\n"));
        snapshot.contents.leader = Some(("b".to_owned(), None));
        assert_eq!(problems(&rows("x", &snapshot, Order::ByName)), "\n a needs an operator: no pg_control");
        assert_eq!(problems(&[json!({"Member": "a", "Role": "Standby Leader"})]), "");
    }

    #[test]
    fn tsv_keeps_empty_columns() {
        let rows = [
            json!({"Cluster": "x", "Member": "a", "Host": "h:1", "Role": "Replica", "State": "streaming", "TL": 2,
                "Receive LSN": "0/3", "Receive Lag": 0, "Replay LSN": "0/3", "Replay Lag": 0}),
            json!({"Cluster": "x", "Member": "b", "Host": "h:2", "Role": "Leader", "State": "running", "TL": 2}),
        ];
        let expected = "Cluster\tMember\tHost\tRole\tState\tTL\tReceive LSN\tReceive Lag\tReplay LSN\tReplay Lag\n\
                        x\ta\th:1\tReplica\tstreaming\t2\t0/3\t0\t0/3\t0\n\
                        x\tb\th:2\tLeader\trunning\t2\t\t\t\t";
        assert_eq!(tsv_table(&rows), expected);
    }

    #[test]
    fn progress_column_is_optional() {
        let cloning = json!({"what": "copy from another member", "seconds": 9, "done_bytes": 440_401_920,
            "total_bytes": 1_048_576_000, "percent": 42, "bytes_per_second": 36_700_160, "eta_seconds": 16});
        let drawn = |progress: &Value| {
            let mut contents = Contents::default();
            let key = json!({"state": "creating replica", "progress": progress}).to_string();
            contents.update_member("a", key.as_bytes());
            contents.update_member("b", b"{}");
            let rows = rows("x", &Snapshot { contents, ..Snapshot::default() }, Order::ByName);
            assert_eq!((&rows[0]["Progress"], &rows[1]["Progress"]), (progress, &Value::Null));
            table("x", &rows, Order::ByName)
        };
        let line = "| creating replica |";
        let text = drawn(&cloning);
        assert!(
            text.contains(line) && text.contains("copy from another member, 42 %, 35 MB/s, 16 s left"),
            "{text}"
        );
        let text = drawn(&json!({"percent": 3}));
        assert!(text.contains("{\"percent\":3}"), "from another release: {text}");
        let text = drawn(&Value::Null);
        assert!(text.contains(line) && !text.contains("Progress"), "{text}");
    }
}
