//! Formats the results as Markdown.

use std::collections::BTreeMap;

use super::results::{Results, Sample, Series, median};
use super::row::{FORMER_RATE, OUTAGE_PHASES, RAMP, RAMP_UNFINISHED, REJOIN_PHASES, Row};
use super::{cpu, return_pause, throughput, warming};
use crate::bench::system::System;

/// All tables, followed by the conditions of the measurements.
pub(crate) fn markdown(results: &Results) -> String {
    let sections = [
        summary(results),
        against_baseline(results),
        ramps(results, "From the start of the outage to 80 % of the throughput", |run| {
            run.value + run.detail(RAMP)
        }),
        ramps(results, "From the end of the outage to 80 % of the throughput", |run| run.detail(RAMP)),
        details(results, "Outage of the median run, in seconds", &OUTAGE_PHASES, |row| {
            row.is_outage() || row.with_agents().is_some()
        }),
        details(results, "Before the fault of the median run", &[FORMER_RATE], |row| row.has_ramp()),
        details(results, "Median rejoin, in seconds", &REJOIN_PHASES, |row| {
            matches!(row, Row::RejoinAgent | Row::RejoinDirect)
        }),
        details(results, "Percent of one core, per host", &cpu::DETAILS, |row| row == Row::Cpu),
        details(results, "The median run", &return_pause::DETAILS, |row| row == Row::ReturnPause),
        details(
            results,
            "The median run; CPU in percent of one core, per host",
            &throughput::DETAILS,
            Row::is_throughput,
        ),
        details(results, "The median run", &warming::DETAILS, |row| row == Row::Warming),
        notes(results),
    ];
    sections.into_iter().filter(|section| !section.is_empty()).collect::<Vec<_>>().join("\n")
}

/// A figure with three significant digits, but at most three decimals.
pub(super) fn figure(value: f64) -> String {
    let decimals = [100.0, 10.0, 1.0].into_iter().position(|limit| value >= limit).unwrap_or(3);
    format!("{value:.decimals$}")
}

fn summary(results: &Results) -> String {
    let mut text = String::from("| Median (min to max) | Patroni | Primacy | Ratio |\n|---|--:|--:|--:|\n");
    let median = |row, system| Some(results.get(row, system)?.median()?.value);
    for row in results.rows() {
        let [patroni, primacy] =
            [System::Patroni, System::Primacy].map(|system| results.get(row, system).map(cell));
        let ratio = |a: Option<f64>, b: Option<f64>| Some(a? / b?);
        let (own, other) = (median(row, System::Primacy), median(row, System::Patroni));
        let ratio = match row {
            Row::RejoinAgent => ratio(own, median(Row::RejoinDirect, System::Primacy))
                .map(|it| format!("{it:.2} of the direct steps")),
            Row::SwitchoverDirect | Row::CrashDirect => {
                ratio(row.with_agents().and_then(|row| median(row, System::Primacy)), own)
                    .map(|it| format!("Primacy takes {it:.2} times as long"))
            }
            Row::Cpu | Row::ReturnPause => ratio(own, other).map(|it| format!("{it:.2} of Patroni's")),
            _ => ratio(other, own).map(|it| format!("{it:.1} times as fast")),
        };
        let cells = [patroni, primacy, ratio].map(Option::unwrap_or_default);
        text += &format!("| {} | {} |\n", row.title(), cells.join(" | "));
    }
    text
}

/// Compares each value and each detail with the baseline's. The ratios are those of adjacent runs.
fn against_baseline(results: &Results) -> String {
    let mut lines = String::new();
    for series in &results.series {
        let Some(first) = series.baseline.first() else { continue };
        lines += &paired_line(series, series.row.title(), |run| run.value);
        for name in first.details.keys() {
            lines += &paired_line(series, &format!("— {name}"), |run| run.detail(name));
        }
    }
    if lines.is_empty() {
        return lines;
    }
    format!("| Median (min to max) | Baseline | Tested | Ratio in each pair |\n|---|--:|--:|--:|\n{lines}")
}

fn paired_line(series: &Series, title: &str, value: impl Fn(&Sample) -> f64) -> String {
    let baseline: Vec<f64> = series.baseline.iter().map(&value).collect();
    let tested: Vec<f64> = series.samples.iter().map(&value).collect();
    let mut ratios = Vec::new();
    let mut above_zero = 0;
    for (own, other) in tested.iter().zip(&baseline) {
        if *other > 0.0 {
            ratios.push(own / other);
        } else if *own > 0.0 {
            above_zero += 1;
        } else {
            ratios.push(1.0);
        }
    }
    let remark =
        if above_zero > 0 { format!("; in {above_zero}, only the baseline is 0") } else { String::new() };
    format!("| {title} | {} | {} | {}{remark} |\n", spread(&baseline), spread(&tested), spread(&ratios))
}

/// The median and the range; empty if there is no value.
fn spread(values: &[f64]) -> String {
    let Some(middle) = median(values.iter().copied()) else { return String::new() };
    let min = values.iter().copied().fold(f64::INFINITY, f64::min);
    let max = values.iter().copied().fold(0.0, f64::max);
    format!("{} ({} to {})", figure(middle), figure(min), figure(max))
}

