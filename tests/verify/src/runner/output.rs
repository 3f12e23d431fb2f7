//! Extracts test counts and failure messages from the output of a step.

/// Fragments of the lines in which the tools report a failure.
const FAILURE_MARKERS: [&str; 11] = [
    " panicked at ",
    "error: ",
    "error[",
    "BROKEN ",
    ": NEVER",
    " were expected",
    "PROBLEM: ",
    "FAILED ",
    "VIOLATED ",
    "Error: ",
    "Diff in ",
];

/// The numbers of passed and failed checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub passed: usize,
    pub failed: usize,
}

/// Adds up the `test result:` lines. A step counts as at least one check, which passed or failed with it.
pub(super) fn count(succeeded: bool, output: &str) -> Counts {
    let results = || output.lines().filter(|line| line.starts_with("test result:"));
    let sum = |word| results().filter_map(|line| number_before(line, word)).sum::<usize>();
    Counts { passed: sum(" passed").max(succeeded.into()), failed: sum(" failed").max((!succeeded).into()) }
}

fn number_before(line: &str, word: &str) -> Option<usize> {
    line.split_once(word)?.0.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The lines to show for a failed step: each failure line with the two after it, or else the end of the output.
pub(super) fn excerpt(output: &str) -> Vec<&str> {
    marked_or_last(output, 40)
}

/// Like [`excerpt`], but the likely cause is among the first few lines.
pub(super) fn cause(output: &str) -> Vec<&str> {
    marked_or_last(output.trim_end(), 3)
}

fn marked_or_last(output: &str, last: usize) -> Vec<&str> {
    let lines: Vec<&str> = output.lines().collect();
    let is_failure = |line: &&str| FAILURE_MARKERS.iter().any(|marker| line.contains(marker));
    let near_failure = |index: &usize| lines[index.saturating_sub(2)..=*index].iter().any(is_failure);
    let shown: Vec<&str> = (0..lines.len()).filter(near_failure).map(|index| lines[index]).take(60).collect();
    if shown.is_empty() { lines[lines.len().saturating_sub(last)..].to_vec() } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_the_counts_of_all_test_programs() {
        let output = "test a ... ok\ntest result: ok. 12 passed; 0 failed; 1 ignored; 0 measured\n\
                      test result: FAILED. 3 passed; 2 failed; 0 ignored\n";
        assert_eq!(count(false, output), Counts { passed: 15, failed: 2 });
    }

    #[test]
    fn step_without_counts_is_one_check() {
        assert_eq!(count(true, "fine"), Counts { passed: 1, failed: 0 });
        assert_eq!(count(false, "bad"), Counts { passed: 0, failed: 1 });
        assert_eq!(count(false, "test result: ok. 5 passed; 0 failed"), Counts { passed: 5, failed: 1 });
    }

    #[test]
    fn excerpt_shows_the_cause_of_a_failure() {
        let output =
            "test error::a ... ok\nthread 'b' panicked at c.rs:1:2:\nleft: 1\nright: 2\nnoise\nnoise";
        assert_eq!(excerpt(output), ["thread 'b' panicked at c.rs:1:2:", "left: 1", "right: 2"]);
        assert_eq!(excerpt("killed\nby something"), ["killed", "by something"]);
    }
}
