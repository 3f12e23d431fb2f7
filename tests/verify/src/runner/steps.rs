//! The steps of `cargo verify`.
//!
//! A default run has the steps in [`QUICK_STEPS`], and should finish within 8 minutes after the build on two cores.
//! `--ci` covers everything that it covers, and `--full` everything that `--ci` covers.
//!
//! Only `--full` has random inputs. The other runs have the same inputs for every commit, on every machine and date.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};

use super::{clients, fuzz, installed, javascript, manual, scripts};
use Lane::{Background, Foreground, Setup};
use Mode::{Always, Ci, Full, Named};

/// The steps of a run without options or names.
pub const QUICK_STEPS: &[&str] = &[
    "packages",
    "format",
    "build",
    "tidy",
    "quick-model",
    "quick-seeds",
    "clippy",
    "unit-tests",
    "network",
    "quick-faults",
    "quick-cases",
];

/// The runs that include a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// `--ci` and `--full`.
    Always,
    /// Only `--ci`; `--full` has a longer step of the same name.
    Ci,
    /// Only a run without `--full` that names the step; `--full` has a longer step that includes it.
    Named,
    /// Only `--full`, or a run that names the step.
    Full,
}

/// When a step runs relative to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// Runs alone, before all other steps.
    Setup,
    /// Uses real processes and timeouts, and mostly waits. These steps run one at a time at normal priority.
    Foreground,
    /// Only computes, so its result does not depend on timing. Without `--full`, these steps run one at a time at the
    /// lowest priority, on the CPU time that the foreground steps leave unused.
    Background,
}

/// The work of a step.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Installs the lab's missing Debian packages.
    InstallPackages,
    /// Runs a command line. A program written as `@name` is taken from the build step's output, because `cargo run`
    /// could select other features and build it again.
    Run(&'static str),
    /// Runs the command that the function prepares.
    Prepare(fn() -> Result<Command>),
}

/// One step of `cargo verify`.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub(super) name: &'static str,
    /// Further names that select this step: its groups.
    aliases: &'static [&'static str],
    mode: Mode,
    pub(super) lane: Lane,
    /// The time after which the step is killed. It is several times the normal duration, to allow for slow machines.
    pub(super) timeout: Duration,
    /// Whether a failure skips all later steps.
    pub(super) required: bool,
    pub(super) action: Action,
}

const fn step(name: &'static str, mode: Mode, lane: Lane, minutes: u64, command: &'static str) -> Step {
    let (timeout, action) = (Duration::from_secs(minutes * 60), Action::Run(command));
    Step { name, aliases: &[], mode, lane, timeout, required: false, action }
}

