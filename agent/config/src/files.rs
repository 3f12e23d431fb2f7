//! Reads the text of a configuration from a file or a directory of files.

use super::section::{Section, patch};
use super::yaml::{check_unquoted_passwords, read};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Reads a file, or merges the `.yml` and `.yaml` files of a directory in name order with [`patch`].
///
/// # Errors
/// Names the file that is unreadable or, in a directory, malformed.
pub fn text_at(path: &Path) -> Result<String, String> {
    let text_of = |path: &Path| {
        fs::read_to_string(path).map_err(|error| {
            let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
            let remedy = if is_denied {
                "; run the command with sudo, or as the agent's user, who must be able to read the file"
            } else {
                ""
            };
            format!("could not read {}: {error}{remedy}", path.display())
        })
    };
    if !path.is_dir() {
        return text_of(path);
    }
    let entries = fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| format!("could not read {}: {error}", path.display()))?;
    let mut files: Vec<PathBuf> = entries
        .into_iter()
        .map(|entry| entry.path())
        .filter(|path| is_yaml(path) && path.is_file())
        .collect();
    files.sort();
    if files.is_empty() {
        return Err(format!("{}: the directory contains no .yml or .yaml file", path.display()));
    }
    let mut all = Section::new();
    for file in files {
        let text = text_of(&file)?;
        let parse = || check_unquoted_passwords(&text).and_then(|()| read(&text));
        let given = if text.trim().is_empty() { Ok(Value::Null) } else { parse() };
        match given.map_err(|why| format!("{}:\n{why}", file.display()))? {
            Value::Object(section) => patch(&mut all, section),
            Value::Null => {}
            _ => return Err(format!("{}: expected a mapping of keys to values", file.display())),
        }
    }
    // JSON is valid YAML, so the merged document can be parsed like a single file.
    Ok(Value::Object(all).to_string())
}

/// Whether the file name ends in `.yml` or `.yaml`.
pub fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "yml" || extension == "yaml")
}

#[cfg(test)]
mod tests {
    use super::text_at;
    use crate::yaml::document;
    use serde_json::{Value, json};

    #[test]
    fn merges_directory_in_name_order() {
        let dir = std::env::temp_dir().join(format!("primacy-directory-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        let refused = |why: Result<String, String>| why.expect_err("an error");
        assert!(refused(text_at(&dir)).ends_with("contains no .yml or .yaml file"));
        let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).expect("a file");
        write(
            "1.yml",
            "{name: a, postgresql: {pgpass: x, parameters: {hot_standby: on, log_file_mode: 0640}}}",
        );
        write("2.yaml", "{name: b, postgresql: {pgpass: null, bin_dir: z}}");
        write("3.yml", "# nothing");
        write("4.yml.old", "{name: c}");
        let all: Value = document(&text_at(&dir).expect("a text")).expect("YAML");
        let parameters = json!({"hot_standby": true, "log_file_mode": "0640"});
        assert_eq!(all, json!({"name": "b", "postgresql": {"parameters": parameters, "bin_dir": "z"}}));
        write("5.yml", "{name: 'x}");
        let why = refused(text_at(&dir));
        assert!(why.contains("5.yml:\nline 1"), "{why}");
        std::fs::remove_dir_all(dir).expect("removed");
    }
}
