//! `primacy show-config` and `primacy edit-config`.

use super::{Code, EditArgs, Failure, Output, Shown, client, confirmed, print, settings, tsv};
use crate::config::document;
use crate::store::dynamic::{Change, Refusal, Section, Stored, change, patch, read};
use crate::store::records::Paths;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

/// How long the store may take.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) async fn show(args: &Shown) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let paths = Paths { prefix: settings.prefix.clone() };
    let stored = stored(&client(&settings)?, &paths).await?;
    let text = match args.output {
        Output::Json => Value::Object(stored.section).to_string(),
        Output::Pretty | Output::Yaml => yaml(&stored.section)?,
        Output::Tsv => {
            tsv(&["Key", "Value"], flat(&stored.section).into_iter().map(|(key, value)| vec![key, value]))
        }
    };
    print(text.trim_end())
}

pub(super) async fn edit(args: &EditArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let (client, paths) = (client(&settings)?, Paths { prefix: settings.prefix.clone() });
    let before = stored(&client, &paths).await?;
    let after = wanted(args, &before.section)?;
    let lines = differences(&before.section, &after);
    if lines.is_empty() {
        return print("nothing has changed");
    }
    if !args.quiet {
        lines.iter().for_each(|line| eprintln!("{line}"));
    }
    if !args.force && !confirmed("Apply these changes?") {
        return Err(Failure(Code::NotDone, "not confirmed, nothing was done".to_owned()));
    }
    let source = args.cluster.source();
    let wanted = Change::Replace(after, Some(before.revision));
    let done = change(&client, &paths, wanted, |before, after| source.judge(before, after)).await;
    done.map_err(|why| Failure(code(&why), why.to_string()))?;
    print("the dynamic configuration has changed")
}

async fn stored(client: &primacy_etcd::Client, paths: &Paths) -> Result<Stored, Failure> {
    let stored = read(client, paths, PATIENCE).await;
    let stored = stored.map_err(|error| Failure(Code::Unreachable, error.to_string()))?;
    stored.ok_or_else(|| Failure(Code::NotDone, Refusal::Missing.to_string()))
}

pub(super) fn code(why: &Refusal) -> Code {
    if matches!(why, Refusal::Store(_)) { Code::Unknown } else { Code::NotDone }
}

/// The configuration as it shall be.
fn wanted(args: &EditArgs, before: &Section) -> Result<Section, Failure> {
    let mut after = before.clone();
    if let Some(path) = &args.replace {
        after = section(&text_of(path)?)?;
    }
    if let Some(path) = &args.apply {
        patch(&mut after, section(&text_of(path)?)?);
    }
    for pair in &args.set {
        patch(&mut after, pair_as_section(pair, |path| path.split('.').collect())?);
    }
    for pair in &args.pg {
        // Extensions have parameters with a dot.
        patch(&mut after, pair_as_section(pair, |name| vec!["postgresql", "parameters", name])?);
    }
    let by_hand = args.replace.is_none() && args.apply.is_none() && args.set.is_empty() && args.pg.is_empty();
    if by_hand { edited(&after) } else { Ok(after) }
}

/// `a.b=c` as a section; without a value it removes the key.
fn pair_as_section(pair: &str, names: impl Fn(&str) -> Vec<&str>) -> Result<Section, Failure> {
    let Some((path, value)) = pair.split_once('=') else {
        return Err(Failure(Code::NotDone, format!("{pair}: expected KEY=VALUE")));
    };
    let value = if value.is_empty() { Value::Null } else { document(value).map_err(senseless)? };
    let below = |value, name: &str| Value::Object(Section::from_iter([(name.to_owned(), value)]));
    let value = names(path.trim()).into_iter().rev().fold(value, below);
    Ok(value.as_object().cloned().unwrap_or_default())
}

fn text_of(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = if path == Path::new("-") {
        std::io::stdin().read_to_string(&mut text).map(|_| text)
    } else {
        fs::read_to_string(path)
    };
    read.map_err(|error| Failure(Code::NotDone, format!("could not read {}: {error}", path.display())))
}

