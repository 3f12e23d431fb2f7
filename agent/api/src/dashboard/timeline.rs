//! The leader changes in `GET /ui/state`, with their causes and the WAL that they discarded.

use primacy_core::event::Eligibility;
use primacy_core::store::View;
use primacy_core::{Epoch, Position, lineage};
use primacy_instance::losses::LossReport;
use primacy_member::status::elections::{self, Election};
use primacy_store::records::directory::Contents;
use serde::Deserialize as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// How many of the newest changes are listed. `primacy history` has all.
const ENTRIES_MAX: usize = 50;

/// One leader change, as far as the store's records describe it.
#[derive(Default)]
struct Change {
    fork: Option<Position>,
    leader: Option<String>,
    at: Option<String>,
}

/// The changes, newest first, and the loss reports that belong to none of them.
pub(super) fn build(view: &View, contents: &Contents) -> (Vec<Value>, Vec<Value>) {
    let changes = changes(view, contents);
    let notes = contents.notes.iter().filter(|(key, _)| key.starts_with("losses/"));
    let mut reports: Vec<_> = notes.filter_map(|(_, note)| LossReport::deserialize(note).ok()).collect();
    reports.sort_by(|a, b| b.at.cmp(&a.at));
    let entry = |(epoch, change): (&Epoch, &Change)| {
        let election = elections::find(&contents.notes, *epoch).unwrap_or_default();
        let parent = change.fork.map(|fork| fork.epoch);
        let own: Vec<_> = reports.iter().filter(|report| belongs_to(report, change)).collect();
        let is_intact =
            parent.is_some_and(|parent| elections::rejoined_intact(&contents.notes, parent, &election));
        json!({
            "timeline": change.fork.map(|_| epoch),
            "lsn": change.fork.map(|fork| fork.lsn.to_string()),
            "at": change.at.as_ref().or(election.at.as_ref()),
            "from": parent.and_then(|parent| changes.get(&parent)?.leader.as_ref()).or(election.from.as_ref()),
            "to": change.leader.as_ref().or(election.leader.as_ref()),
            "cause": if parent == Some(Epoch(0)) { Some("bootstrap") } else { election.cause.as_deref() },
            "trigger": election.trigger,
            "reason": parent.and_then(|parent| elections::end_reason(&contents.notes, parent)),
            "loss": if election.standby_cluster { "standby_cluster" } else { verdict(&election, &own, is_intact) },
            "reports": own.into_iter().map(report).collect::<Vec<_>>(),
        })
    };
    let others = reports.iter().filter(|report| !changes.values().any(|change| belongs_to(report, change)));
    (
        changes.iter().rev().take(ENTRIES_MAX).map(entry).collect(),
        others.take(ENTRIES_MAX).map(report).collect(),
    )
}

/// The changes by the epoch that they began: those that lead to the newest timeline, and those of a standby cluster,
/// which begin no timeline.
fn changes(view: &View, contents: &Contents) -> BTreeMap<Epoch, Change> {
    let mut changes = BTreeMap::new();
    // An adoption or a rebuild of the store records earlier epochs without their leader. Patroni's history may have it.
    let describe = |fork: Option<Position>, leader: &str| {
        let is_same = |line: &&Value| fork.is_some_and(|at| line[0] == at.epoch.0 && line[1] == at.lsn.0);
        let line = contents.history.iter().find(is_same).unwrap_or(&Value::Null);
        let given = |text: Option<&str>| text.filter(|text| !text.is_empty()).map(str::to_owned);
        Change { fork, leader: given(Some(leader)).or(given(line[4].as_str())), at: given(line[3].as_str()) }
    };
    let path = view.epochs.keys().rev().find_map(|epoch| lineage::path(view, *epoch)).unwrap_or_default();
    for record in path.iter().filter_map(|(epoch, _)| view.epochs.get(epoch)) {
        changes.insert(record.epoch, describe(record.fork, record.holder.as_str()));
    }
    for epoch in elections::in_standby_cluster(&contents.notes) {
        changes.entry(epoch).or_default();
    }
    changes
}

fn belongs_to(report: &LossReport, change: &Change) -> bool {
    let diverged = report.loss.fork;
    change.fork.is_some_and(|fork| (fork.epoch.0, fork.lsn.0) == (diverged.timeline, diverged.lsn))
}

