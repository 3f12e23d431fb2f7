//! The checks of this crate's fuzz targets.

pub use crate::backup::fuzz_targets::{backup_catalog, backup_output};

use crate::pooler::keys;
use crate::pooler::protocol::{PoolerAnswer, PoolerReport, TEXT_CHARS_MAX, parse_report};
use crate::warming::pages::PageList;
use std::path::Component;

/// Parses the input as a list of pages. It names only files inside the data directory, and no more bytes than its size.
pub fn page_list(bytes: &[u8]) {
    let Some(list) = PageList::parse(String::from_utf8_lossy(bytes).replace(';', "\n")) else { return };
    let mut listed = 0;
    for (segment, range) in list.ranges() {
        let path = segment.path(Some).expect("a path");
        assert!(path.components().all(|part| matches!(part, Component::Normal(_))));
        listed += range.end - range.start;
    }
    assert!(listed <= list.size());
}

/// Parses the input as a pooler's key file, as its report and as the leader's answer. A key fits into a header. Any client can
/// send a report, so that is small and has no control characters.
pub fn pooler_message(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    for key in keys::lines(&text) {
        hyper::header::HeaderValue::from_str(key).expect("a valid header");
    }
    if let Some(report) = parse_report(&text) {
        assert!(
            report.open.len().max(report.stalled.len()).max(report.pools.len()) <= PoolerReport::ENTRIES_MAX
        );
        let names = report.pools.iter().flat_map(|pool| [&pool.database, &pool.user]);
        for text in names.chain([&report.name, &report.roles, &report.version]).chain(&report.problem) {
            assert!(text.chars().count() <= TEXT_CHARS_MAX && !text.contains(char::is_control));
        }
    }
    if let Ok(answer) = serde_json::from_str::<PoolerAnswer>(&text) {
        let encoded = serde_json::json!(answer);
        let again: PoolerAnswer = serde_json::from_value(encoded.clone()).expect("a valid answer");
        assert_eq!(serde_json::json!(again), encoded);
    }
}

#[test]
fn checks_hold_for_the_seeds() {
    let seeds = |name| {
        let path = format!("{}/../../tests/fuzz/seeds/{name}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect(name)
    };
    seeds("backup_catalog").lines().for_each(|line| backup_catalog(line.as_bytes()));
    seeds("backup_output").lines().for_each(|line| backup_output(line.as_bytes()));
    seeds("pooler_message").lines().for_each(|line| pooler_message(line.as_bytes()));
    seeds("page_list").lines().for_each(|line| page_list(line.as_bytes()));
}
