//! `primacy show-config` and `primacy edit-config`.

use super::args::{EditArgs, FormatArgs, Output};
use super::cluster::read_cluster;
use super::cluster::{settings, source, store_client};
use super::failure::Failure;
use super::standby_cluster::{Consent, confirm_promotion};
use super::terminal::{confirm, notify, print, read_input, tsv, yaml};
use primacy_features::config_change::{ignored_in_dynamic, validate_dynamic};
use primacy_member::settings::StandbyCluster;
use primacy_member::settings::{Section, document, patch};
use primacy_store::StoreClient;
use primacy_store::records::dynamic_config::{Change, ChangeError, Stored, change, read};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;
use std::{env, fs};

const READ_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn show(args: &FormatArgs) -> Result<(), Failure> {
    let stored = stored(&store_client(&settings(&args.cluster)?)?).await?;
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
    let client = store_client(&settings)?;
    let before = stored(&client).await?;
    let after = edited_config(args, &before.section)?;
    let lines = differences(&before.section, &after);
    if lines.is_empty() {
        return print("no changes");
    }
    if !args.quiet {
        lines.iter().for_each(|line| notify(line));
    }
    if follows_upstream(&before.section) && !follows_upstream(&after) {
        let consent = Consent { force: args.force, accept_loss: args.accept_loss };
        confirm_promotion(&settings, &read_cluster(&settings).await?, consent).await?;
    } else {
        confirm(args.force, "Apply these changes?")?;
    }
    let source = source(&args.cluster);
    let replace = Change::Replace(after, Some(before.revision));
    let after = change(&client, replace, |before, after| validate_dynamic(&source, before, after)).await?;
    let known = ignored_in_dynamic(&source, &before.section).await;
    for warning in ignored_in_dynamic(&source, &after).await.iter().filter(|it| !known.contains(it)) {
        notify(&format!("warning: ignoring {warning}"));
    }
    if after.get("pause") == Some(&Value::Bool(true)) && after.get("ttl") != before.section.get("ttl") {
        notify("the cluster is in maintenance mode; the new ttl takes effect after `primacy resume`");
    }
    print("changed the dynamic configuration")
}

/// Whether the configuration is that of a standby cluster.
fn follows_upstream(section: &Section) -> bool {
    section.get("standby_cluster").is_some_and(|value| !matches!(StandbyCluster::parse(value), Ok(None)))
}

async fn stored(client: &StoreClient) -> Result<Stored, Failure> {
    Ok(read(client, READ_TIMEOUT).await.map_err(Failure::unreachable)?.ok_or(ChangeError::Missing)?)
}

/// Applies the command's options to `before`. Without options, opens an editor.
fn edited_config(args: &EditArgs, before: &Section) -> Result<Section, Failure> {
    let mut after = before.clone();
    if let Some(path) = &args.replace {
        let text = read_input(path)?;
        // A failed `primacy show-config >FILE` leaves such a file.
        if text.trim().is_empty() {
            let message = format!(
                "{} is empty, and nothing was changed; to remove all settings, write {{}} into it",
                path.display()
            );
            return Err(Failure::not_done(message));
        }
        after = section(&text)?;
    }
    if let Some(path) = &args.apply {
        patch(&mut after, section(&read_input(path)?)?);
    }
    for pair in &args.set {
        patch(&mut after, pair_as_section(pair, |path| path.split('.').collect())?);
    }
    for pair in &args.pg {
        // The name is not split at dots, because parameters of extensions contain one.
        patch(&mut after, pair_as_section(pair, |name| vec!["postgresql", "parameters", name])?);
    }
    let interactive =
        args.replace.is_none() && args.apply.is_none() && args.set.is_empty() && args.pg.is_empty();
    if interactive { open_editor(&after) } else { Ok(after) }
}