/// The answer to "were commits lost?". Only the former primary can show that none were in an asynchronous failover, because
/// a standby's report covers just the WAL that reached it.
fn verdict(election: &Election, reports: &[&LossReport], is_intact: bool) -> &'static str {
    let is_affected = |report: &&LossReport| report.loss.transactions + report.loss.prepared > 0;
    let is_complete = |report: &&LossReport| {
        Some(&report.member) == election.from.as_ref() && report.loss.missing.is_empty()
    };
    let is_synchronous = matches!(election.grounds, Some(Eligibility::Sealed | Eligibility::Complete));
    if reports.iter().any(is_affected) {
        if is_synchronous { "unacknowledged" } else { "lost" }
    } else if is_intact
        || reports.iter().any(is_complete)
        || matches!(election.cause.as_deref(), Some("switchover" | elections::UPGRADE))
    {
        "none"
    } else if election.grounds == Some(Eligibility::Leader) {
        "same_data"
    } else if is_synchronous {
        "none_acknowledged"
    } else {
        "unknown"
    }
}

fn report(report: &LossReport) -> Value {
    json!({
        "member": report.member,
        "at": report.at,
        "transactions": report.loss.transactions + report.loss.prepared,
        "bytes": report.loss.bytes,
        "text": report.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::store::{EpochRecord, Record};
    use primacy_core::{Lsn, Nonce, Revision};

    /// The timeline after `a` has led epoch 1 and `b` has taken over at LSN 0/100, with these notes.
    fn timeline(notes: Value) -> (Vec<Value>, Vec<Value>) {
        let mut view = View::default();
        for (epoch, holder, lsn) in [(1, "a", 0), (2, "b", 0x100)] {
            let fork = Some(Position { epoch: Epoch(epoch - 1), lsn: Lsn(lsn) });
            let record = EpochRecord {
                epoch: Epoch(epoch),
                holder: holder.into(),
                nonce: Nonce(1),
                fork,
                checkpointed: true,
            };
            view.put(Record::Epoch(record), Revision(epoch.into()));
        }
        build(
            &view,
            &Contents { notes: serde_json::from_value(notes).expect("an object"), ..Contents::default() },
        )
    }

    fn loss(member: &str, fork: &str, transactions: u64) -> Value {
        let at = |lsn: &str| json!({"timeline": 1, "lsn": lsn});
        json!({
            "member": member, "at": "2026-01-01T00:00:00Z", "fork": at(fork), "end": at("0/900"), "bytes": 2048,
            "transactions": transactions, "listed": [], "prepared": 0, "missing": [],
        })
    }

    #[test]
    fn loss_is_unknown_without_evidence() {
        let rejoined = |data_dir: u64| ("elections/1/rejoin", json!({"data_dir": data_dir}));
        let reported = |member, transactions| ("losses/1", loss(member, "0/100", transactions));
        for (grounds, evidence, expected) in [
            ("listed", None, "unknown"),
            ("listed", Some(rejoined(7)), "none"),
            ("listed", Some(rejoined(8)), "unknown"),
            ("listed", Some(reported("a", 0)), "none"),
            ("listed", Some(reported("c", 0)), "unknown"),
            ("listed", Some(reported("c", 3)), "lost"),
            ("pledged", None, "none_acknowledged"),
            ("pledged", Some(reported("a", 3)), "unacknowledged"),
            ("consented", Some(reported("a", 3)), "lost"),
        ] {
            let election = json!({"cause": "failover", "grounds": grounds, "from": "a", "from_data_dir": 7});
            let notes = [("elections/2", election)].into_iter().chain(evidence.clone()).collect();
            assert_eq!(timeline(notes).0[0]["loss"], expected, "{grounds} {evidence:?}");
        }
    }

    #[test]
    fn notes_of_earlier_releases_and_unrelated_reports_are_shown() {
        let (changes, others) =
            timeline(json!({"elections/2": {"cause": "failover"}, "losses/1": loss("c", "0/50", 1)}));
        let row = |change: &Value| json!([change["from"], change["to"], change["cause"], change["trigger"]]);
        assert_eq!(row(&changes[0]), json!(["a", "b", "failover", null]));
        assert_eq!(row(&changes[1]), json!([null, "a", "bootstrap", null]));
        assert_eq!((&changes[0]["loss"], &others[0]["member"]), (&json!("unknown"), &json!("c")));
    }
}