/// Compares the `seconds` of the runs at production size. Their median can be from another run than that of the outage.
fn ramps(results: &Results, title: &str, seconds: fn(&Sample) -> f64) -> String {
    let mut lines = String::new();
    for row in results.rows().into_iter().filter(|row| row.has_ramp()) {
        let [(patroni, other), (primacy, own)] = [System::Patroni, System::Primacy].map(|system| {
            let Some(mut series) = results.get(row, system).cloned() else { return (String::new(), 0.0) };
            series.samples.iter_mut().for_each(|run| run.value = seconds(run));
            let remark = match series.samples.iter().filter(|run| run.detail(RAMP_UNFINISHED) > 0.0).count() {
                0 => String::new(),
                runs => format!("; {runs} ended below 80 %"),
            };
            (cell(&series) + &remark, series.median().unwrap_or_default().value)
        });
        let ratio = if own > 0.0 && other > 0.0 {
            format!("{:.1} times as fast", other / own)
        } else {
            String::new()
        };
        lines += &format!("| {} | {patroni} | {primacy} | {ratio} |\n", row.title());
    }
    if lines.is_empty() {
        return lines;
    }
    format!("| {title} | Patroni | Primacy | Ratio |\n|---|--:|--:|--:|\n{lines}")
}

/// The median and the range of a series.
pub(super) fn cell(series: &Series) -> String {
    let (median, (min, max)) = (series.median().unwrap_or_default().value, series.range());
    let unit = series.row.unit();
    format!("{} {unit} ({} to {})", figure(median), figure(min), figure(max))
}

fn details(results: &Results, title: &str, names: &[&str], is_listed: fn(Row) -> bool) -> String {
    let line = |series: &Series| {
        let median = series.median()?;
        let cells: Vec<String> = names.iter().map(|name| figure(median.detail(name))).collect();
        let system = if series.row == Row::RejoinDirect || series.row.with_agents().is_some() {
            ""
        } else {
            series.system.title()
        };
        Some(format!("| {} | {system} | {} |\n", series.row.title(), cells.join(" | ")))
    };
    let lines: String =
        results.series.iter().filter(|series| is_listed(series.row)).filter_map(line).collect();
    if lines.is_empty() {
        return lines;
    }
    let headings: Vec<String> = names.iter().map(|name| heading(name)).collect();
    format!(
        "| {title} | System | {} |\n|---|---|{}\n{lines}",
        headings.join(" | "),
        "--:|".repeat(names.len())
    )
}

/// Capitalizes a name, except that of etcd.
pub(super) fn heading(name: &str) -> String {
    if name == "etcd" { name.to_owned() } else { name[..1].to_uppercase() + &name[1..] }
}

fn notes(results: &Results) -> String {
    let mut groups: BTreeMap<(System, &str, usize), Vec<String>> = BTreeMap::new();
    for series in &results.series {
        groups
            .entry((series.system, &series.conditions, series.samples.len()))
            .or_default()
            .push(series.row.name());
    }
    let mut text = String::new();
    for ((_, conditions, runs), rows) in groups {
        text += &format!("- {conditions}. Runs: {runs} each of {}.\n", rows.join(", "));
    }
    for system in [System::Primacy, System::Patroni] {
        let samples =
            results.series.iter().filter(|series| series.system == system).flat_map(|series| &series.samples);
        let (lost, all) =
            samples.fold((0, 0), |(lost, all), sample| (lost + sample.lost, all + sample.acknowledged));
        if all > 0 {
            text += &format!("- {} lost {lost} of {all} acknowledged rows.\n", system.title());
        }
    }
    for series in &results.series {
        for failure in &series.failures {
            let reason = failure.lines().next().unwrap_or_default();
            text +=
                &format!("- A run of {} on {} failed: {reason}\n", series.row.name(), series.system.title());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::compare::results::tests::series;

    #[test]
    fn the_ramp_has_its_own_median() {
        let mut runs = series(Row::CrashProduction, System::Primacy, &[1.0, 2.0, 3.0]);
        for (run, ramp) in runs.samples.iter_mut().zip([5.0, 90.0, 0.0]) {
            run.details.insert(RAMP.into(), ramp);
        }
        runs.samples[1].details.insert(RAMP_UNFINISHED.into(), 1.0);
        let text = markdown(&Results { series: vec![runs] });
        assert!(text.contains("| 6.00 s (3.00 to 92.0); 1 ended below 80 % |"), "{text}");
    }

    #[test]
    fn a_baseline_is_compared_in_pairs() {
        let mut runs = series(Row::SwitchoverIdle, System::Primacy, &[1.0, 6.0, 3.0]);
        runs.baseline = series(Row::SwitchoverIdle, System::Primacy, &[2.0, 4.0, 12.0]).samples;
        let text = markdown(&Results { series: vec![runs] });
        let line = "| Switchover, idle | 4.00 (2.00 to 12.0) | 3.00 (1.00 to 6.00) | 0.500 (0.250 to 1.50) |";
        assert!(text.contains(line), "{text}");
        assert!(text.contains("| — admission | 1.00 (0.500 to 3.00) |"), "{text}");
    }

    #[test]
    fn a_ratio_needs_both_systems() {
        let mut results = Results::default();
        results.insert(series(Row::NetsplitIdle, System::Primacy, &[0.8, 1.0, 0.7]));
        assert!(markdown(&results).contains("| Netsplit, idle |  | 0.800 s (0.700 to 1.00) |  |\n"));
        results.insert(series(Row::NetsplitIdle, System::Patroni, &[20.0]));
        assert!(
            markdown(&results)
                .contains("| 20.0 s (20.0 to 20.0) | 0.800 s (0.700 to 1.00) | 25.0 times as fast |\n")
        );
    }

    #[test]
    fn lost_rows_and_failed_runs_are_shown() {
        let mut bad = series(Row::CrashPgbench, System::Primacy, &[1.0]);
        (bad.samples[0].acknowledged, bad.samples[0].lost) = (9, 2);
        bad.failures.push("no write succeeded".into());
        let text = markdown(&Results { series: vec![bad] });
        assert!(
            text.contains("Primacy lost 2 of 9 acknowledged rows")
                && text.contains("failed: no write succeeded"),
            "{text}"
        );
    }
}