impl Step {
    const fn aliases(self, aliases: &'static [&'static str]) -> Step {
        Step { aliases, ..self }
    }

    const fn required(self) -> Step {
        Step { required: true, ..self }
    }

    const fn action(self, action: Action) -> Step {
        Step { action, ..self }
    }

    pub(super) fn is_full(&self) -> bool {
        self.mode == Full
    }

    fn is_named(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

/// The worlds of `--ci`: a small one for each part of the protocol.
const CI_MODEL: &str = "@primacy-model check leader-key-loss bootstrap restored-standby switchover-lease-release \
    switchover-durability agent-shutdown handover-priority heartbeat-loss agent-freeze sync-failover \
    strict-failover-diverged crash-failover standby-cluster cascade default-partition default-late-request \
    default-double-failover";

/// All steps in order: name, mode, lane, timeout in minutes, command.
///
/// The background lane starts with steps that do not use cargo, so that the `tests` step gets cargo's build lock first.
#[rustfmt::skip]
const STEPS: &[Step] = &[
    step("packages",    Always, Setup,       10, "").action(Action::InstallPackages).required(),
    step("format",      Always, Setup,        5, "cargo fmt --all --check -- --color never"),
    step("scripts",     Always, Setup,        5, "").action(Action::Prepare(scripts::shellcheck)),
    step("yaml",        Always, Setup,        5, "").action(Action::Prepare(scripts::yamllint)).aliases(&["scripts"]),
    step("ansible",     Always, Setup,       10, "").action(Action::Prepare(scripts::ansible_lint)),
    step("eslint",      Always, Setup,       10, "").action(Action::Prepare(javascript::eslint)).aliases(&["javascript"]),
    step("tsc",         Always, Setup,       10, "").action(Action::Prepare(javascript::tsc)).aliases(&["javascript"]),
    step("helm",        Always, Setup,       10, "").action(Action::Prepare(scripts::helm_lint)),
    step("alerts",      Always, Setup,       10, "").action(Action::Prepare(scripts::promtool)),
    step("clients",     Always, Setup,       15, "").action(Action::Prepare(clients::check)),
    step("workflows",   Full,   Setup,       10, "").action(Action::Prepare(scripts::actionlint)),
    step("dependencies", Full,  Setup,       10, "").action(Action::Prepare(scripts::dependencies)),
    step("build",       Always, Setup,       40, "cargo build --workspace --all-targets").required(),
    step("tidy",        Always, Setup,        5, "cargo test --workspace --test tidy"),

    step("quick-model", Named,  Background,  10, "@primacy-model check bootstrap sync-failover default-partition"),
    step("quick-seeds", Named,  Background,  15, "@primacy-sim sweep --seeds 0..200"),
    step("simulation",  Ci,     Background,  25, "@primacy-sim sweep --coverage --seeds 0..1000"),
    step("simulation",  Full,   Background,  60, "@primacy-sim sweep --coverage --seeds 0..5000"),
    step("driver",      Always, Background,  15, "@primacy-sim driver --coverage"),
    step("new-seeds",   Named,  Background,  15, "@primacy-sim sweep --commit-seeds 200"),
    step("new-seeds",   Full,   Background,  60, "@primacy-sim sweep --commit-seeds 5000"),
    step("clippy",      Always, Background,  30, "cargo clippy --workspace --all-targets -- -D warnings"),
    step("docs",        Always, Background,  20, r#"cargo doc --workspace --no-deps --config build.rustdocflags=["-D","warnings"]"#),
    step("installed",   Full,   Background,  30, "").action(Action::Prepare(installed::check)),
    step("fuzz",        Full,   Background,  90, "").action(Action::Prepare(fuzz::run)),
    step("exhaust",     Ci,     Background,  20, "@primacy-sim exhaust --every 15 switchover failover clean-stop"),
    step("exhaust",     Full,   Background,  30, "@primacy-sim exhaust switchover failover clean-stop"),
    step("exhaust-all", Full,   Background,  60, "@primacy-sim exhaust --every 7 --pairs 3000").aliases(&["exhaust"]),
    step("bugs",        Full,   Background,  60, "@primacy-sim bugs"),
    step("manual",      Always, Background,  20, "").action(Action::Prepare(manual::check)),
    step("proof",       Always, Background,  20, "@primacy-model prove"),
    step("model",       Ci,     Background,  20, CI_MODEL),
    step("model",       Full,   Background,  30, "@primacy-model check"),
    step("model-bugs",  Full,   Background,  60, "@primacy-model bugs").aliases(&["bugs"]),

    step("tests",       Always, Foreground,  30, "env PROPTEST_RNG_SEED=1 cargo test --workspace --no-fail-fast --lib --bins --test rules --test verdicts --test etcd --test guard --test proxy_sockets --test shared_port").aliases(&["unit-tests"]),
    step("properties",  Full,   Foreground,  15, "env PROPTEST_CASES=10000 cargo test --workspace --lib -- model:: policy:: render::").aliases(&["tests"]),
    step("doc-tests",   Always, Foreground,  10, "cargo test --workspace --doc").aliases(&["tests"]),
    step("server",      Ci,     Foreground,  30, "cargo test --workspace --test server -- lifecycle:: sync_mode:: rewind:: loss::").aliases(&["tests"]),
    step("server",      Full,   Foreground,  30, "cargo test --workspace --test server").aliases(&["tests", "server-all"]),
    step("slow-tests",  Full,   Foreground,   5, "cargo test --workspace -- --ignored").aliases(&["tests"]),
    step("network",     Always, Foreground,   1, "@lab check"),
    step("quick-faults", Named, Foreground,  10, "@lab --name verify fault primary-host-loss primary-and-etcd-leader-partition switchover"),
    step("quick-cases", Named,  Foreground,  10, "@lab case backup-restore restore-cluster"),
    step("clusters",    Ci,     Foreground,  10, "@lab --name verify fault quick"),
    step("clusters",    Full,   Foreground,  60, "@lab --name verify fault all --times 3"),
    step("managed-etcd", Full,  Foreground,  60, "@lab --name verify --managed-etcd fault etcd bootstrap primary-host-loss host-shutdown switchover"),
    step("init-faults", Full,   Foreground,  90, "@lab --name verify --init fault all"),
    step("init-chaos",  Full,   Foreground,  40, "@lab --name verify --init chaos --minutes 20 --pgbench 2 --storage-faults"),
    step("soak",        Full,   Foreground,  90, "@lab --name verify --postgres 14 --init chaos --minutes 60 --pgbench 2 --rate 20 --soak --upgrade-to 15"),
    step("life",        Full,   Foreground, 180, "@lab life --saved --count 10"),
    step("cases",       Ci,     Foreground,  30, "@lab case quick"),
    step("cases",       Full,   Foreground, 600, "@lab case all --no-skips"),
    step("fence",       Full,   Foreground,  30, "@lab fence --load=idle,busy --kill=agent,guard,both,network"),
    step("watchdog",    Full,   Foreground,  30, "@lab watchdog"),
    step("samples",     Full,   Foreground,  15, "@lab --name verify samples"),
    step("tools",       Full,   Foreground,  15, "@lab --name verify tools"),
    step("deploy",      Full,   Foreground,  60, "@lab --name verify deploy"),
    step("kubernetes",  Full,   Foreground,  90, "@lab --name verify kubernetes"),
    step("scenarios",   Full,   Foreground,  15, "@lab --name verify scenario"),
    step("postgres-14", Full,   Foreground,  60, "@verify --postgres 14 server-all clusters cases"),
    step("postgres-16", Full,   Foreground,  60, "@verify --postgres 16 server-all clusters cases"),
    step("postgres-17", Full,   Foreground,  60, "@verify --postgres 17 server-all clusters cases"),
    step("postgres-18", Full,   Foreground,  60, "@verify --postgres 18 server-all clusters cases"),
    step("postgres-19", Full,   Foreground,  60, "@verify --postgres 19 server-all clusters cases"),
];

/// The steps of `--ci` or `--full`, limited to `names` unless that is empty.
///
/// A name that only `--full` has selects its step without `full`, too.
///
/// # Errors
/// Fails if a name is unknown.
pub fn select(full: bool, names: &[String]) -> Result<Vec<Step>> {
    if let Some(unknown) = names.iter().find(|name| !STEPS.iter().any(|step| step.is_named(name))) {
        let mut known: Vec<_> = STEPS.iter().map(|step| step.name).collect();
        known.dedup();
        bail!("unknown step {unknown}; available: {}", known.join(" "));
    }
    let in_run = |step: &Step| step.mode == Always || (step.mode == Full) == full;
    let only_in_full = |name: &str| !STEPS.iter().any(|step| step.is_named(name) && in_run(step));
    let selected = |step: &&Step| match names {
        [] => in_run(step) && step.mode != Named,
        _ => names.iter().any(|name| step.is_named(name) && (in_run(step) || only_in_full(name))),
    };
    Ok(STEPS.iter().filter(selected).copied().collect())
}

/// Adds the `build` step if one of `steps` runs a built program, which would otherwise be out of date.
pub fn with_build(mut steps: Vec<Step>) -> Vec<Step> {
    let runs_built = |step: &Step| matches!(step.action, Action::Run(line) if line.starts_with('@'));
    if steps.iter().any(runs_built) && !steps.iter().any(|step| step.name == "build") {
        steps.extend(STEPS.iter().filter(|step| step.name == "build"));
    }
    steps
}

#[cfg(test)]
impl Step {
    pub(super) fn for_test(name: &'static str, lane: Lane, command: &'static str) -> Step {
        step(name, Always, lane, 1, command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(full: bool, names: &str) -> Vec<&'static str> {
        let names: Vec<_> = names.split_whitespace().map(String::from).collect();
        select(full, &names).unwrap().iter().map(|step| step.name).collect()
    }

    #[test]
    fn full_run_has_every_ci_step_exactly_once() {
        let full = names(true, "");
        for name in names(false, "").iter().chain(&full) {
            assert_eq!(full.iter().filter(|other| *other == name).count(), 1, "{name}");
        }
    }

    #[test]
    fn each_quick_name_selects_one_step() {
        assert_eq!(names(false, &QUICK_STEPS.join(" ")).len(), QUICK_STEPS.len());
    }

    #[test]
    fn ci_run_has_fixed_seeds_and_worlds() {
        for step in select(false, &[]).unwrap() {
            let Action::Run(command) = step.action else { continue };
            assert!(!command.contains("--commit-seeds") && !command.contains("--within"), "{command}");
            assert!(!command.contains("--lib") || command.contains("PROPTEST_RNG_SEED"), "{command}");
        }
        assert_eq!(names(false, "new-seeds"), ["new-seeds"]);
        assert!(names(true, "").contains(&"new-seeds"));
    }

    #[test]
    fn every_integration_test_target_has_a_step() {
        let crates =
            ["core", "sim", "model", "tests", "tests/scenarios", "tests/verify", "agent"].map(String::from);
        let adapters = ["config", "driver", "etcd", "guard", "packaging", "postgres", "proxy", "tls"]
            .map(|name| format!("agent/{name}"));
        let directories = crates
            .iter()
            .chain(&adapters)
            .map(|name| crate::system::paths::repository().join(name).join("tests"));
        let entries = directories
            .filter_map(|directory| directory.read_dir().ok())
            .flatten()
            .map(|entry| entry.unwrap().path());
        let targets: Vec<_> = entries
            .filter(|path| path.join("main.rs").is_file() || path.extension().is_some_and(|it| it == "rs"))
            .collect();
        assert!(targets.len() >= 6, "{targets:?}");
        for target in targets {
            let option = format!("--test {}", target.file_stem().unwrap().display());
            let runs = |step: &Step| matches!(step.action, Action::Run(command) if command.contains(&option));
            assert!(STEPS.iter().any(runs), "no step runs `cargo test {option}`");
        }
    }

    #[test]
    fn built_programs_are_brought_up_to_date_once() {
        let builds = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| name.to_string()).collect();
            with_build(select(false, &names).unwrap()).iter().filter(|step| step.name == "build").count()
        };
        assert_eq!([builds(&["format"]), builds(&["cases"]), builds(&[])], [0, 1, 1]);
    }

    #[test]
    fn groups_and_full_only_names_select_their_steps() {
        assert_eq!(names(false, "bugs"), ["bugs", "model-bugs"]);
        assert_eq!(names(true, "bugs"), ["bugs", "model-bugs"]);
        assert_eq!(
            names(false, "scenarios samples tests"),
            ["tests", "doc-tests", "server", "samples", "scenarios"]
        );
        assert!(select(false, &["nope".into()]).unwrap_err().to_string().contains("simulation driver"));
    }
}
