//! The documented invariants and those in the code must be the same.
//!
//! The page has a heading `### I<n>: name` for each invariant. Those below a second-level heading that starts with
//! "Not yet" are documented as unchecked.

use super::repository::{assert_none, files, read, root};
use std::collections::BTreeSet;

const PAGE: &str = "docs/internals/invariants.md";

#[test]
fn documented_invariants_match_the_code() {
    let (checked, unchecked) = documented(&read(&root().join(PAGE)));
    assert!(!checked.is_empty(), "{PAGE} is missing or has no `### I<n>:` headings");
    let sources = files("rs").into_iter().filter(|path| !path.ends_with("tidy/invariants.rs"));
    let in_code: BTreeSet<u32> = sources.flat_map(|path| numbers(&read(&path))).collect();
    let highest = checked.iter().chain(&unchecked).chain(&in_code).copied().max().unwrap_or(0);
    let problem = |n: u32| match (checked.contains(&n), unchecked.contains(&n), in_code.contains(&n)) {
        (true, _, false) => Some(format!("I{n} is documented as checked, but no code mentions it")),
        (_, true, true) => Some(format!("I{n} is in the code, but documented as not yet checked")),
        (false, false, true) => Some(format!("I{n} is in the code, but not documented")),
        (false, false, false) => Some(format!("I{n} is a gap in the numbering")),
        _ => None,
    };
    assert_none(&format!("{PAGE} disagrees with the code"), (1..=highest).filter_map(problem));
}

#[test]
fn parses_invariant_numbers_and_headings() {
    assert_eq!(numbers("I1, I16, I117, XI3, Kind::I64 and \"I12\"."), BTreeSet::from([1, 12, 16, 117]));
    let page = "# a\n### I1: x\nsee I4\n## Not yet checked\n### I2: y, not I3\n## Then\n### I5: z\n";
    assert_eq!(documented(page), (BTreeSet::from([1, 5]), BTreeSet::from([2])));
}

/// The numbers of the words `I<n>` in `text`. Path segments such as `Kind::I64` do not count.
fn numbers(text: &str) -> BTreeSet<u32> {
    let text = text.replace("::", "_");
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter_map(|word| word.strip_prefix('I')?.parse().ok()).collect()
}

/// The invariants that the page lists as checked, and those that it lists as not yet checked.
fn documented(page: &str) -> (BTreeSet<u32>, BTreeSet<u32>) {
    let (mut checked, mut unchecked, mut not_yet) = (BTreeSet::new(), BTreeSet::new(), false);
    for line in page.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            not_yet = title.starts_with("Not yet");
        } else if let Some(heading) = line.strip_prefix("### ") {
            let set = if not_yet { &mut unchecked } else { &mut checked };
            set.extend(numbers(heading.split(':').next().unwrap_or_default()));
        }
    }
    (checked, unchecked)
}
