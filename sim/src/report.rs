//! Text reports of failing runs and of sweeps.

use crate::engine::Engine;
use crate::plan::{Plan, name};
use crate::reconfiguration;
use crate::run::{Counts, Outcome};
use crate::world::host::Agent;
use crate::world::postgres::Process;
use crate::world::{CHECKED_PROMOTION, EXCUSED_PROMOTION, FORCED_PROMOTION, World};
use primacy_core::Guard;
use primacy_core::Time;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The number of lines from the end of the trace that a failure report shows.
const TRACE_LINES: usize = 40;

/// Reports a failing run: the violation, the plan, the end of the trace, the hosts' state and the replay
/// command.
pub fn failure(engine: Engine, seed: u64, plan: &Plan, shrunk: Option<&Plan>, outcome: &Outcome) -> String {
    failure_with_replay(&engine.replay_command(seed, plan), seed, plan, shrunk, outcome)
}

pub(crate) fn failure_with_replay(
    replay: &str,
    seed: u64,
    plan: &Plan,
    shrunk: Option<&Plan>,
    outcome: &Outcome,
) -> String {
    let mut text = String::new();
    let description = outcome.violation.as_ref().map_or(String::from("no violation"), ToString::to_string);
    let at = outcome.world.now as f64 / 1e6;
    let mut line = |line: String| writeln!(text, "{line}").expect("writing to a string");
    line(format!("FAILED  seed {seed}  {description}  at {at:.3}s, step {}", outcome.counts.steps));
    let shown = shrunk.unwrap_or(plan);
    line(format!("plan    {}", shown.settings));
    line(match shrunk {
        Some(shrunk) => {
            format!("        {} faults, shrunk to these {}:", plan.faults.len(), shrunk.faults.len())
        }
        None => format!("        {} faults:", plan.faults.len()),
    });
    let mut faults: Vec<_> = shown.faults.iter().collect();
    faults.sort_by_key(|fault| fault.at_ms);
    for fault in faults {
        line(format!("        {fault}"));
    }
    if let Some(legend) = crate::plan::host_legend(seed) {
        line(format!("        ({legend})"));
    }
    if outcome.counts.events.contains_key(reconfiguration::LABEL) {
        line("        and the seed's configuration changes, which the trace shows".to_owned());
    }
    if shrunk.is_some() {
        let trace: Vec<_> = outcome.trace.lines().collect();
        for trace_line in &trace[trace.len().saturating_sub(TRACE_LINES)..] {
            line(format!("   {trace_line}"));
        }
    }
    for row in hosts(&outcome.world) {
        line(format!("last    {row}"));
    }
    line(format!("replay  {replay}"));
    text
}

/// One line for each host: role, PostgreSQL state, WAL position, lease and guard.
pub fn hosts(world: &World) -> Vec<String> {
    let row = |host: u8| {
        let machine = &world.hosts[usize::from(host)];
        let agent = match &machine.agent {
            Agent::Down => "agent down".to_owned(),
            Agent::Up(node) => node.role().label().to_owned(),
            Agent::Frozen(node) => format!("{} (frozen)", node.role().label()),
        };
        let local = world.local(host);
        let left = |end: Time| match i128::from(end.0) - i128::from(local.0) {
            // Model worlds count time in ticks.
            ticks if world.setup.instant => format!("{ticks} ticks left"),
            us => format!("{:.3}s left", us as f64 / 1e6),
        };
        let lease = machine.node().and_then(|node| node.lease_deadline()).map_or("none".to_owned(), left);
        let guard = match machine.guard.status() {
            Guard::Lost => "dead".to_owned(),
            Guard::Idle => "idle".to_owned(),
            Guard::Armed { epoch, until } => {
                format!("armed for epoch {epoch}, {}", left(until))
            }
        };
        let data =
            machine.postgres.data.as_ref().map_or("no data".to_owned(), |data| data.position().to_string());
        let power = if machine.up { "" } else { "  no power" };
        let process = match machine.postgres.process {
            Process::Down => "stopped".to_owned(),
            Process::Recovery(None) => "in recovery".to_owned(),
            Process::Recovery(Some((source, _))) => format!("following {}", name(source)),
            Process::Primary => "writable".to_owned(),
        };
        format!("{} {agent:22} PostgreSQL {process}  {data}  lease {lease}  guard {guard}{power}", name(host))
    };
    (0u8..).zip(&world.hosts).map(|(host, _)| row(host)).collect()
}

/// Adds one run's counts to a sweep's.
pub fn add(total: &mut Counts, part: &Counts) {
    fn sum(total: &mut BTreeMap<&'static str, u64>, part: &BTreeMap<&'static str, u64>) {
        for (label, count) in part {
            *total.entry(label).or_default() += count;
        }
    }
    total.virtual_us += part.virtual_us;
    total.steps += part.steps;
    total.commits += part.commits;
    total.lost += part.lost;
    sum(&mut total.events, &part.events);
    sum(&mut total.faults, &part.faults);
    sum(&mut total.roles, &part.roles);
    for (step, count) in &part.moves {
        *total.moves.entry(*step).or_default() += count;
    }
}

