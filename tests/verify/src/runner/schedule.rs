//! Runs the steps in their lanes and prints the summary.

use std::time::{Duration, Instant};

use super::execute::execute;
use super::failures::{self, Failure};
use super::output::Counts;
use super::progress::{Progress, clock};
use super::results::Results;
use super::steps::{Lane, Step};

/// The nice value of the background lane: the lowest priority.
const BACKGROUND_NICE: i32 = 19;

struct Outcome {
    name: &'static str,
    counts: Counts,
    /// Empty for a step that has passed or was not run.
    failures: Vec<Failure>,
    duration: Duration,
    /// The time from the start of the run to the end of this step.
    finished: Duration,
}

/// Runs `steps` and returns whether all passed. With `overlap`, the background lane runs beside the foreground lane.
///
/// The output ends with the failures, and its last line is `N passed, M failed`.
pub fn run(steps: &[Step], overlap: bool) -> bool {
    run_and_summarize(steps, overlap, &Results::open(false))
}

/// Like [`run`], but skips the steps that have already passed on the same source.
pub fn resume(steps: &[Step], overlap: bool) -> bool {
    run_and_summarize(steps, overlap, &Results::open(true))
}

fn run_and_summarize(steps: &[Step], overlap: bool, results: &Results) -> bool {
    let progress = Progress::new(steps.len());
    let outcomes = run_lanes(steps, overlap, results, &progress);
    println!();
    for Outcome { name, counts: Counts { passed, failed }, duration, .. } in &outcomes {
        let result = if *failed == 0 { "ok" } else { "FAILED" };
        println!("{name:<12} {:7.1} s {passed:6} passed  {result}", duration.as_secs_f64());
    }
    let failures: Vec<_> = outcomes.iter().flat_map(|outcome| outcome.failures.clone()).collect();
    print!("{}", failures::report(&failures));
    let total = progress.elapsed();
    print!("total {} min", clock(total));
    if let Some(build) = outcomes.iter().find(|outcome| outcome.name == "build") {
        print!(", {} after the build", clock(total - build.finished));
    }
    let passed: usize = outcomes.iter().map(|outcome| outcome.counts.passed).sum();
    let failed: usize = outcomes.iter().map(|outcome| outcome.counts.failed).sum();
    println!("\n{passed} passed, {failed} failed");
    failed == 0
}

fn run_lanes(steps: &[Step], overlap: bool, results: &Results, progress: &Progress) -> Vec<Outcome> {
    let in_lane = |lane| steps.iter().filter(move |step| step.lane == lane);
    let (mut outcomes, mut blocker) = (Vec::new(), None);
    for step in in_lane(Lane::Setup) {
        let outcome = run_step(step, blocker, results, progress);
        if step.required && outcome.counts.failed > 0 {
            blocker = blocker.or(Some(step.name));
        }
        outcomes.push(outcome);
    }
    let run_lane =
        |lane| in_lane(lane).map(|step| run_step(step, blocker, results, progress)).collect::<Vec<_>>();
    // Without foreground steps there is no reason to lower the priority.
    let (background, foreground) = if overlap && in_lane(Lane::Foreground).next().is_some() {
        std::thread::scope(|scope| {
            let background = scope.spawn(|| {
                // On Linux the nice value belongs to the thread, and the processes that it starts inherit it.
                rustix::process::nice(BACKGROUND_NICE).expect("lowering the priority needs no privilege");
                run_lane(Lane::Background)
            });
            let foreground = run_lane(Lane::Foreground);
            (background.join().expect("the background lane panicked"), foreground)
        })
    } else {
        (run_lane(Lane::Background), run_lane(Lane::Foreground))
    };
    outcomes.into_iter().chain(background).chain(foreground).collect()
}

/// Runs a step, or counts it as failed if the required step `blocker` has failed.
fn run_step(step: &Step, blocker: Option<&str>, results: &Results, progress: &Progress) -> Outcome {
    let (started, report) = (Instant::now(), progress.reporter(step.name));
    if let Some((counts, duration)) = results.reusable(step) {
        report(&format!("{} passed in an earlier run", counts.passed));
        return Outcome {
            name: step.name,
            counts,
            failures: Vec::new(),
            duration,
            finished: progress.elapsed(),
        };
    }
    let (counts, failures) = match blocker {
        None => {
            let (counts, failures) = execute(step, results.resume, &report);
            if let Err(error) = results.record(step, counts, started.elapsed()) {
                report(&format!("the result is not recorded: {error:#}"));
            }
            (counts, failures)
        }
        Some(blocker) => {
            report(&format!("FAILED: not run because step {blocker} failed"));
            (Counts { passed: 0, failed: 1 }, Vec::new())
        }
    };
    Outcome { name: step.name, counts, failures, duration: started.elapsed(), finished: progress.elapsed() }
}

#[cfg(test)]
mod tests {
    use super::super::execute::log_path;
    use super::*;

    fn unrecorded() -> Results {
        Results::at("/dev/null".into(), "/".into(), false)
    }

    #[test]
    fn failed_required_step_fails_the_later_ones() {
        let failures = |required| {
            let first = Step::for_test("selftest-first", Lane::Setup, "false");
            let mut steps = [first, Step::for_test("selftest-later", Lane::Foreground, "true")];
            steps[0].required = required;
            run_lanes(&steps, true, &unrecorded(), &Progress::new(2))
                .iter()
                .map(|it| it.counts.failed)
                .collect::<Vec<_>>()
        };
        assert_eq!([failures(false), failures(true)], [[1, 0], [1, 1]]);
    }

    #[test]
    fn only_the_background_lane_has_low_priority() {
        let own = rustix::process::getpriority_process(None).unwrap();
        let steps = [("selftest-back", Lane::Background), ("selftest-fore", Lane::Foreground)];
        let steps = steps.map(|(name, lane)| Step::for_test(name, lane, "nice"));
        run_lanes(&steps, true, &unrecorded(), &Progress::new(2));
        let nice = |step| std::fs::read_to_string(log_path(&step)).unwrap().trim().parse::<i32>().unwrap();
        assert_eq!(steps.map(nice), [(own + BACKGROUND_NICE).min(19), own]);
    }
}
