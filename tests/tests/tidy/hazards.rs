//! Every test that the hazard list cites must exist.

use super::repository::{assert_none, files, read, root};
use std::collections::BTreeSet;

#[test]
fn tests_cited_for_hazards_exist() {
    let cited = cited_tests(&read(&root().join("docs/internals/hazards.md")));
    assert!(
        cited.len() > 100,
        "docs/internals/hazards.md cites only {} tests; has its format changed?",
        cited.len()
    );
    let code: String = files("rs").iter().map(|path| read(path)).collect();
    let (bugs, worlds) = (primacy_sim::bugs::all().unwrap(), read(&root().join("model/states.txt")));
    let exists = |name: &String| {
        code.contains(&format!("fn {name}()"))
            || worlds.lines().any(|line| line.split(' ').next() == Some(name))
            || root().join(name).is_file()
            || bugs.iter().any(|bug| bug.name == *name)
            || primacy_tests::faults::find(name).is_some()
            || primacy_tests::cases::select(std::slice::from_ref(name)).is_ok()
    };
    let rule = "docs/internals/hazards.md cites names that are no test, file, model world, injected bug, fault or lab case";
    assert_none(rule, cited.into_iter().filter(|name| !exists(name)));
}

#[test]
fn reads_citations_from_the_last_column() {
    let table = "| A01 | `a` | b | `c`, `d/e.rs`; bug `f` |\n`g`\n";
    assert_eq!(cited_tests(table), BTreeSet::from(["c", "d/e.rs", "f"].map(String::from)));
}

/// The names in backticks in the last column of the page's tables.
fn cited_tests(page: &str) -> BTreeSet<String> {
    let rows = page.lines().filter_map(|line| line.strip_prefix('|')?.trim_end().strip_suffix('|'));
    let last = rows.filter_map(|row| row.rsplit_once('|').map(|(_, last)| last));
    last.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}