fn section(text: &str) -> Result<Section, Failure> {
    match document(text).map_err(senseless)? {
        Value::Object(section) => Ok(section),
        Value::Null => Ok(Section::new()),
        _ => Err(Failure(Code::NotDone, "expected names with values".to_owned())),
    }
}

fn senseless(why: String) -> Failure {
    Failure(Code::NotDone, why)
}

pub(super) fn yaml(section: &Section) -> Result<String, Failure> {
    serde_saphyr::to_string(section).map_err(|error| Failure(Code::NotDone, error.to_string()))
}

/// Lets a person edit it, in the editor that is theirs.
fn edited(before: &Section) -> Result<Section, Failure> {
    let failed = |why: String| Failure(Code::NotDone, why);
    let editor = ["VISUAL", "EDITOR"]
        .into_iter()
        .find_map(|name| env::var(name).ok().filter(|editor| !editor.is_empty()));
    let editor = editor.unwrap_or_else(|| "vi".to_owned());
    let path = env::temp_dir().join(format!("primacy-config-{}.yml", std::process::id()));
    let text = yaml(before)?;
    // What lies there already is somebody else's.
    let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| failed(format!("{}: {error}", path.display())))?;
    // The editor may have arguments of its own.
    let ended = Command::new("sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(&path).status();
    let text = text_of(&path);
    // What is left of it harms nobody.
    let _ = fs::remove_file(&path);
    match ended {
        Ok(status) if status.success() => section(&text?),
        Ok(status) => Err(failed(format!("{editor}: {status}; nothing was done"))),
        Err(error) => Err(failed(format!("{editor}: {error}; set EDITOR, or use --set"))),
    }
}

/// What was, and what shall be, a line for each key.
fn differences(before: &Section, after: &Section) -> Vec<String> {
    let (before, after) = (flat(before), flat(after));
    let mut lines = Vec::new();
    for (key, value) in &before {
        if after.get(key) != Some(value) {
            lines.push(format!("-{key}: {value}"));
            lines.extend(after.get(key).map(|value| format!("+{key}: {value}")));
        }
    }
    let new = after.iter().filter(|(key, _)| !before.contains_key(*key));
    lines.extend(new.map(|(key, value)| format!("+{key}: {value}")));
    lines
}

fn flat(section: &Section) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for (name, value) in section {
        match value.as_object().filter(|below| !below.is_empty()) {
            Some(below) => {
                all.extend(flat(below).into_iter().map(|(key, value)| (format!("{name}.{key}"), value)))
            }
            None => drop(all.insert(name.clone(), value.to_string())),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pair_sets_a_key_however_deep_or_removes_it() {
        let pair =
            |text: &str| pair_as_section(text, |path| path.split('.').collect()).map(Value::Object).ok();
        assert_eq!(pair("ttl=20"), Some(json!({"ttl": 20})));
        assert_eq!(
            pair("postgresql.parameters.work_mem=4MB"),
            Some(json!({"postgresql": {"parameters": {"work_mem": "4MB"}}}))
        );
        assert_eq!(pair("pause="), Some(json!({"pause": null})));
        assert_eq!(pair("ttl"), None);
        let whole = pair_as_section("a.b=1", |name| vec!["x", name]).map(Value::Object).ok();
        assert_eq!(whole, Some(json!({"x": {"a.b": 1}})));
    }

    #[test]
    fn differences_are_shown_key_by_key() {
        let section = |value: Value| value.as_object().cloned().expect("a section");
        let before = section(json!({"ttl": 30, "postgresql": {"parameters": {"a": 1, "b": 2}}}));
        let after = section(json!({"ttl": 20, "postgresql": {"parameters": {"b": 2, "c": "x"}}}));
        let expected =
            ["-postgresql.parameters.a: 1", "-ttl: 30", "+ttl: 20", "+postgresql.parameters.c: \"x\""];
        assert_eq!(differences(&before, &after), expected);
        assert!(differences(&before, &before).is_empty());
    }
}
