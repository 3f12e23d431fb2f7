//! Reads the loss reports that members publish in etcd after discarding diverged WAL.
//!
//! A report gives the position at which a data directory diverged, the end of its WAL and the number of
//! transactions committed in between. A member that never rejoined publishes no report.

use anyhow::Result;
use serde::Serialize;
use serde_json::Value;

use crate::analysis::EpochLoss;
use crate::client::Etcd;

/// The etcd key prefix of the loss reports.
const PREFIX: &str = "/service/lab/primacy/losses/";

/// The allowed distance in bytes between a row's recorded WAL position and its commit record, which is
/// written later.
const COMMIT_BYTES: u64 = 8_192;

/// A member's report of discarded WAL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LossReport {
    /// The member that discarded the WAL.
    pub member: String,
    /// The start of the discarded WAL, as timeline and byte position.
    pub from: (u32, u64),
    /// The end of the discarded WAL, as timeline and byte position.
    pub to: (u32, u64),
    /// The number of transactions committed in the discarded WAL.
    pub transactions: u64,
}

/// Reads all loss reports from etcd, skipping those that cannot be parsed.
pub(super) fn reports(etcd: &Etcd) -> Result<Vec<LossReport>> {
    let all = etcd.values(PREFIX)?;
    Ok(all.iter().filter_map(|(_, text)| read(text)).collect())
}

fn read(text: &str) -> Option<LossReport> {
    let value: Value = serde_json::from_str(text).ok()?;
    Some(LossReport {
        member: value["member"].as_str()?.to_owned(),
        from: position(&value["fork"])?,
        to: position(&value["end"])?,
        transactions: value["transactions"].as_u64()?,
    })
}

fn position(value: &Value) -> Option<(u32, u64)> {
    let (high, low) = value["lsn"].as_str()?.split_once('/')?;
    let half = |text| u64::from_str_radix(text, 16).ok();
    Some((value["timeline"].as_u64()? as u32, (half(high)? << 32) | half(low)?))
}

/// Whether the reports account for all lost rows of an epoch; `None` if no report concerns that epoch.
pub(super) fn covers(reports: &[LossReport], loss: &EpochLoss) -> Option<bool> {
    let of_epoch = |report: &&LossReport| (report.from.0..=report.to.0).contains(&loss.epoch);
    let of_epoch: Vec<&LossReport> = reports.iter().filter(of_epoch).collect();
    let from = of_epoch.iter().map(|report| report.from.1).min()?;
    let to = of_epoch.iter().map(|report| report.to.1).max()?;
    let transactions: u64 = of_epoch.iter().map(|report| report.transactions).sum();
    let (first, last) = loss.positions;
    Some(first + COMMIT_BYTES >= from && last <= to && loss.rows as u64 <= transactions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Host;
    use crate::system::time::Timestamp;

    const REPORT: &str = r#"{"member":"h1","at":"2026","fork":{"timeline":3,"lsn":"0/186A0"},
        "end":{"timeline":3,"lsn":"0/30D40"},"bytes":100000,"transactions":2,"listed":[],"missing":[]}"#;

    fn loss(first: u64, last: u64) -> EpochLoss {
        EpochLoss {
            epoch: 3,
            host: Host(1),
            rows: 2,
            from: Timestamp(1),
            to: Timestamp(2),
            positions: (first, last),
            failover: None,
            holes: 0,
        }
    }

    #[test]
    fn reports_must_cover_lost_rows() {
        let report = read(REPORT).expect("a report");
        assert_eq!((report.from, report.to, report.transactions), ((3, 100_000), (3, 200_000), 2));
        let reports = [report];
        assert_eq!(covers(&reports, &loss(99_000, 190_000)), Some(true));
        assert_eq!(covers(&reports, &loss(50_000, 190_000)), Some(false));
        assert_eq!(covers(&reports, &loss(150_000, 200_001)), Some(false));
        assert_eq!(covers(&reports, &EpochLoss { rows: 3, ..loss(150_000, 160_000) }), Some(false));
        assert_eq!(covers(&reports, &EpochLoss { epoch: 4, ..loss(150_000, 160_000) }), None);
    }

    #[test]
    fn parses_lsn_as_two_hex_numbers() {
        let at = |lsn: &str| position(&serde_json::json!({ "timeline": 1, "lsn": lsn }));
        assert_eq!(at("1/A"), Some((1, 0x1_0000_000A)));
        assert_eq!((at("10"), at("x/1")), (None, None));
    }
}