/// Converts `a.b=c` to a patch. An empty value becomes null, which removes the key.
fn pair_as_section(pair: &str, names: impl Fn(&str) -> Vec<&str>) -> Result<Section, Failure> {
    let Some((path, value)) = pair.split_once('=') else {
        return Err(Failure::not_done(format!("{pair}: expected KEY=VALUE")));
    };
    let value = if value.is_empty() { Value::Null } else { document(value).map_err(Failure::not_done)? };
    let below = |value, name: &str| Value::Object(Section::from_iter([(name.to_owned(), value)]));
    let value = names(path.trim()).into_iter().rev().fold(value, below);
    Ok(value.as_object().cloned().unwrap_or_default())
}

fn section(text: &str) -> Result<Section, Failure> {
    match document(text).map_err(Failure::not_done)? {
        Value::Object(section) => Ok(section),
        Value::Null => Ok(Section::new()),
        _ => Err(Failure::not_done("expected a YAML mapping of keys to values")),
    }
}

/// Opens the configuration in `$VISUAL`, `$EDITOR` or `vi`, and returns the result.
fn open_editor(before: &Section) -> Result<Section, Failure> {
    let editor = ["VISUAL", "EDITOR"]
        .into_iter()
        .find_map(|name| env::var(name).ok().filter(|editor| !editor.is_empty()));
    let editor = editor.unwrap_or_else(|| "vi".to_owned());
    let path = env::temp_dir().join(format!("primacy-config-{}.yml", std::process::id()));
    let text = yaml(before)?;
    // `create_new` refuses a file or symbolic link that another user has put there.
    let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| Failure::not_done(format!("{}: {error}", path.display())))?;
    // The shell is needed because the variable may contain arguments.
    let ended =
        primacy_os::system_command("sh").args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(&path).status();
    let text = read_input(&path);
    // A leftover file is harmless: only this user can read it.
    let _ = fs::remove_file(&path);
    match ended {
        Ok(status) if status.success() => section(&text?),
        Ok(status) => Err(Failure::not_done(format!("{editor}: {status}; nothing was done"))),
        Err(error) => Err(Failure::not_done(format!("{editor}: {error}; set EDITOR, or use --set"))),
    }
}

/// A diff with a `-` line for each old value and a `+` line for each new one.
fn differences(before: &Section, after: &Section) -> Vec<String> {
    let before = flat(before);
    let after = flat(after);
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

/// Maps each dotted key to its value as JSON.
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

    #[tokio::test]
    async fn postgres_checks_changed_parameters() {
        let path = env::temp_dir().join(format!("primacy-validated-{}.yml", std::process::id()));
        let file = "{scope: c, name: a, restapi: {listen: '127.0.0.1:1'}, etcd3: {host: '127.0.0.1:1'}, postgresql: \
                    {listen: '127.0.0.1:1', data_dir: /data/pg0, bin_dir: /usr/lib/postgresql/15/bin, \
                    parameters: {max_connections: 200}}}";
        fs::write(&path, file).expect("a file");
        let source = primacy_member::settings::Source::of(Some(&path));
        let validate =
            async |after| validate_dynamic(&source, Section::new(), section(after).expect("YAML")).await;
        assert_eq!(validate("{ttl: 9, postgresql: {parameters: {work_mem: 1MB, my.own: 1}}}").await, Ok(()));
        let error =
            validate("{postgresql: {parameters_primary: {work_men: 1MB}}}").await.expect_err("a typo");
        assert_eq!(
            error,
            "postgresql.parameters.work_men: unrecognized configuration parameter; did you mean \"work_mem\"?"
        );
        let of_other_versions = "{postgresql: {parameters: {stats_temp_directory: /tmp, io_workers: 3}}}";
        assert_eq!(validate(of_other_versions).await, Ok(()));
        assert_eq!(ignored_in_dynamic(&source, &section(of_other_versions).expect("YAML")).await.len(), 2);
        let overridden = validate("{postgresql: {parameters: {max_connections: many}}}").await;
        overridden.expect_err("although this member's file overrides it");
        fs::remove_file(path).expect("removed");
    }

    #[test]
    fn pair_sets_or_removes_nested_key() {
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
