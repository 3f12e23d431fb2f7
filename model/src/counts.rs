//! The expected number of states of each world, kept in `model/states.txt`.

use crate::worlds::WorldSpec;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

const COUNTS: &str = include_str!("../states.txt");

/// The place of the counts in a checkout.
const IN_CHECKOUT: &str = "model/states.txt";

impl WorldSpec {
    /// The expected number of states; 0 if none is recorded.
    pub(crate) fn states(&self) -> usize {
        let recorded = COUNTS.lines().find_map(|line| count(line, self.name));
        recorded.filter(|_| self.members.is_empty()).unwrap_or(0)
    }
}

/// The file in which `--write` records the counts: in the output directory if there is one, and otherwise in the checkout
/// that contains `directory`.
///
/// # Errors
/// There is neither.
pub(crate) fn file(out: Option<&Path>, directory: &Path) -> Result<PathBuf> {
    let in_checkout = || directory.ancestors().map(|it| it.join(IN_CHECKOUT)).find(|it| it.is_file());
    out.map(|out| out.join("states.txt")).or_else(in_checkout).with_context(|| {
        format!(
            "--write: found no {IN_CHECKOUT} in or above {}; run it in a checkout of Primacy, or add --out DIRECTORY",
            directory.display()
        )
    })
}

/// Records a new count and keeps those of the other worlds. A new file starts with the built-in counts.
///
/// # Errors
/// The file cannot be read or written.
pub(crate) fn write(file: &Path, world: &str, states: usize) -> Result<()> {
    let text = if file.exists() { std::fs::read_to_string(file) } else { Ok(COUNTS.to_owned()) };
    let written = text.and_then(|text| std::fs::write(file, with_count(&text, world, states)));
    written.with_context(|| format!("could not update {}", file.display()))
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
    use super::{file, with_count};

    #[test]
    fn counts_go_only_to_the_output_directory_or_the_current_checkout() {
        let directory = tempfile::tempdir().unwrap();
        let (top, model) = (directory.path(), directory.path().join("model"));
        assert!(file(None, top).unwrap_err().to_string().contains("add --out"));
        std::fs::create_dir(&model).unwrap();
        std::fs::write(model.join("states.txt"), "").unwrap();
        assert_eq!(file(None, &model).unwrap(), model.join("states.txt"));
        assert_eq!(file(Some(top), &model).unwrap(), top.join("states.txt"));
    }

    #[test]
    fn only_the_named_world_is_replaced_or_added() {
        assert_eq!(with_count("abc 1\nab 2\n", "ab", 3), "abc 1\nab 3\n");
        assert_eq!(with_count("abc 1\n", "ab", 3), "abc 1\nab 3\n");
    }
}