/// The number of early failovers, and that of all takeovers.
pub fn early_takeovers(counts: &Counts) -> [u64; 2] {
    ["early failover", "takeover"].map(|label| counts.events.get(label).copied().unwrap_or(0))
}

/// The main figures of runs that have passed, in which every loss is therefore a permitted one.
pub fn summary(counts: &Counts) -> String {
    let [early, takeovers] = early_takeovers(counts);
    let lost = match counts.lost {
        0 => "none lost".to_owned(),
        lost => format!(
            "{lost} lost as permitted: not synchronously replicated, given up by an operator, or after a broken assumption"
        ),
    };
    format!(
        "virtual   {:.0} s, {} steps\ncommits   {}, {lost}\ntakeovers {takeovers} (by a standby or the last leader), of which {early} ({:.1} %) were early failovers\n",
        counts.virtual_us as f64 / 1e6,
        counts.steps,
        counts.commits,
        100.0 * early as f64 / takeovers.max(1) as f64,
    )
}

/// Formats the statistics of a run or sweep.
pub fn counts(counts: &Counts) -> String {
    let list = |map: &BTreeMap<&'static str, u64>| {
        map.iter().map(|(label, count)| format!("{label} {count}")).collect::<Vec<_>>().join(", ")
    };
    format!(
        "{}events    {}\nfaults    {}\nroles     {} (at the end of a run)\n",
        summary(counts),
        list(&counts.events),
        list(&counts.faults),
        list(&counts.roles)
    )
}

/// The line of a sweep that says for how many promotions in synchronous mode some commits were exempt from invariant I4.
pub fn excused_share(counts: &Counts) -> String {
    let [checked, excused, forced] = [CHECKED_PROMOTION, EXCUSED_PROMOTION, FORCED_PROMOTION]
        .map(|label| counts.events.get(label).copied().unwrap_or(0));
    let (total, share) = (checked + excused, 100.0 * excused as f64 / (checked + excused).max(1) as f64);
    format!(
        "excused   {excused} of {total} synchronous promotions ({share:.1} %), and {forced} that an operator forced"
    )
}

/// The minimum coverage of a sweep: each event label with its expected count per thousand seeds.
pub(crate) const FLOORS: [(&str, u64); 31] = [
    ("takeover", 4_000),
    ("early failover", 220),
    ("WAL seal withdrawn", 25),
    ("quorum record changed", 4_000),
    ("became primary", 3_500),
    ("lease expiry seen", 2_800),
    ("lease release seen", 250),
    ("yielded to a better candidate", 550),
    ("leader responsive again", 480),
    ("lease extended by failsafe", 5_000),
    ("election lost", 1_800),
    ("resumed", 120),
    ("restart in place", 180),
    ("primary hung", 60),
    ("primary given up", 100),
    ("orderly demotion", 1_200),
    ("lease lost", 2_300),
    ("handed over", 230),
    ("rewind begun", 380),
    ("rewound", 250),
    ("rewind failed", 100),
    ("data directory quarantined", 60),
    ("WAL gone", 35),
    ("reinit begun", 35),
    ("restart begun", 700),
    ("operator needed", 480),
    ("guard lost", 430),
    ("stopped", 150),
    ("fencing suspended", 300),
    ("agent exited in maintenance", 130),
    ("unfenced leader lost", 80),
];

/// Describes each coverage minimum that a sweep missed. Rare events vary a lot in a short sweep, so a count
/// may be three standard deviations (of a Poisson distribution) below its minimum.
pub fn below_floor(counts: &Counts, seeds: u64) -> Vec<String> {
    let missed = FLOORS
        .iter()
        .chain(&[("cut_off", 20), ("storage_failed", 20)])
        .chain(&[(crate::run::CRASH_FAILOVER, 150), (crate::conformance::LABELS[0], 250_000)])
        .filter_map(|(label, per_thousand)| {
            let (reached, mean) =
                (counts.events.get(label).copied().unwrap_or(0), per_thousand * seeds / 1_000);
            let floor = mean.saturating_sub(3 * mean.isqrt());
            (reached < floor).then(|| format!("{label}: {reached}, at least {floor} expected"))
        });
    let mut missed: Vec<_> = missed.collect();
    let changes = counts.events.get(reconfiguration::LABEL).copied().unwrap_or(0);
    // A quarter of the seeds deliver some 50 configuration changes each, so one per seed is far below the mean.
    if changes < seeds {
        missed.push(format!("{}: {changes}, at least {seeds} expected", reconfiguration::LABEL));
    }
    let waiting = counts.roles.get("(needs an operator)").copied().unwrap_or(0);
    // In a measurement, 38 of 50,000 seeds ended waiting for an operator, all after a manual promotion of the
    // only eligible standby. Two of them are among the first 200 seeds, so the limit allows two extra runs.
    if waiting > seeds / 500 + 2 {
        missed.push(format!("{waiting} runs ended waiting for an operator, more than one in 500"));
    }
    missed
}
