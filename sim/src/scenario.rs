//! Runs the scenario files of `tests/scenarios` and compares their traces.

use crate::checkout;
use crate::invariants::progress;
use crate::plan::{FaultKind, HOSTS, Plan, PlanSettings, name};
use crate::run::{self, Outcome, Run, finish};
use crate::world::World;
use crate::world::event::HostId;
use anyhow::{Context, Result, anyhow, bail};
use primacy_scenarios::{Expect, ROLES, RejoinMethod, Scenario, Step};
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
/// The seed of every scenario. It determines message delays and which member is the first primary.
pub(crate) const SEED: u64 = 0;

/// The result of running a scenario.
pub struct ScenarioResult {
    /// The outcome of the run.
    pub outcome: Outcome,
    /// The trace from the first fault on.
    pub trace: String,
    /// Violated invariants and unmet expectations. A differing trace is not included.
    pub wrong: Vec<String>,
}

/// The directory of the scenario files in a checkout.
pub fn directory() -> PathBuf {
    checkout::path("tests/scenarios")
}

/// The name and text of each scenario that is built into this program.
const EMBEDDED: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/scenarios.rs"));

/// The text of a scenario, before it is parsed.
struct Source {
    name: String,
    /// `None` for an embedded scenario.
    file: Option<PathBuf>,
    text: String,
}

impl Source {
    fn read(file: PathBuf) -> Result<Source> {
        let text = fs::read_to_string(&file).with_context(|| format!("could not read {}", file.display()))?;
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Source { name, file: Some(file), text })
    }

    fn place(&self) -> String {
        self.file.as_ref().map_or_else(|| self.name.clone(), |file| file.display().to_string())
    }

    /// Parses the text, and checks that the simulator knows its faults and can run its settings.
    fn parse(&self) -> Result<Scenario> {
        let place = self.place();
        let scenario =
            primacy_scenarios::parse(&self.name, &self.text).map_err(|e| anyhow!("{place}: {e}"))?;
        for step in &scenario.steps {
            let line = 1 + self
                .text
                .lines()
                .take_while(|line| line.starts_with('#') || !line.contains(&step.what))
                .count();
            let letter = |role: &str| {
                Ok(name(ROLES.iter().take_while(|it| **it != role).count() as HostId).to_string())
            };
            let text = Step { what: step.fault(), ..step.clone() }.resolved(letter);
            // The message quotes the fault as it is written.
            text.and_then(|text| text.parse::<FaultKind>().map_err(|e| e.replacen(&text, &step.what, 1)))
                .map_err(|e| anyhow!("{place}: line {line}: {e}"))?;
        }
        run::validate(&plan_of(&scenario)).map_err(|e| anyhow!("{place}: {e}"))?;
        Ok(scenario)
    }
}

/// The scenarios of the checkout, or else the embedded ones.
fn built_in() -> Result<Vec<Source>> {
    if checkout::root().is_none() {
        let source =
            |(name, text): &(&str, &str)| Source { name: (*name).into(), file: None, text: (*text).into() };
        return Ok(EMBEDDED.iter().map(source).collect());
    }
    let entries =
        fs::read_dir(directory()).with_context(|| format!("could not list {}", directory().display()))?;
    let mut files: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    files.into_iter().map(Source::read).collect()
}

/// Finds the scenarios. An argument with a slash or a dot is a file.
fn sources(names: &[String]) -> Result<Vec<Source>> {
    let (files, named): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.contains(['/', '.']));
    let mut sources = built_in()?;
    let known: Vec<_> = sources.iter().map(|source| source.name.clone()).collect();
    if let Some(unknown) = named.iter().find(|name| !known.contains(name)) {
        bail!(
            "unknown scenario {unknown}; name a file such as ./{unknown}.txt, or use one of: {}",
            known.join(", ")
        );
    }
    sources.retain(|source| names.is_empty() || named.contains(&&source.name));
    for file in files {
        sources.push(Source::read(file.into())?);
    }
    Ok(sources)
}

/// Loads the scenarios with these names or file paths, or all built-in ones if `names` is empty.
///
/// # Errors
/// A file cannot be parsed, or a name is unknown.
pub fn load(names: &[String]) -> Result<Vec<Scenario>> {
    sources(names)?.iter().map(Source::parse).collect()
}

/// Validates a scenario name on the command line.
///
/// # Errors
/// The name is unknown. The message lists the valid names.
pub fn parse_name(text: &str) -> Result<String, String> {
    load(&[text.to_owned()]).map(|_| text.to_owned()).map_err(|error| format!("{error:#}"))
}

/// Runs one scenario.
///
/// # Errors
/// A fault is unknown, or names a role that no host has at that time.
pub fn play(scenario: &Scenario) -> Result<ScenarioResult> {
    let mut run = new_run(scenario, true);
    if let Some(first) = scenario.steps.first() {
        run.advance_to(first.at_ms * 1_000);
    }
    let primary = primary(&run.world);
    for step in &scenario.steps {
        apply_step(&mut run, step)?;
    }
    let from = scenario.steps.first().map_or(0, |step| step.at_ms * 1_000);
    let outcome = finish(run);
    let failures = check_expectations(scenario, primary, &outcome);
    let actual = trace_since(&outcome.trace, from);
    Ok(ScenarioResult { outcome, trace: actual, wrong: failures })
}

