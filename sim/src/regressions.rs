//! Saved plans that once failed, which the tests replay. Each file holds the whole shrunk plan, so it is
//! unaffected by changes to plan generation.

use crate::engine::Engine;
use crate::invariants::Violation;
use crate::plan::Plan;
use anyhow::{Context, Result, anyhow};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
/// A plan that once failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPlan {
    /// The violation that the plan caused when it was saved.
    pub why: String,
    /// The engine that ran it.
    pub engine: Engine,
    /// The seed for all random choices that the plan leaves open.
    pub seed: u64,
    /// The shrunk plan.
    pub plan: Plan,
}

impl SavedPlan {
    /// Replays the plan and returns its violation, if it still has one.
    pub fn run(&self) -> Option<Violation> {
        self.engine.run(self.seed, &self.plan, false).violation
    }

    /// Reads a saved plan.
    ///
    /// # Errors
    /// The file is unreadable or is not a saved plan.
    pub fn read(file: &Path) -> Result<SavedPlan> {
        let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        SavedPlan::parse(&file.display().to_string(), &text)
    }

    fn parse(place: &str, text: &str) -> Result<SavedPlan> {
        let saved: SavedPlan = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .with_context(|| format!("{place} is not a saved plan"))?;
        crate::run::validate(&saved.plan).map_err(|problem| anyhow!("{place}: {problem}"))?;
        Ok(saved)
    }

    /// Writes the plan into `directory` and returns the file's path.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, directory: &Path) -> Result<PathBuf> {
        let engine = if self.engine == Engine::World { "seed" } else { "driver" };
        let path = directory.join(format!("{engine}-{}.json", self.seed));
        let text = serde_json::to_string_pretty(self)? + "\n";
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&path, text))
            .with_context(|| format!("write {}", path.display()))?;
        Ok(path)
    }
}

/// The directory of the plans that the tests replay.
pub fn directory() -> PathBuf {
    crate::checkout::path("sim/regressions")
}

/// The saved plans that are built into this program, with their names.
///
/// # Errors
/// A file was not a saved plan.
pub fn embedded() -> Result<Vec<(String, SavedPlan)>> {
    const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/regressions.rs"));
    FILES.iter().map(|(name, text)| Ok(((*name).to_owned(), SavedPlan::parse(name, text)?))).collect()
}

/// Reads all saved plans in a directory, with their file names.
///
/// # Errors
/// A file is unreadable or is not a saved plan.
pub fn all(directory: &Path) -> Result<Vec<(String, SavedPlan)>> {
    let entries = fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))?;
    let mut files: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    files.iter().map(|file| Ok((file.display().to_string(), SavedPlan::read(file)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{PlanSettings, PlannedFault};

    #[test]
    fn saved_plans_pass() {
        for (file, saved) in all(&directory()).unwrap() {
            assert_eq!(saved.run(), None, "{file}: {}", saved.why);
        }
    }

    #[test]
    fn seeds_that_once_failed_pass() {
        let lines = include_str!("../regressions/seeds.txt").lines().filter(|line| !line.starts_with('#'));
        for line in lines {
            let seed = line.split(' ').next().and_then(|seed| seed.parse().ok()).expect(line);
            let (plan, _) = Engine::World.run_seed(seed, 300_000, false);
            assert_eq!(Engine::World.run(seed, &plan, false).violation, None, "{line}");
        }
    }

    #[test]
    fn every_saved_plan_is_embedded() {
        let plans =
            |list: Vec<(String, SavedPlan)>| list.into_iter().map(|(_, saved)| saved).collect::<Vec<_>>();
        assert_eq!(plans(embedded().unwrap()), plans(all(&directory()).unwrap()));
    }

    #[test]
    fn impossible_plan_is_refused() {
        let text = serde_json::to_string(&failing_plan()).unwrap();
        assert_eq!(SavedPlan::parse("x", &format!("\u{feff}{text}\r\n")).unwrap(), failing_plan());
        for (good, bad, message) in [
            ("[-600000,-600000,0]", "[]", "x: clock_ppm has 0 entries"),
            ("\"host_cut_off\":0", "\"host_cut_off\":4", "needs a host that the cluster lacks"),
            ("\"ttl_ms\":5000", "\"ttl_ms\":100", "ttl"),
        ] {
            let error = SavedPlan::parse("x", &text.replace(good, bad)).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    /// A plan that must fail: a lease gives no protection if a clock is far slower than the configured limit.
    fn failing_plan() -> SavedPlan {
        let mut settings = PlanSettings::quiet(5_000);
        settings.clock_ppm = vec![-600_000, -600_000, 0];
        let cut = |host| PlannedFault {
            at_ms: 9_000,
            for_ms: 20_000,
            what: format!("host isolated {host}").parse().unwrap(),
        };
        let plan = Plan { settings, faults: vec![cut("a")], length_ms: 30_000, loses_leader: false };
        SavedPlan { why: "a clock at half speed".into(), engine: Engine::World, seed: 0, plan }
    }

    #[test]
    fn failing_plan_round_trips() {
        let saved = failing_plan();
        let violation = saved.run().expect("two writers");
        assert!(["I1", "I2"].contains(&violation.id), "{violation}");
        let directory = std::env::temp_dir().join(format!("primacy-regressions-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let path = saved.write(&directory).unwrap();
        assert_eq!(all(&directory).unwrap(), [(path.display().to_string(), saved)]);
        fs::write(directory.join("x.json"), "{").unwrap();
        assert!(format!("{:#}", all(&directory).unwrap_err()).contains("x.json"));
        fs::remove_dir_all(&directory).unwrap();
    }
}
