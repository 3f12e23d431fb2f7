//! The options that select the seeds of a sweep.

use primacy_sim::{bugs, checkout, plan};
use std::ops::Range;

/// The seeds that are derived from commits begin here, in this many blocks of this size.
const COMMIT_SEEDS: (u64, u64, u64) = (10_000_000_000, 180_000, 1_000_000);

#[derive(clap::Args)]
pub(crate) struct Selection {
    /// The seeds, as A..B (B excluded).
    #[arg(long, value_parser = seed_range)]
    seeds: Option<Range<u64>>,
    /// Instead of --seeds, run N seeds derived from the current Git commit, or from the date outside Git.
    #[arg(long, value_name = "N", conflicts_with = "seeds", value_parser = clap::value_parser!(u64).range(1..=COMMIT_SEEDS.2))]
    commit_seeds: Option<u64>,
    /// Run only the Ith of N equal parts of the seeds, counted from 1.
    #[arg(long, value_name = "I/N", value_parser = shard)]
    shard: Option<(u64, u64)>,
}

impl Selection {
    /// The seeds to run, by default 0..200. If they are not those on the command line, prints how `command` runs them again.
    pub(crate) fn resolve(&self, command: &str, uses_default_seeds: bool) -> Range<u64> {
        let (first, blocks, size) = COMMIT_SEEDS;
        let derived = self.commit_seeds.map(|count| {
            let start = first + bugs::rotation() as u64 % blocks * size;
            start..start + count
        });
        let mut all = derived.or(self.seeds.clone()).unwrap_or(0..200);
        if uses_default_seeds {
            let start = plan::default_seed(all.start);
            all = start..start.saturating_add(all.end - all.start).min(plan::DEFAULT_SEEDS.end);
        }
        let seeds = self.shard.map_or(all.clone(), |shard| part(&all, shard));
        if self.commit_seeds.is_some() {
            println!(
                "commit    {}",
                bugs::commit().as_deref().unwrap_or("none; the seeds are derived from the date")
            );
        }
        if (self.commit_seeds.is_some() || self.shard.is_some()) && !seeds.is_empty() {
            println!("replay    {} {command} --seeds {}..{}", checkout::program(), seeds.start, seeds.end);
        }
        seeds
    }
}

fn part(seeds: &Range<u64>, (index, count): (u64, u64)) -> Range<u64> {
    let border = |parts: u64| {
        seeds.start + (u128::from(seeds.end - seeds.start) * u128::from(parts) / u128::from(count)) as u64
    };
    border(index - 1)..border(index)
}

fn seed_range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("write the seeds as A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|e| format!("{text:?}: {e}"));
    let (from, to) = (number(from)?, number(to)?);
    if from < to { Ok(from..to) } else { Err(format!("the range {from}..{to} is empty")) }
}

fn shard(text: &str) -> Result<(u64, u64), String> {
    let numbers = text.split_once('/').and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
    let valid = numbers.filter(|(index, count)| (1..=*count).contains(index));
    valid.ok_or_else(|| "write the shard as I/N with I from 1 to N, such as 2/4".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_cover_each_seed_once() {
        for (seeds, count) in [(5..108, 4), (0..3, 7), (u64::MAX - 9..u64::MAX, 2)] {
            let covered: Vec<_> = (1..=count).flat_map(|index| part(&seeds, (index, count))).collect();
            assert_eq!(covered, seeds.collect::<Vec<_>>());
        }
        assert_eq!(shard("4/4"), Ok((4, 4)));
        assert!(["0/4", "5/4", "1/0", "2", "a/b"].iter().all(|text| shard(text).is_err()));
    }

    #[test]
    fn commit_seeds_are_ordinary_seeds() {
        let (first, blocks, size) = COMMIT_SEEDS;
        assert!(first + blocks * size <= primacy_sim::plan::WIDE_SEEDS.start);
        let seeds =
            Selection { seeds: None, commit_seeds: Some(10), shard: Some((2, 2)) }.resolve("sweep", false);
        assert_eq!((seeds.start % size, seeds.end - seeds.start), (5, 5));
    }
}