/// Creates a run with the scenario's settings but none of its faults.
pub(crate) fn new_run(scenario: &Scenario, with_trace: bool) -> Run {
    Run::new(SEED, &plan_of(scenario), false, with_trace)
}

fn plan_of(scenario: &Scenario) -> Plan {
    let settings = PlanSettings {
        acks: scenario.acks,
        failsafe: scenario.failsafe,
        ..PlanSettings::quiet(scenario.ttl_ms)
    };
    Plan { settings, faults: Vec::new(), length_ms: scenario.lasts_ms, loses_leader: false }
}

/// Advances the run to the start time of a step and schedules its fault.
///
/// # Errors
/// The fault is unknown, or names a role that no host has.
pub(crate) fn apply_step(run: &mut Run, step: &Step) -> Result<()> {
    let at = step.at_ms * 1_000;
    run.advance_to(at);
    let place = || format!("at {}s, {}", step.at_ms as f64 / 1e3, step.what);
    // Replace older names first: two of them contain a role word, which must not be resolved to a host.
    let current = Step { what: step.fault(), ..step.clone() };
    let text =
        current.resolved(|role| in_role(&run.world, role)).map_err(|e| anyhow!(e)).with_context(place)?;
    let kind: FaultKind = text.parse().map_err(|e: String| anyhow!(e)).with_context(place)?;
    run.schedule_fault(at, step.for_ms * 1_000, kind);
    Ok(())
}

fn primary(world: &World) -> Option<HostId> {
    (0..HOSTS).find(|host| {
        let node = world.hosts[usize::from(*host)].running();
        node.is_some_and(|node| node.is_primary(world.local(*host)))
    })
}

fn in_role(world: &World, role: &str) -> Result<String, String> {
    let primary = primary(world)
        .ok_or("there is no primary at that time; use another time, or name the host as a, b or c")?;
    let mut others = (0..HOSTS).filter(|host| *host != primary);
    let (standby, other) = (others.next(), others.next());
    let host = match role {
        "primary" => Some(primary),
        "standby" => standby,
        _ => other,
    };
    host.map(|host| name(host).to_string()).ok_or_else(|| format!("no host is the {role} at that time"))
}

fn check_expectations(scenario: &Scenario, first: Option<HostId>, outcome: &Outcome) -> Vec<String> {
    let mut failures: Vec<_> = outcome.violation.iter().map(ToString::to_string).collect();
    let last = progress::healthy(&outcome.world).ok();
    let counted = |label| outcome.counts.events.get(label).copied().unwrap_or(0) > 0;
    let method = match (counted("data directory quarantined"), counted("rewind begun")) {
        (true, _) => RejoinMethod::Clone,
        (false, true) => RejoinMethod::Rewind,
        (false, false) => RejoinMethod::Stream,
    };
    for expected in &scenario.expects {
        let (holds, text) = match expected {
            Expect::SamePrimary => (last == first, "the same primary".to_owned()),
            Expect::AnotherPrimary => (last.is_some() && last != first, "another primary".to_owned()),
            Expect::NoLoss => (outcome.counts.lost == 0, "no loss".to_owned()),
            Expect::ReturnBy(worst) => (method <= *worst, format!("return by {}", method_name(*worst))),
        };
        if !holds {
            let [before, after] = [first, last].map(|host| host.map_or('-', name));
            failures.push(format!(
                "\"expect {text}\" is not met: primary {before} before and {after} after, {} commits lost, return by {}",
                outcome.counts.lost,
                method_name(method)
            ));
        }
    }
    failures
}

fn method_name(method: RejoinMethod) -> &'static str {
    match method {
        RejoinMethod::Stream => "stream",
        RejoinMethod::Rewind => "rewind",
        RejoinMethod::Clone => "clone",
    }
}

/// The lines of a trace from the time `from` (in microseconds) on, with timestamps rounded to milliseconds.
fn trace_since(trace: &str, from: u64) -> String {
    let mut text = String::new();
    for line in trace.lines() {
        let Some((at, rest)) = line.split_once("s ") else { continue };
        let Ok(at) = at.trim().parse::<f64>() else { continue };
        if (at * 1e6).round() as u64 >= from {
            writeln!(text, "{at:8.3}s {rest}").expect("writing to a string");
        }
    }
    text
}

