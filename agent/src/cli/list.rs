//! `primacy list` and `primacy topology`.

use super::{Code, Failure, Found, ListArgs, Output, cell, find, print, printed, settings, tsv};
use crate::config::Address;
use crate::control::pause;
use crate::control::switchover::ScheduledSwitchover;
use crate::instance::progress::ProgressReport;
use crate::patroni;
use crate::store::dynamic::Section;
use comfy_table::{CellAlignment, Table, presets};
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
    let Some(every) = args.every.or(args.again.then_some(2)) else {
        return print(&shown(args, order).await?);
    };
    let mut stdout = std::io::stdout();
    let clear = if stdout.is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    loop {
        let text = shown(args, order).await.unwrap_or_else(|Failure(_, why)| why);
        if let Err(error) = writeln!(stdout, "{clear}{text}") {
            return printed(Err(error));
        }
        tokio::time::sleep(Duration::from_secs(every.into())).await;
    }
}

async fn shown(args: &ListArgs, order: Order) -> Result<String, Failure> {
    let shown = &args.shown;
    let settings = settings(&shown.cluster)?;
    let found = find(&settings).await?;
    let mut rows = rows(&settings.scope, &found, order);
    for row in rows.iter_mut().filter(|_| args.extended).filter_map(Value::as_object_mut) {
        for column in COLUMNS {
            row.entry(column).or_insert(json!(""));
        }
    }
    let time =
        if args.timestamp { format!("{}\n", jiff::Zoned::now().strftime("%F %T")) } else { String::new() };
    let text = match shown.output {
        Output::Pretty => {
            let planned = found.contents.planned.as_ref().map(planned).unwrap_or_default();
            let dynamic = found.contents.dynamic.borrow();
            let paused = dynamic.as_ref().map(|stored| paused(&stored.section)).unwrap_or_default();
            table(&settings.scope, &rows, order) + &archive_errors(&rows) + &paused + &planned
        }
        Output::Json => Value::Array(rows).to_string(),
        Output::Yaml => {
            serde_saphyr::to_string(&rows).map_err(|error| Failure(Code::NotDone, error.to_string()))?
        }
        Output::Tsv => lines(&rows),
    };
    // A tab at the end belongs to an empty value.
    Ok(time + text.trim_end_matches('\n'))
}

/// An archive lag below this many seconds is normal.
const ARCHIVE_LAG_SHOWN: u64 = 10;

const COLUMNS: [&str; 15] = [
    "Member",
    "Host",
    "Role",
    "State",
    "TL",
    "Receive LSN",
    "Receive Lag",
    "Replay LSN",
    "Replay Lag",
    "Progress",
    "Pending restart",
    "Scheduled restart",
    "Tags",
    "Guard",
    "Archive",
];

