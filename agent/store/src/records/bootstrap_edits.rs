//! Finds edits of `bootstrap.dcs` that have no effect, because the cluster exists.
//!
//! The section also differs from the dynamic configuration after every `primacy edit-config`. To tell the two cases apart, the agent
//! keeps the section in its run directory as it was before the edit.

use super::dynamic_config::read_copy;
use primacy_member::settings::{Settings, Source};
use primacy_os::files;
use serde_json::Value;
use std::collections::BTreeSet;

const FILE: &str = "bootstrap-dcs.json";

/// What to do about such an edit.
pub const REMEDY: &str = "make the change with `primacy edit-config`, or undo it in the file";

/// Describes the edited `keys`. Their values can be secret.
pub fn describe(keys: &[String]) -> String {
    format!(
        "the edit of bootstrap.dcs has no effect, because the cluster already exists: {}",
        keys.join(", ")
    )
}

fn section(settings: &Settings) -> Option<Value> {
    Source::of(Some(settings.file.as_deref()?)).document()?.pointer("/bootstrap/dcs").cloned()
}

/// The keys that were edited in the member's file and have another value in the cluster. Reads only local files.
pub fn find(settings: &Settings) -> Vec<String> {
    let run_dir = settings.postgres.run_dir();
    let before = std::fs::read(run_dir.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok());
    match (before, section(settings), read_copy(&settings.prefix, &run_dir)) {
        (Some(before), Some(edited), Some(dynamic)) => compare("", &before, &edited, &Value::Object(dynamic)),
        _ => Vec::new(),
    }
}

/// Records the section at the agent's start, unless it has such an edit.
pub async fn record(settings: &Settings) {
    let keys = find(settings);
    if !keys.is_empty() {
        return tracing::warn!("{}; {REMEDY}", describe(&keys));
    }
    let text = section(settings).unwrap_or_default().to_string();
    if let Err(error) = files::write(settings.postgres.run_dir().join(FILE), text.into_bytes()).await {
        tracing::warn!(%error, "could not record bootstrap.dcs; edits of it may go unreported");
    }
}

fn compare(path: &str, before: &Value, edited: &Value, dynamic: &Value) -> Vec<String> {
    let keys: BTreeSet<_> =
        [before, edited].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys()).collect();
    if keys.is_empty() {
        let is_ignored = [before, dynamic].into_iter().all(|other| spelling(other) != spelling(edited));
        return Vec::from_iter(is_ignored.then(|| path.trim_start_matches('.').to_owned()));
    }
    keys.into_iter()
        .flat_map(|key| compare(&format!("{path}.{key}"), &before[key], &edited[key], &dynamic[key]))
        .collect()
}

/// A value as text, because a file and a command line can give it different types.
fn spelling(value: &Value) -> String {
    match value {
        Value::String(text) if text == "on" || text == "off" => (text == "on").to_string(),
        Value::String(text) => text.clone(),
        Value::Object(keys) if keys.is_empty() => Value::Null.to_string(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn finds_only_edits_that_the_cluster_lacks() {
        let before = json!({"ttl": 5, "removed": 1, "changed": 1});
        let edited = json!({"ttl": 5, "changed": 2, "pg": {"added": 1, "applied": "on", "number": "7"}});
        let dynamic = json!({"ttl": 9, "removed": 1, "changed": 1, "pg": {"applied": true, "number": 7}});
        assert_eq!(super::compare("", &before, &edited, &dynamic), ["changed", "pg.added", "removed"]);
    }
}
