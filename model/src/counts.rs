//! The expected number of states of each world, kept in `model/states.txt`.

use crate::worlds::WorldSpec;
use anyhow::{Context, Result};

const COUNTS: &str = include_str!("../states.txt");
const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/states.txt");

impl WorldSpec {
    /// The expected number of states; 0 if none is recorded.
    pub fn states(&self) -> usize {
        COUNTS.lines().find_map(|line| count(line, self.name)).unwrap_or(0)
    }

    /// Records a new count and keeps those of the other worlds.
    pub fn write_states(&self, states: usize) -> Result<()> {
        let text = std::fs::read_to_string(PATH).with_context(|| format!("read {PATH}"))?;
        std::fs::write(PATH, with_count(&text, self.name, states)).with_context(|| format!("write {PATH}"))
    }
}

fn count(line: &str, world: &str) -> Option<usize> {
    line.strip_prefix(world)?.strip_prefix(' ')?.parse().ok()
}

fn with_count(text: &str, world: &str, states: usize) -> String {
    let entry = format!("{world} {states}");
    let mut lines: Vec<_> = text.lines().collect();
    match lines.iter_mut().find(|line| count(line, world).is_some()) {
        Some(line) => *line = &entry,
        None => lines.push(&entry),
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::with_count;

    #[test]
    fn only_the_named_world_is_replaced_or_added() {
        assert_eq!(with_count("abc 1\nab 2\n", "ab", 3), "abc 1\nab 3\n");
        assert_eq!(with_count("abc 1\n", "ab", 3), "abc 1\nab 3\n");
    }
}
