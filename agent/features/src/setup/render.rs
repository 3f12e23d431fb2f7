//! Writes a configuration as YAML with comments, which serializers do not support.

use primacy_member::settings::Section;
use serde_json::Value;

const HEADER: &str = "\
# Primacy's configuration of this member. It contains the passwords, until `primacy rotate` replaces them.
# Check a change with `primacy validate`, and apply it with `primacy reload`.
";

/// The comment above each key.
const COMMENTS: &[(&str, &str)] = &[
    ("site", "The zone or data center of this host."),
    ("restapi", "Health checks are public. Requests that change something need the password."),
    ("restapi.mask_config", "Without the password, GET /config hides the values that may contain a secret."),
    ("etcd3.hosts", "The agent discovers further etcd members."),
    ("postgresql.default_parameters", "Sized for this host. `primacy edit-config` overrides them."),
    ("postgresql.parameters", "For this member only. Use `primacy edit-config` for the whole cluster."),
    (
        "postgresql.authentication",
        "The same on all members. The superuser's TLS options apply to all three roles.",
    ),
    (
        "primacy.disk_reserve_mb",
        "Kept for etcd and for deleting data. Writes stop when only this much is left.",
    ),
    ("primacy.require_proxy_source", "A proxy for other hosts must not connect from this member's address."),
    ("primacy.backup_secrets", "For the backup repository. `primacy backup setup` can override them."),
    ("bootstrap.from_backup", "The backup from which the cluster was created."),
    ("primacy.witness", "This host runs only etcd."),
    ("primacy.etcd", "The agent runs an etcd member on this host."),
    ("primacy.tls", "The agent renews this member's certificate with the cluster CA in this directory."),
    ("primacy.tls.names", "Add the other names under which clients connect, such as a load balancer's."),
    ("proxy.members", "The proxy discovers further members."),
    ("proxy.pooler", "Add PgBouncer's own settings below it, such as `settings: {default_pool_size: 20}`."),
    ("bootstrap", "Used only to create the cluster. Afterwards, change `dcs` with `primacy edit-config`."),
    (
        "bootstrap.dcs.synchronous_mode",
        "A commit waits for one standby. With fewer than three databases, only while there is one.",
    ),
    ("bootstrap.dcs.synchronous_cross_site", "That standby is in another site, while there is one."),
];

pub(super) fn yaml(document: &Section) -> String {
    with_header(HEADER, document)
}

pub(super) fn with_header(header: &str, document: &Section) -> String {
    let mut text = header.to_owned();
    write(&mut text, document, "", "");
    text
}

fn write(text: &mut String, section: &Section, parent: &str, indent: &str) {
    for (key, value) in section {
        let path = if parent.is_empty() { key.clone() } else { format!("{parent}.{key}") };
        if parent.is_empty() && value.is_object() {
            text.push('\n');
        }
        for (_, comment) in COMMENTS.iter().filter(|(commented, _)| *commented == path) {
            *text += &format!("{indent}# {comment}\n");
        }
        *text += &format!("{indent}{}:", scalar(key));
        match value {
            Value::Object(nested) if !nested.is_empty() => {
                text.push('\n');
                write(text, nested, &path, &format!("{indent}  "));
            }
            Value::Array(items) if key.starts_with("pg_") && !items.is_empty() => {
                text.extend(items.iter().map(|item| format!("\n{indent}  - {}", inline(item))));
                text.push('\n');
            }
            _ => *text += &format!(" {}\n", inline(value)),
        }
    }
}

fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => scalar(text),
        Value::Array(items) => format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", ")),
        Value::Object(section) => {
            let pairs = section.iter().map(|(key, value)| format!("{}: {}", scalar(key), inline(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Quotes `text` unless it is a word or a path that no YAML version reads as anything else.
fn scalar(text: &str) -> String {
    const KEYWORDS: [&str; 12] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity"];
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "/_.-".contains(c))
        && !KEYWORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_plain {
        return text.to_owned();
    }
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c) => {
            format!("\\u{:04x}", c as u32)
        }
        _ => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::document::section;
    use proptest::prelude::*;
    use serde_json::json;

    proptest! {
        #[test]
        fn any_text_is_read_back_unchanged(text in "(?s).{0,12}|[ -~]{0,6}|[0-9eExo._]{1,5}|(?i:on|no|null|nan|y)") {
            let document = json!({
                "name": text,
                "postgresql": {"pg_hba": [text], "list": [text, {"a": text}, 1, true], "empty": {}, "password": text},
                "tags": {format!("k{text}"): null},
            });
            prop_assert_eq!(primacy_member::settings::document(&yaml(&section(document.clone()))), Ok(document));
        }
    }
}
