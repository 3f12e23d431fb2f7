//! Checks that the agents' memory and descriptors, and the size of etcd, level off during a soak run.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::client::Etcd;
use crate::lab::Lab;
use crate::lab::shell::retry;
use crate::system::time::Timestamp;

/// Each resource, and the growth that is attributed to chance.
const RESOURCES: [(&str, u64); 3] =
    [("agent memory (kB)", 2_048), ("agent descriptors", 8), ("etcd size (kB)", 1_024)];

/// etcd keeps ten minutes of revisions, so its size can level off only after that time.
const MINIMUM_SECONDS: f64 = 30.0 * 60.0;

/// The highest value of each resource among the hosts, after each round.
#[derive(Debug, Default)]
pub(super) struct Resources(Vec<(Timestamp, [u64; 3])>);

impl Resources {
    /// Takes a sample of a healthy cluster, and describes it.
    pub(super) fn sample(&mut self, lab: &Lab) -> Result<String> {
        let (mut memory, mut descriptors) = (0, 0);
        for pid in lab.status()?.hosts.iter().filter_map(|host| host.agent) {
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            let resident =
                status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
            memory = memory.max(resident.context("no RssAnon")?.parse()?);
            descriptors = descriptors.max(fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64);
        }
        // The status request has a short timeout, which a busy machine can exceed.
        let size = retry("etcd reports its size", 60, || {
            let size = Etcd::new(lab)?.members()?.iter().map(|member| member.db_size / 1_024).max();
            size.context("no etcd member responds")
        })?;
        let values = [memory, descriptors, size];
        self.0.push((Timestamp::now(), values));
        let parts: Vec<_> =
            RESOURCES.iter().zip(values).map(|((name, _), value)| format!("{name} {value}")).collect();
        Ok(parts.join(", "))
    }

    /// Compares the last third of the samples with the earlier ones.
    pub(super) fn check(&self, log: &mut dyn FnMut(&str)) -> Result<()> {
        let seconds = self.0.first().zip(self.0.last()).map_or(0.0, |(first, last)| last.0.since(first.0));
        if seconds < MINIMUM_SECONDS {
            log("resources: not checked, because the samples cover less than 30 minutes");
            return Ok(());
        }
        for (index, (name, slack)) in RESOURCES.into_iter().enumerate() {
            let values: Vec<_> = self.0.iter().map(|(_, values)| values[index]).collect();
            let thirds = medians(&values);
            log(&format!(
                "{name}: medians of {}, {} and {} in the thirds of the run",
                thirds[0], thirds[1], thirds[2]
            ));
            ensure!(has_levelled_off(thirds, slack), "{name} has not levelled off");
        }
        Ok(())
    }
}

fn medians(values: &[u64]) -> [u64; 3] {
    [0, 1, 2].map(|part| {
        let mut third = values[values.len() * part / 3..values.len() * (part + 1) / 3].to_vec();
        third.sort_unstable();
        third.get(third.len() / 2).copied().unwrap_or(0)
    })
}

fn has_levelled_off([first, middle, last]: [u64; 3], slack: u64) -> bool {
    last <= first.max(middle) * 11 / 10 + slack
}

#[cfg(test)]
mod tests {
    use super::{has_levelled_off, medians};

    #[test]
    fn steady_growth_fails_and_a_plateau_passes() {
        let growing: Vec<_> = (0..30).map(|round| 40 + round * 3).collect();
        assert!(!has_levelled_off(medians(&growing), 8));
        let plateau: Vec<_> = growing.iter().map(|value| (*value).min(80) + value % 4).collect();
        assert!(has_levelled_off(medians(&plateau), 8));
    }
}
