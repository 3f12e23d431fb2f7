//! `primacy history`: past timeline switches, and the transactions that they discarded.

use super::args::{FormatArgs, Output};
use super::cluster::{read_cluster, settings};
use super::failure::Failure;
use super::terminal::{cell, print, table, tsv, yaml};
use primacy_api::patroni;
use primacy_core::Lsn;
use primacy_instance::losses::LossReport;
use primacy_member::status::elections;
use primacy_store::records::snapshot::Snapshot;
use serde_json::{Value, json};

const CHANGES: [&str; 5] = ["TL", "LSN", "Reason", "Timestamp", "New Leader"];

const SWITCHES: [&str; 5] = ["TL", "LSN", "Cause", "Timestamp", "New Leader"];

/// The index of the cause, which is appended to an entry of Patroni's history.
const CAUSE: usize = CHANGES.len();

const LOSSES: [&str; 3] = ["Member", "Detected at", "Details"];

pub(super) async fn history(shown: &FormatArgs) -> Result<(), Failure> {
    let settings = settings(&shown.cluster)?;
    let snapshot = read_cluster(&settings).await?;
    let changes = changes(&snapshot);
    let losses = losses(&snapshot);
    let text = match shown.output {
        Output::Pretty => tables(&changes, &losses),
        Output::Json => document(&changes, &losses).to_string(),
        Output::Yaml => yaml(&document(&changes, &losses))?,
        // As in patronictl, TSV has only the timeline switches; the loss reports have other columns.
        Output::Tsv => tsv(&CHANGES, changes.iter().map(cells)),
    };
    print(text.trim_end_matches('\n'))
}

/// The entries of Patroni's history, each followed by its cause, or by null if none was recorded.
fn changes(snapshot: &Snapshot) -> Vec<Value> {
    let with_cause = |change: &Value| -> Value {
        let began = snapshot.view.epochs.values().find(|record| {
            let fork = record.fork.map(|fork| json!([fork.epoch, fork.lsn, record.holder]));
            fork == Some(json!([change[0], change[1], change[4]]))
        });
        let election = began
            .and_then(|record| elections::find(&snapshot.contents.notes, record.epoch))
            .unwrap_or_default();
        let mut fields: Vec<Value> = (0..CAUSE).map(|at| change[at].clone()).collect();
        // No promotion has begun the timeline of a restore or an upgrade, so only its note has the time and the member.
        for (at, noted) in [(3, election.at), (4, election.leader)] {
            if let Some(noted) = noted.filter(|_| fields[at] == "") {
                fields[at] = noted.into();
            }
        }
        fields.push(json!(election.cause));
        fields.into()
    };
    patroni::history(&snapshot.view, &snapshot.contents).iter().map(with_cause).collect()
}

/// The members' loss reports, oldest first. Invalid ones are omitted.
fn losses(snapshot: &Snapshot) -> Vec<LossReport> {
    let notes = snapshot.contents.notes.iter().filter(|(key, _)| key.starts_with("losses/"));
    let mut losses: Vec<LossReport> =
        notes.filter_map(|(_, note)| serde_json::from_value(note.clone()).ok()).collect();
    losses.sort_by(|a, b| a.at.cmp(&b.at));
    losses
}

/// The JSON and YAML output. Timeline switches use patronictl's column names.
fn document(changes: &[Value], losses: &[LossReport]) -> Value {
    let named = |change: &Value| -> Value {
        CHANGES
            .iter()
            .chain(&["Cause"])
            .enumerate()
            .map(|(at, name)| ((*name).to_owned(), change[at].clone()))
            .collect()
    };
    json!({"history": changes.iter().map(named).collect::<Vec<_>>(), "losses": losses})
}

fn cells(change: &Value) -> Vec<String> {
    (0..CHANGES.len()).map(|at| cell(&change[at])).collect()
}

fn tables(changes: &[Value], losses: &[LossReport]) -> String {
    let switch = |change: &Value| {
        let lsn = change[1].as_u64().map_or_else(|| cell(&change[1]), |lsn| Lsn(lsn).to_string());
        let cause = change[CAUSE].as_str().unwrap_or("unknown").to_owned();
        vec![cell(&change[0]), lsn, cause, cell(&change[3]), cell(&change[4])]
    };
    let switches = table(&SWITCHES, changes.iter().map(switch));
    if losses.is_empty() {
        return format!(
            "{switches}\nNo loss reported so far; a former primary reports its lost transactions when it rejoins"
        );
    }
    let loss = |report: &LossReport| vec![report.member.clone(), report.at.clone(), report.to_string()];
    let diverged = table(&LOSSES, losses.iter().map(loss));
    format!("{switches}\nDiverged transactions:\n{diverged}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_store::records::directory::Contents;

    #[test]
    fn formats_switches_and_losses() {
        let end = json!({"timeline": 1, "lsn": "0/5008A10"});
        let loss = json!({"member": "a", "at": "2026", "fork": {"timeline": 1, "lsn": "0/5000060"}, "end": end,
            "bytes": 35_248, "transactions": 12, "listed": [], "between": null, "prepared": 0, "relations": null,
            "missing": []});
        let notes = [
            ("losses/1-a-5008A10".to_owned(), loss),
            ("losses/2-b-1".to_owned(), json!("garbage")),
            ("volumes/a".to_owned(), json!({})),
        ];
        let history = vec![json!([1, 83_886_176, "why", "then", "b"])];
        let contents = Contents { notes: notes.into(), history, ..Contents::default() };
        let snapshot = Snapshot { contents, ..Snapshot::default() };
        let changes = changes(&snapshot);
        let losses = losses(&snapshot);
        let drawn = tables(&changes, &losses);
        assert!(drawn.contains("| 1  | 0/5000060 | unknown | then      | b          |"), "{drawn}");
        assert!(
            drawn.contains("12 transactions in 34 kB of WAL from 0/5000060 to 0/5008A10 on timeline 1"),
            "{drawn}"
        );
        let lines = tsv(&CHANGES, changes.iter().map(cells));
        assert_eq!(lines, "TL\tLSN\tReason\tTimestamp\tNew Leader\n1\t83886176\twhy\tthen\tb");
        let document = document(&changes, &losses);
        assert_eq!(document["history"][0]["New Leader"], "b");
        assert_eq!(document["losses"].as_array().map(Vec::len), Some(1));
        assert_eq!(document["losses"][0]["end"], end);
        assert!(tables(&changes, &[]).ends_with(
            "No loss reported so far; a former primary reports its lost transactions when it rejoins"
        ));
    }
}
