//! Fuzz tests: parsing arbitrary output and files of PostgreSQL must not panic or hang.

#[path = "../../fuzz/mutate.rs"]
mod mutate;

use crate::datadir::control::{SAMPLE_OUTPUT, parse};
use crate::datadir::wal_end::record;
use crate::lsn::{format_lsn, parse_lsn, segment_name, segment_start_lsn};
use mutate::fuzz;

const HISTORY: &str = "1\t0/3000000\tno recovery target specified\n\n2\t0/5000060\treason\n";

const LINES: [&str; 2] = [
    "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/03000028, prev 0/02000100, desc: x",
    "rmgr: XLOG        len (rec/tot):     24/    24, tx:          0, lsn: 0/03000110, prev 0/030000D8, desc: SWITCH ",
];

#[test]
fn pg_controldata_output_is_parsed_or_rejected() {
    fuzz(&[SAMPLE_OUTPUT], |bytes| {
        if let Some(control) = parse(&String::from_utf8_lossy(bytes)) {
            assert!(control.segment.is_power_of_two() && (1 << 20..=1 << 30).contains(&control.segment));
        }
    });
}

#[test]
fn a_history_has_no_more_timelines_than_lines() {
    fuzz(&[HISTORY, ""], crate::fuzz_targets::history_file);
}

#[test]
fn pg_waldump_record_ends_after_its_start() {
    fuzz(&LINES, |bytes| {
        let line = String::from_utf8_lossy(bytes);
        let at = line.split_once("lsn: ").and_then(|(_, at)| parse_lsn(at.split(',').next()?.trim()));
        if let Some(end) = record(&line, 1 << 24) {
            assert!(at.is_some_and(|at| at <= end), "{line}");
        }
    });
}

#[test]
fn lsns_and_segment_names_round_trip() {
    fuzz(&["FFFFFFFF/FFFFFFFF", "0/3000028", "0000000200000001000000FF"], |bytes| {
        let text = String::from_utf8_lossy(bytes);
        if let Some(lsn) = parse_lsn(&text) {
            assert_eq!(parse_lsn(&format_lsn(lsn)), Some(lsn));
            let begin = lsn & !((1 << 24) - 1);
            assert_eq!(segment_start_lsn(&segment_name(1, lsn, 1 << 24), 1 << 24), Some(begin));
        }
        for segment in [1 << 20, 1 << 24, 1 << 30] {
            let _ = segment_start_lsn(&text, segment);
        }
    });
}
