//! Formats the results as Markdown tables.

use super::etcd::{REQUEST_COUNTERS, Rates};
use super::profile::Profile;
use super::statistics::Heartbeats;
use super::traffic::Timing;

/// An emulated rate may differ from the real one by this share, or by [`EVENTS_TOLERANCE`] per second, because each
/// periodic request can fall inside or outside the window.
const RELATIVE_TOLERANCE: f64 = 0.15;
const EVENTS_TOLERANCE: f64 = 0.25;

/// The results for one fleet.
pub(super) struct Row {
    pub profile: Profile,
    pub clusters: u32,
    pub timing: Timing,
    /// The heartbeats per second that the fleet sends if etcd keeps up.
    pub wanted_rate: f64,
    pub heartbeats: Heartbeats,
    pub rates: Rates,
    /// The bytes per second by which the database grows between compactions.
    pub growth: f64,
    pub has_compacted: bool,
}

/// etcd's default quota.
const QUOTA_BYTES: f64 = (2_u64 << 30) as f64;

type Cell = fn(&Row) -> String;

const FIGURES: [(&str, Cell); 14] = [
    ("Heartbeats/s, confirmed of wanted", |row| {
        format!("{:.0} of {:.0}", row.heartbeats.rate, row.wanted_rate)
    }),
    ("Heartbeat latency p50 / p99 / max, ms", |row| {
        let millis = |share| row.heartbeats.latency.quantile(share).map(|it| it.as_secs_f64() * 1e3);
        [0.5, 0.99, 1.0]
            .map(|share| millis(share).map_or("none".to_owned(), |it| format!("{it:.0}")))
            .join(" / ")
    }),
    ("Slower than the request timeout", |row| {
        let share = row.heartbeats.latency.share_over_limit();
        format!("{:.2} % ({} s)", share * 100.0, row.timing.request_timeout.as_secs_f64())
    }),
    ("Gaps at a standby over the failover delay", |row| {
        let share = row.heartbeats.gaps.share_over_limit();
        format!("{:.2} % ({} s)", share * 100.0, row.timing.failover_delay.as_secs_f64())
    }),
    ("etcd CPU, cores of all three members", |row| format!("{:.2}", row.rates.cores)),
    ("Load generator CPU, cores", |row| format!("{:.2}", row.rates.own_cores)),
    ("Memory of the largest member, MB", |row| format!("{:.0}", row.rates.largest_resident_bytes / 1e6)),
    ("Disk writes per member, MB/s", |row| format!("{:.1}", row.rates.written_bytes / 1e6)),
    ("Disk syncs per member and second", |row| format!("{:.0}", row.rates.syncs)),
    ("Database growth, MB/h", |row| format!("{:.0}", row.growth.max(0.0) * 3600.0 / 1e6)),
    // Periodic compaction keeps up to twice the retention time.
    ("Longest retention within half of the default quota, min", |row| match row.growth > 0.0 {
        true => format!("{:.0}", QUOTA_BYTES / 2.0 / (2.0 * row.growth) / 60.0),
        false => "unknown".to_owned(),
    }),
    ("Compaction", |row| if row.has_compacted { "done" } else { "not confirmed" }.to_owned()),
    ("etcd leader changes", |row| format!("{:.0}", row.rates.leader_changes)),
    ("Connections", |row| row.rates.connections.to_string()),
];

fn line(label: &str, cells: impl IntoIterator<Item = String>) -> String {
    cells.into_iter().fold(format!("| {label} |"), |line, cell| format!("{line} {cell} |")) + "\n"
}

fn header(label: &str, titles: Vec<String>) -> String {
    let rule = format!("|---|{}\n", "--:|".repeat(titles.len()));
    line(label, titles) + &rule
}

/// One column for each fleet.
pub(crate) fn fleets(rows: &[Row]) -> String {
    let titles = rows.iter().map(|row| format!("{} {}", row.clusters, row.profile)).collect();
    header("Clusters", titles) + &FIGURES.map(|(label, cell)| line(label, rows.iter().map(cell))).concat()
}

/// Compares the counters for one real and one emulated cluster in each profile. Also returns whether all of them match.
pub(super) fn comparison(profiles: &[(Profile, Rates, Rates)]) -> (String, bool) {
    let mut table =
        header("One cluster, real / emulated", profiles.iter().map(|it| it.0.to_string()).collect());
    let mut all_match = true;
    let mut add = |label: &str, value: &dyn Fn(&Rates) -> f64| {
        let cells = profiles.iter().map(|(_, real, emulated)| {
            let (real, emulated) = (value(real), value(emulated));
            let matches = (real - emulated).abs() <= EVENTS_TOLERANCE.max(real * RELATIVE_TOLERANCE);
            all_match &= matches;
            let digits = usize::from(label.ends_with("/s") && real < 100.0);
            format!("{real:.digits$} / {emulated:.digits$}{}", if matches { "" } else { " (differs)" })
        });
        table += &line(label, cells);
    };
    for (at, (label, ..)) in REQUEST_COUNTERS.iter().enumerate() {
        add(label, &|rates| rates.requests[at]);
    }
    add("Watches", &|rates| rates.watches);
    add("Connections", &|rates| rates.connections as f64);
    (table, all_match)
}
