//! Runs the trials of each fault, and summarizes them.

use super::fault::Fault;
use super::trial::{Intervention, Sample, Trial};
use crate::cluster::Cluster;
use crate::invariants::Violation;
use anyhow::{Result, anyhow, ensure};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The value of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// `None` if it has no bound: an outage that lasts until an operator acts, or the loss of all data.
    pub value: Option<u64>,
    /// The seed of the run.
    pub seed: u64,
}

/// The values of all runs of a fault, in ascending order. It is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Distribution(Vec<Point>);

impl Distribution {
    pub(super) fn new(values: impl Iterator<Item = Option<u64>>) -> Distribution {
        let mut points: Vec<_> = values.zip(0..).map(|(value, seed)| Point { value, seed }).collect();
        points.sort_by_key(|point| point.value.unwrap_or(u64::MAX));
        Distribution(points)
    }

    /// The smallest value that `percent` of the runs do not exceed, with the lowest seed that has it.
    pub(crate) fn percentile(&self, percent: usize) -> Point {
        let point = self.0[(self.0.len() * percent).div_ceil(100).clamp(1, self.0.len()) - 1];
        *self.0.iter().find(|other| other.value == point.value).unwrap_or(&point)
    }

    /// The largest value.
    pub fn worst(&self) -> Point {
        self.percentile(100)
    }

    /// All values.
    pub fn points(&self) -> &[Point] {
        &self.0
    }
}

/// The predicted effect of one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The fault's name.
    pub name: String,
    /// The fault's description.
    pub description: String,
    /// The write outage, in microseconds.
    pub outage: Distribution,
    /// The acknowledged commits that are lost.
    pub loss: Distribution,
    /// The seeds in which writes did not resume, by reason.
    pub interventions: BTreeMap<Intervention, Vec<u64>>,
    /// The seeds that violated an invariant.
    pub violations: Vec<(u64, Violation)>,
}

impl Effect {
    fn new(cluster: &Cluster, fault: Fault, samples: &[&Sample]) -> Effect {
        let (mut interventions, mut violations) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (sample, seed) in samples.iter().zip(0..) {
            if let Err(reason) = sample.outage {
                interventions.entry(reason).or_default().push(seed);
            }
            violations.extend(sample.violation.clone().map(|violation| (seed, violation)));
        }
        Effect {
            name: fault.name(cluster),
            description: fault.description(cluster),
            outage: Distribution::new(samples.iter().map(|sample| sample.outage.ok().map(|outage| outage.0))),
            loss: Distribution::new(samples.iter().map(|sample| sample.lost_commits)),
            interventions,
            violations,
        }
    }
}

/// Runs each fault with the seeds `0..runs`, on all cores. The result does not depend on their number.
///
/// # Errors
/// If the cluster does not work even without a fault.
pub fn predict(cluster: &Cluster, faults: &[Fault], runs: u64) -> Result<Vec<Effect>> {
    ensure!(runs > 0, "the number of runs must be at least 1");
    let shared = Arc::new(cluster.clone());
    let run_seed = |seed| -> Result<Vec<Sample>, String> {
        let healthy = Trial::start(&shared, seed)?;
        Ok(faults.iter().map(|fault| healthy.clone().finish(*fault, false)).collect())
    };
    let share = runs.div_ceil(std::thread::available_parallelism().map_or(1, usize::from) as u64);
    let parts: Result<Vec<Vec<_>>, String> = std::thread::scope(|scope| {
        let spawn =
            |first: u64| scope.spawn(move || (first..runs.min(first + share)).map(run_seed).collect());
        let threads: Vec<_> = (0..runs).step_by(share as usize).map(spawn).collect();
        threads.into_iter().map(|thread| thread.join().expect("a trial catches its panics")).collect()
    });
    let seeds = parts.map_err(|error| anyhow!(error))?.concat();
    let effect = |(index, fault): (usize, &Fault)| {
        Effect::new(cluster, *fault, &seeds.iter().map(|samples| &samples[index]).collect::<Vec<_>>())
    };
    Ok(faults.iter().enumerate().map(effect).collect())
}

/// Repeats one run of [`predict`], with a trace.
///
/// # Errors
/// If the cluster does not work even without a fault.
pub fn replay(cluster: &Cluster, fault: Fault, seed: u64) -> Result<Sample> {
    Ok(Trial::start(&Arc::new(cluster.clone()), seed).map_err(|error| anyhow!(error))?.finish(fault, true))
}