/// `cargo sim scenario`: runs scenarios and compares their traces with the files, or with `write` updates the
/// files.
///
/// # Errors
/// A scenario cannot be parsed or fails.
pub fn command(names: &[String], write: bool) -> Result<()> {
    let sources = sources(names)?;
    if write && sources.iter().any(|source| source.file.is_none()) {
        checkout::require("scenario --write NAME")?;
    }
    let mut failed = Vec::new();
    for source in &sources {
        let scenario = &source.parse()?;
        let result = play(scenario).with_context(|| source.place())?;
        if let Some(file) = source.file.as_ref().filter(|_| write) {
            fs::write(file, Scenario::with_trace(&source.text, &result.trace))
                .with_context(|| format!("could not write {}", file.display()))?;
        }
        // A user's own file needs no trace.
        let is_own = !names.is_empty() && !names.contains(&source.name);
        let mut failures = failures(scenario, &result, write || is_own && scenario.trace.is_empty());
        if failures.len() > result.wrong.len() {
            let argument = if is_own { source.place() } else { source.name.clone() };
            failures.push(format!(
                "if the change is intended: {} scenario --write {argument}",
                checkout::program()
            ));
        }
        let verdict = if failures.is_empty() { "passed" } else { "FAILED" };
        println!("{verdict}  {:20} {}", scenario.name, scenario.title);
        failures.iter().for_each(|failure| println!("        {failure}"));
        if names.len() == 1 {
            print!("{}", result.trace);
        }
        if !failures.is_empty() {
            failed.push(scenario.name.clone());
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        bail!("{} scenario(s) failed: {}", failed.len(), failed.join(", "))
    }
}

fn failures(scenario: &Scenario, result: &ScenarioResult, written: bool) -> Vec<String> {
    let mut failures = result.wrong.clone();
    if !written && result.trace != scenario.trace {
        let (actual, expected) = (result.trace.lines(), scenario.trace.lines());
        let same = actual.zip(expected).take_while(|(actual, expected)| actual == expected).count();
        let line = |text: &str| text.lines().nth(same).unwrap_or("(end of trace)").to_owned();
        failures.push(format!("line {} of the trace is {:?}", same + 1, line(&result.trace)));
        failures.push(format!("the file has {:?}", line(&scenario.trace)));
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_scenarios_pass() {
        let all = load(&[]).unwrap();
        assert!(all.len() >= 9, "only {} scenarios", all.len());
        for scenario in &all {
            let failures = failures(scenario, &play(scenario).unwrap(), false);
            assert!(failures.is_empty(), "{}: {failures:#?}", scenario.name);
            assert!(
                !scenario.title.is_empty() && !scenario.expects.is_empty(),
                "{} needs a title and an expectation",
                scenario.name
            );
        }
    }

    #[test]
    fn every_scenario_is_embedded() {
        let files: Vec<_> = built_in().unwrap();
        assert_eq!(files.iter().map(|it| (&*it.name, &*it.text)).collect::<Vec<_>>(), EMBEDDED);
    }

    #[test]
    fn malformed_scenario_names_the_place_and_the_remedy() {
        for (text, place, remedy) in [
            ("# x\n\n8s host explodes primary\n", "x.txt: line 3: unknown fault", "host dies"),
            ("8s host dies z\n", "x.txt: line 1: unknown fault", "a, b, c"),
            ("ttl 0.2s\n", "x.txt: a ttl of", "use 3s or more"),
            ("synchronous standbys 3\n", "x.txt: 3 synchronous standbys", "at most 2"),
            ("last 40s\n", "x.txt: line 1:", "lasts"),
        ] {
            let source = Source { name: "x".into(), file: Some("x.txt".into()), text: text.into() };
            let error = source.parse().unwrap_err().to_string();
            assert!(error.starts_with(place) && error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn reports_unmet_expectation() {
        let text =
            "# x\n8s switchover requested at primary, to standby\nexpect the same primary\nexpect no loss\n";
        let result = play(&primacy_scenarios::parse("x", text).unwrap()).unwrap();
        assert_eq!(result.wrong.len(), 1, "{:?}", result.wrong);
        assert!(result.wrong[0].contains("expect the same primary"), "{:?}", result.wrong);
    }

    #[test]
    fn older_fault_names_give_the_same_run() {
        let fingerprint =
            |text| play(&primacy_scenarios::parse("x", text).unwrap()).unwrap().outcome.fingerprint;
        let old =
            "commits wait for 1\nlasts 12s\n8s primary slow primary for 1s\n10s restart asked standby\n";
        let new = "synchronous standbys 1\nlasts 12s\n8s SQL times out primary for 1s\n10s restart requested standby\n";
        assert_eq!(fingerprint(old), fingerprint(new));
    }

    #[test]
    fn reports_invalid_fault_with_its_time() {
        let scenario = primacy_scenarios::parse("x", "8s host explodes primary\n").unwrap();
        let error = format!("{:#}", play(&scenario).err().unwrap());
        assert!(error.contains("at 8s, host explodes primary") && error.contains("host dies"), "{error}");
        let early = primacy_scenarios::parse("x", "0.5s host dies primary\n").unwrap();
        let error = format!("{:#}", play(&early).err().unwrap());
        assert!(error.contains("there is no primary at that time"), "{error}");
    }
}
