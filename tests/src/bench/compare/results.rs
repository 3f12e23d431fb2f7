//! The raw results, as they are stored in JSON.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::row::Row;
use crate::bench::system::System;

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sample {
    /// Seconds, or percent of one core.
    pub value: f64,
    /// The phases, and further figures of the run.
    pub details: BTreeMap<String, f64>,
    /// The number of acknowledged rows that were checked.
    pub acknowledged: u64,
    /// The number of these that the final primary lacks.
    pub lost: u64,
    /// The hosts involved and the time of day, to find the run in the logs.
    pub note: String,
}

impl Sample {
    /// A figure of `details`; zero if the run has none.
    pub(super) fn detail(&self, name: &str) -> f64 {
        self.details.get(name).copied().unwrap_or_default()
    }
}

/// Pairs the names of phases with their lengths.
pub(super) fn named(names: &[&str], values: Vec<f64>) -> BTreeMap<String, f64> {
    names.iter().map(|name| (*name).to_owned()).zip(values).collect()
}

/// The middle value, or the mean of the two middle ones.
pub(super) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    Some((sorted[sorted.len().checked_sub(1)? / 2] + sorted[sorted.len() / 2]) / 2.0)
}

/// All runs of one row on one system.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Series {
    pub row: Row,
    pub system: System,
    /// The versions, settings and options with which it was measured.
    pub conditions: String,
    pub samples: Vec<Sample>,
    /// The baseline's run for each sample, if there is a baseline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub baseline: Vec<Sample>,
    /// The errors of runs that produced no sample.
    pub failures: Vec<String>,
}

impl Series {
    /// A series without runs.
    pub(super) fn new(row: Row, system: System, conditions: String) -> Series {
        Series { row, system, conditions, samples: Vec::new(), baseline: Vec::new(), failures: Vec::new() }
    }

    /// The median run, or the mean of the two middle runs. Unlike medians of each phase, its phases add up to its value.
    pub(super) fn median(&self) -> Option<Sample> {
        let mut sorted: Vec<&Sample> = self.samples.iter().collect();
        sorted.sort_by(|a, b| a.value.total_cmp(&b.value));
        let (low, high) = (sorted.get(sorted.len().checked_sub(1)? / 2)?, sorted[sorted.len() / 2]);
        let details =
            low.details.iter().map(|(name, value)| (name.clone(), (value + high.detail(name)) / 2.0));
        Some(Sample {
            value: (low.value + high.value) / 2.0,
            details: details.collect(),
            ..Sample::default()
        })
    }

    /// The lowest and the highest value.
    pub(super) fn range(&self) -> (f64, f64) {
        let values = || self.samples.iter().map(|sample| sample.value);
        (values().fold(f64::INFINITY, f64::min), values().fold(0.0, f64::max))
    }

    /// Whether every run succeeded without losing a row.
    pub(super) fn passed(&self) -> bool {
        self.failures.is_empty() && self.samples.iter().chain(&self.baseline).all(|sample| sample.lost == 0)
    }
}

/// All series, sorted by row and system.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Results {
    pub series: Vec<Series>,
}

impl Results {
    /// Reads the JSON of an earlier run.
    pub(super) fn read(path: &Path) -> Result<Results> {
        let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
        serde_json::from_slice(&bytes).with_context(|| format!("{} is not a bench.json", path.display()))
    }

    /// Adds a series, in place of an earlier one for the same row and system.
    pub(super) fn insert(&mut self, series: Series) {
        self.series.retain(|other| (other.row, other.system) != (series.row, series.system));
        self.series.push(series);
        self.series.sort_by_key(|series| (series.row, series.system));
    }

    /// The series to show in a cell. Only Patroni has a separate setting for a restart in place, so that row repeats
    /// Primacy's crash runs.
    pub(super) fn get(&self, row: Row, system: System) -> Option<&Series> {
        let row = if (row, system) == (Row::CrashRestart, System::Primacy) { Row::CrashPgbench } else { row };
        self.series
            .iter()
            .find(|series| (series.row, series.system) == (row, system) && !series.samples.is_empty())
    }

    /// The rows that have a sample.
    pub(super) fn rows(&self) -> Vec<Row> {
        let measured = self.series.iter().filter(|series| !series.samples.is_empty());
        let mut rows: Vec<Row> = measured.map(|series| series.row).collect();
        rows.dedup();
        rows
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::bench::compare::row::OUTAGE_PHASES;

    pub(crate) fn series(row: Row, system: System, values: &[f64]) -> Series {
        let sample = |value: &f64| Sample {
            value: *value,
            details: named(&OUTAGE_PHASES, vec![value / 4.0; 4]),
            ..Sample::default()
        };
        Series { samples: values.iter().map(sample).collect(), ..Series::new(row, system, String::new()) }
    }

    #[test]
    fn the_median_has_the_phases_of_the_middle_runs() {
        let median = |values| series(Row::NetsplitIdle, System::Primacy, values).median();
        let figures = |values| median(values).map(|sample| (sample.value, sample.detail("election")));
        assert_eq!(figures(&[9.0, 1.0, 2.0]), Some((2.0, 0.5)));
        assert_eq!(figures(&[9.0, 1.0, 2.0, 6.0]), Some((4.0, 1.0)));
        assert_eq!(figures(&[]), None);
    }

    #[test]
    fn a_new_series_replaces_only_its_own_cell() {
        let mut results = Results::default();
        for (system, value) in [(System::Patroni, 20.0), (System::Primacy, 2.0), (System::Primacy, 1.0)] {
            results.insert(series(Row::NetsplitIdle, system, &[value]));
        }
        let values: Vec<f64> = results.series.iter().map(|series| series.samples[0].value).collect();
        assert_eq!(values, [1.0, 20.0]);
    }
}
