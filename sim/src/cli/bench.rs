//! `cargo sim bench`: the speed of both engines on one core.

use primacy_sim::engine::Engine;
use primacy_sim::report;
use primacy_sim::run::Counts;
use std::time::Instant;

/// Runs the seeds `0..seeds` with each engine and prints its speed.
pub(crate) fn run(seeds: u64) {
    for (name, engine) in [("world", Engine::World), ("driver", Engine::Driver)] {
        if let Err(error) = engine.require() {
            println!("{name:10} {error}");
            continue;
        }
        let started = Instant::now();
        let mut total = Counts::default();
        for seed in 0..seeds {
            let outcome = engine.run_seed(seed, 300_000, false).1;
            report::add(&mut total, &outcome.counts);
        }
        let (wall_s, virtual_s) = (started.elapsed().as_secs_f64(), total.virtual_us as f64 / 1e6);
        let (speed, step_us) = (virtual_s / wall_s, wall_s * 1e6 / total.steps as f64);
        println!(
            "{name:10} {virtual_s:.0} virtual s in {wall_s:.2} s on one core: {speed:.0} x real time; {} steps, \
             {step_us:.2} us each",
            total.steps
        );
    }
}