/// A map for each member, with patronictl's names. Lags are in megabytes.
fn rows(scope: &str, found: &Found, order: Order) -> Vec<Value> {
    let leader = found.contents.leader.as_ref().map(|(name, _)| name.as_str());
    let cluster = patroni::cluster(scope, &found.contents, &found.view, leader, Some(found.end));
    let mut members = cluster["members"].as_array().cloned().unwrap_or_default();
    let leads = |member: &Value| member["role"] == "leader";
    if order == Order::LeaderFirst {
        members.sort_by_key(|member| !leads(member));
    }
    let row = |member: &Value| {
        let host = match (member["host"].as_str(), member["port"].as_u64().map(u16::try_from)) {
            (Some(host), Some(Ok(port))) => Address { host: host.to_owned(), port }.to_string(),
            (_, _) => String::new(),
        };
        let role = match member["role"].as_str() {
            Some("leader") => "Leader",
            Some("sync_standby") => "Sync Standby",
            Some("quorum_standby") => "Quorum Standby",
            _ => "Replica",
        };
        let (name, state) = (&member["name"], &member["state"]);
        let mut row = json!({"Cluster": scope, "Member": name, "Host": host, "Role": role, "State": state});
        row["TL"] = member["timeline"].clone();
        for (field, title) in [("progress", "Progress"), ("tags", "Tags"), ("guard", "Guard")] {
            if !member[field].is_null() {
                row[title] = member[field].clone();
            }
        }
        if let Some(settings) = member["pending_restart_reason"].as_object() {
            row["Pending restart"] = json!(settings.keys().cloned().collect::<Vec<_>>().join(", "));
        }
        if let Some(scheduled) = member["scheduled_restart"]["schedule"].as_str() {
            row["Scheduled restart"] = json!(scheduled);
        }
        let archive = &member["archive"];
        if archive["error"].is_string() || archive["lag_seconds"].as_u64() >= Some(ARCHIVE_LAG_SHOWN) {
            row["Archive"] = archive.clone();
        }
        if !leads(member) {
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
    members.iter().map(row).collect()
}

/// Progress is worth a column only where there is any, and a guard where one is weak.
fn columns(rows: &[Value]) -> Vec<&'static str> {
    let is_shown = |column: &&str| match *column {
        "Progress" | "Pending restart" | "Scheduled restart" | "Tags" | "Guard" | "Archive" => {
            rows.iter().any(|row| !row[*column].is_null())
        }
        _ => true,
    };
    COLUMNS.into_iter().filter(is_shown).collect()
}

fn cells(row: &Value, columns: &[&str]) -> Vec<String> {
    let shown = |column: &&str| match &row[*column] {
        progress @ Value::Object(_) if *column == "Progress" => in_a_line(progress),
        archive @ Value::Object(_) if *column == "Archive" => {
            let error = if archive["error"].is_string() { "error, " } else { "" };
            format!("{error}{} pending, {} s", archive["pending_files"], archive["lag_seconds"])
        }
        other => cell(other),
    };
    columns.iter().map(shown).collect()
}

/// For programs, as patronictl has it: with the cluster in each line.
fn lines(rows: &[Value]) -> String {
    let columns = [vec!["Cluster"], columns(rows)].concat();
    tsv(&columns, rows.iter().map(|row| cells(row, &columns)))
}

fn table(scope: &str, rows: &[Value], order: Order) -> String {
    let mut table = Table::new();
    let columns = columns(rows);
    table.load_style(presets::ASCII_FULL_CONDENSED).set_header(&columns);
    for row in rows {
        let mut cells = cells(row, &columns);
        if order == Order::LeaderFirst && row["Role"] != "Leader" {
            cells[0].insert_str(0, "+ ");
        }
        table.add_row(cells);
    }
    for column in [4, 6, 8] {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    format!("Cluster: {scope}\n{table}")
}

fn archive_errors(rows: &[Value]) -> String {
    let line = |row: &Value| {
        Some(format!("\n WAL archive on {}: {}", cell(&row["Member"]), row["Archive"]["error"].as_str()?))
    };
    rows.iter().filter_map(line).collect()
}

/// As patronictl has it below the table, and what it doesn't know.
fn paused(dynamic: &Section) -> String {
    let Some((until, reason)) = pause::described(dynamic) else { return String::new() };
    let until = until.map(|until| format!(" until {until}")).unwrap_or_default();
    let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("\n Maintenance mode: on{until}{reason}")
}

/// As patronictl has it below the table.
fn planned(planned: &ScheduledSwitchover) -> String {
    let at = planned.at.map(|at| format!("\n Switchover scheduled at: {at}"));
    let from = planned.leader.as_ref().map(|name| format!("\n                    from: {name}"));
    let to = planned.candidate.as_ref().map(|name| format!("\n                      to: {name}"));
    at.map(|at| [Some(at), from, to].into_iter().flatten().collect()).unwrap_or_default()
}

/// What another version of the agent has written may not be known here.
fn in_a_line(progress: &Value) -> String {
    match ProgressReport::deserialize(progress) {
        Ok(progress) => progress.to_string(),
        Err(_) => progress.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::directory::{Contents, Member};
    use primacy_core::Lsn;
    use primacy_core::store::View;

    #[test]
    fn the_tree_is_drawn_for_people_only() {
        let members = ["a", "b"].map(|name| (name.to_owned(), Member::default()));
        let leader = Some(("b".to_owned(), None));
        let contents = Contents { members: members.into(), leader, ..Contents::default() };
        let rows = rows("x", &Found { contents, end: Lsn(0), view: View::default() }, Order::LeaderFirst);
        assert_eq!(rows.iter().map(|row| &row["Member"]).collect::<Vec<_>>(), ["b", "a"]);
        let drawn = table("x", &rows, Order::LeaderFirst);
        assert!(drawn.contains("| b ") && drawn.contains("| + a "), "{drawn}");
        assert!(table("x", &rows, Order::ByName).contains("| a "));
    }

    #[test]
    fn programs_get_a_line_for_each_member_with_all_its_tabs() {
        let rows = [
            json!({"Cluster": "x", "Member": "a", "Host": "h:1", "Role": "Replica", "State": "streaming", "TL": 2,
                "Receive LSN": "0/3", "Receive Lag": 0, "Replay LSN": "0/3", "Replay Lag": 0}),
            json!({"Cluster": "x", "Member": "b", "Host": "h:2", "Role": "Leader", "State": "running", "TL": 2}),
        ];
        let expected = "Cluster\tMember\tHost\tRole\tState\tTL\tReceive LSN\tReceive Lag\tReplay LSN\tReplay Lag\n\
                        x\ta\th:1\tReplica\tstreaming\t2\t0/3\t0\t0/3\t0\n\
                        x\tb\th:2\tLeader\trunning\t2\t\t\t\t";
        assert_eq!(lines(&rows), expected);
    }

    #[test]
    fn progress_has_a_column_while_there_is_any() {
        let copies = json!({"what": "copy from another member", "seconds": 9, "done_bytes": 440_401_920,
            "total_bytes": 1_048_576_000, "percent": 42, "bytes_per_second": 36_700_160, "eta_seconds": 16});
        let drawn = |progress: &Value| {
            let mut contents = Contents::default();
            let key = json!({"state": "creating replica", "progress": progress}).to_string();
            contents.see_member("a", key.as_bytes());
            contents.see_member("b", b"{}");
            let rows = rows("x", &Found { contents, end: Lsn(0), view: View::default() }, Order::ByName);
            assert_eq!((&rows[0]["Progress"], &rows[1]["Progress"]), (progress, &Value::Null));
            table("x", &rows, Order::ByName)
        };
        let line = "| creating replica |";
        let text = drawn(&copies);
        assert!(
            text.contains(line) && text.contains("copy from another member, 42 %, 35 MB/s, 16 s left"),
            "{text}"
        );
        let text = drawn(&json!({"percent": 3}));
        assert!(text.contains("{\"percent\":3}"), "of another version: {text}");
        let text = drawn(&Value::Null);
        assert!(text.contains(line) && !text.contains("Progress"), "{text}");
    }
}
