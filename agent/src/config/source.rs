//! Where a configuration comes from, and what is another one when it is read again.

use super::raw::Parameters;
use super::{Settings, document, read, unsupported};
use crate::host::directories;
use crate::instance;
use crate::store::dynamic::{Section, patch};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// These may hold the text where no file is named; the first one counts, and then no variable for a single key.
const TEXTS: [&str; 2] = ["PRIMACY_CONFIGURATION", "PATRONI_CONFIGURATION"];

/// A file, a folder of them, or the environment alone.
#[derive(Clone)]
pub struct Source {
    path: Option<PathBuf>,
    /// Read in place of the file.
    text: Option<String>,
}

impl Source {
    /// That file or folder, or without one the environment.
    pub fn of(path: Option<&Path>) -> Source {
        Source { path: path.map(Path::to_owned), text: None }
    }

    /// A source that keeps the present text of the file.
    pub fn snapshot(&self) -> Source {
        Source { path: self.path.clone(), text: self.path.as_deref().and_then(|path| text_at(path).ok()) }
    }

    /// The settings, and the document that they are from. The dynamic configuration, if there is one, stands in for
    /// `bootstrap.dcs`.
    ///
    /// # Errors
    /// Names each mistake, and where it is.
    pub fn read(&self, dynamic: Option<&Section>) -> Result<(Settings, Value), String> {
        let mut alone = false;
        let (place, text) = match &self.path {
            Some(path) => (path.display().to_string(), self.text.clone().map_or_else(|| text_at(path), Ok)?),
            None => {
                let given = |name| env::var(name).ok().filter(|text| !text.trim().is_empty());
                let text = TEXTS.into_iter().find_map(given);
                alone = text.is_some();
                ("no file is given, and the environment doesn't do".to_owned(), text.unwrap_or_default())
            }
        };
        let variables = env::vars_os().filter(|_| !alone);
        Settings::read(&text, dynamic, variables).map_err(|wrong| format!("{place}:\n{wrong}"))
    }
}

/// The text of a file, or of all files in a folder whose names end in `.yml` or `.yaml`: a later one changes what those before it
/// say, as a change of the dynamic configuration does.
fn text_at(path: &Path) -> Result<String, String> {
    let read = |path: &Path| {
        fs::read_to_string(path).map_err(|error| format!("could not read {}: {error}", path.display()))
    };
    if !path.is_dir() {
        return read(path);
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
        return Err(format!("{}: no file in it ends in .yml or .yaml", path.display()));
    }
    let mut all = Section::new();
    for file in files {
        let text = read(&file)?;
        let given = if text.trim().is_empty() { Ok(Value::Null) } else { document(&text) };
        match given.map_err(|why| format!("{}:\n{why}", file.display()))? {
            Value::Object(section) => patch(&mut all, section),
            Value::Null => {}
            _ => return Err(format!("{}: expected a section with keys of its own", file.display())),
        }
    }
    // JSON is YAML.
    Ok(Value::Object(all).to_string())
}

/// Whether a file is one of these, by its name.
pub fn is_yaml(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "yml" || extension == "yaml")
}

impl Source {
    /// What would be wrong here if the dynamic configuration changed so, in terms of its own keys. PostgreSQL is asked, too, where it
    /// is installed.
    ///
    /// # Errors
    /// A line for each mistake.
    pub async fn judge(&self, before: Section, after: Section) -> Result<(), String> {
        let in_own_terms = |why: String| {
            let own: Vec<&str> = why.lines().filter_map(|line| line.strip_prefix("bootstrap.dcs.")).collect();
            if own.is_empty() { why } else { own.join("\n") }
        };
        let [known, keys] =
            [&before, &after].map(|section| unsupported::in_dynamic(&Value::Object(section.clone())));
        if let Some(key) = keys.iter().find(|key| !known.contains(key)) {
            return Err(in_own_terms(key.to_string()));
        }
        let same = before.get("postgresql") == after.get("postgresql");
        let (mut after, document) = self.read(Some(&after)).map_err(in_own_terms)?;
        // Of one that can't be read no slips are known, and none must keep it from being mended.
        if let Ok((before, _)) = self.read(Some(&before)) {
            after.refuse_slips(|slip| before.slips.contains(slip)).map_err(in_own_terms)?;
        }
        if same || directories::programs(&after.postgres).is_err() {
            return Ok(());
        }
        // What this member's file goes over, others get.
        let all = document["bootstrap"]["dcs"]["postgresql"]["parameters"].to_string();
        let all: Option<Parameters> = read(&all).map_err(|invalid| invalid.to_string())?;
        for (name, value) in all.into_iter().flatten() {
            if let Some((own, value)) =
                after.postgres.parameters.get_mut(&name.to_ascii_lowercase()).zip(value)
            {
                *own = value;
            }
        }
        instance::try_parameters(&after).await.map_err(|why| format!("{why:#}"))
    }
}

/// The keys that differ between two configurations, without their values: some are secret. A list counts as one value.
pub fn changed(before: &Value, after: &Value) -> Vec<String> {
    let mut keys = Vec::new();
    compare("", before, after, &mut keys);
    keys
}

fn compare(path: &str, before: &Value, after: &Value, keys: &mut Vec<String>) {
    if before == after {
        return;
    }
    let (sections, known) = ([before, after].map(Value::as_object), keys.len());
    let names: BTreeSet<&String> = sections.iter().flatten().flat_map(|section| section.keys()).collect();
    for name in names {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        compare(&path, &before[name.as_str()], &after[name.as_str()], keys);
    }
    // Names without values may be all that has changed.
    if keys.len() == known {
        keys.push(path.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::{changed, document, text_at};
    use crate::config::read;
    use serde_json::{Value, json};

    #[test]
    fn the_files_of_a_folder_change_what_those_before_them_say() {
        let dir = std::env::temp_dir().join(format!("primacy-folder-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let refused = |why: Result<String, String>| why.expect_err("a refusal");
        assert!(refused(text_at(&dir)).ends_with("no file in it ends in .yml or .yaml"));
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

    #[test]
    fn what_has_changed_is_named_by_its_key() {
        let changed = |after: &str| {
            let document = |text: &str| read::<Value>(text).expect("a document");
            changed(&document("{a: 1, b: {c: [1], d: x}, e: {f: 1}}"), &document(after))
        };
        assert_eq!(changed("{a: 1, b: {d: x, c: [1]}, e: {f: 1}}"), Vec::<String>::new());
        assert_eq!(changed("{a: 2, b: {c: [2], d: x}, g: {h: 1}}"), ["a", "b.c", "e.f", "g.h"]);
        assert_eq!(changed("{a: 1, b: {c: [1], d: x}, e: {f: 1}, s: {x: null}}"), ["s"], "a name is enough");
    }
}
