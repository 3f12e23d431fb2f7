//! Reads which parameters the user's configuration files set. `postgres -C` cannot tell a setting from a built-in default.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// PostgreSQL's limit for nested includes.
const DEPTH_MAX: usize = 10;

/// The last value of each parameter in a file and its includes, by lowercase name. Files that cannot be read and syntax
/// errors are left for PostgreSQL to report.
pub fn parameters_in(path: &Path) -> BTreeMap<String, String> {
    let mut found = Configuration::default();
    found.read(path);
    found.assignments.into_iter().collect()
}

/// The contents of configuration files and their includes.
#[derive(Default)]
pub(crate) struct Configuration {
    /// The lowercase name and the value of each assignment, in order.
    pub assignments: Vec<(String, String)>,
    /// The included files and directories, whether or not they exist.
    pub includes: Vec<PathBuf>,
}

impl Configuration {
    /// Adds a file and its includes.
    pub(crate) fn read(&mut self, path: &Path) {
        read(path, &mut Vec::new(), self);
    }

    /// The value of a parameter that is in effect.
    pub(crate) fn last(&self, name: &str) -> Option<&str> {
        self.assignments.iter().rfind(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

fn read(path: &Path, parents: &mut Vec<PathBuf>, found: &mut Configuration) {
    let Ok(real) = path.canonicalize() else { return };
    if parents.len() > DEPTH_MAX || parents.contains(&real) {
        return;
    }
    parents.push(real);
    let text = fs::read(path).unwrap_or_default();
    for (name, value) in String::from_utf8_lossy(&text).lines().filter_map(assignment) {
        let target = path.with_file_name("").join(&value);
        match name.as_str() {
            "include" | "include_if_exists" => read(&target, parents, found),
            "include_dir" => {
                let entries = fs::read_dir(&target).into_iter().flatten().flatten();
                let mut names: Vec<_> =
                    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
                names.retain(|name| name.ends_with(".conf") && !name.starts_with('.'));
                names.sort();
                names.iter().for_each(|name| read(&target.join(name), parents, found));
            }
            _ => {
                found.assignments.push((name, value));
                continue;
            }
        }
        found.includes.push(target);
    }
    parents.pop();
}

/// The lowercase name and the value in a line. The equals sign is optional.
pub(crate) fn assignment(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let (name, rest) = line.split_at(line.find([' ', '\t', '=', '\'', '#']).filter(|end| *end > 0)?);
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let Some(quoted) = rest.strip_prefix('\'') else {
        return Some((name.to_ascii_lowercase(), rest.split([' ', '\t', '#']).next()?.to_owned()));
    };
    let mut value = String::new();
    let mut chars = quoted.chars().peekable();
    loop {
        match chars.next()? {
            '\\' => value.push(chars.next()?),
            '\'' if chars.next_if_eq(&'\'').is_none() => return Some((name.to_ascii_lowercase(), value)),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::assignment;

    #[test]
    fn assignments_are_read_in_each_syntax() {
        for (line, value) in
            [("A=1", "1"), ("\ta 1#x", "1"), ("a = 'it''s # \\\\' # x", "it's # \\"), ("a''", "")]
        {
            assert_eq!(assignment(line), Some(("a".into(), value.into())), "{line}");
        }
        assert_eq!(["", " # a = 1", "a = 'open"].map(assignment), [None, None, None]);
    }
}
