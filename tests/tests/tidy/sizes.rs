//! Limits on the length of functions and files.

use super::repository::{assert_none, files, name, read};
use std::path::Path;

const FUNCTION_LINES: usize = 100;
const FILE_LINES: usize = 900;

#[test]
fn functions_are_short() {
    let long = files("rs").into_iter().flat_map(|path| long_functions(&path));
    assert_none(&format!("split these functions of more than {FUNCTION_LINES} lines"), long);
}

#[test]
fn files_are_short() {
    let long = files("rs").into_iter().filter(|path| read(path).lines().count() > FILE_LINES);
    assert_none(&format!("split these files of more than {FILE_LINES} lines"), long.map(|path| name(&path)));
}

#[test]
fn measures_functions() {
    assert_eq!(function_lengths("    fn f() {\n        1\n    }\n"), [("f".to_string(), 1, 3)]);
}

fn long_functions(path: &Path) -> Vec<String> {
    let long = function_lengths(&read(path)).into_iter().filter(|(_, _, lines)| *lines > FUNCTION_LINES);
    long.map(|(function, line, lines)| format!("{}:{line}: {function}, {lines} lines", name(path))).collect()
}

/// The name, first line and length of each function. The end is found by the indentation that rustfmt gives it.
fn function_lengths(text: &str) -> Vec<(String, usize, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let Some(function) = function_name(line) else { continue };
        let end = format!("{}}}", &line[..line.len() - line.trim_start().len()]);
        if let Some(length) = lines[index..].iter().position(|later| *later == end) {
            found.push((function, index + 1, length + 1));
        }
    }
    found
}

fn function_name(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let at = words.iter().position(|word| *word == "fn")?;
    let qualifiers = ["pub", "pub(crate)", "pub(super)", "async", "const", "unsafe", "extern"];
    if line.trim_end().ends_with(['}', ';']) || !words[..at].iter().all(|word| qualifiers.contains(word)) {
        return None;
    }
    let rest = words.get(at + 1)?;
    Some(rest.split(['(', '<']).next().unwrap_or(rest).to_string())
}
