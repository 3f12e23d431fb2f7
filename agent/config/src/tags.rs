//! Reads the tags that are published as the user wrote them, and that other members therefore interpret too.

use primacy_core::Name;
use serde_json::Value;

/// The boolean tags that are read here.
const FLAGS: [&str; 4] = ["allow_stale_reads", "clonefrom", "noloadbalance", "nostream"];

/// The value of a boolean tag. Templates often quote it.
pub fn flag(value: &Value) -> Option<bool> {
    let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_ascii_lowercase());
    match text.as_str() {
        "true" | "on" | "yes" | "y" | "1" => Some(true),
        "false" | "off" | "no" | "n" | "0" | "null" | "" => Some(false),
        _ => None,
    }
}

/// Whether a boolean tag is set.
pub fn is_true(value: &Value) -> bool {
    flag(value) == Some(true)
}

/// Whether a member with these tags is never promoted. `nofailover` overrides `failover_priority`.
pub fn forbids_failover(tags: &Value) -> bool {
    let priority = &tags["failover_priority"];
    let priority = priority.as_i64().or_else(|| priority.as_str()?.trim().parse().ok());
    match &tags["nofailover"] {
        Value::Null => priority.is_some_and(|priority| priority <= 0),
        given => is_true(given),
    }
}

/// The member that a `replicatefrom` tag names. YAML reads a name such as `2` as a number, and templates write `false` or an
/// empty string for none.
pub fn member_name(value: &Value) -> Option<Name> {
    match value {
        Value::String(name) if !name.trim().is_empty() => Some(name.trim().into()),
        Value::Number(name) => Some(name.to_string().as_str().into()),
        _ => None,
    }
}

/// Describes the tags whose values cannot be understood, and which therefore have no effect.
pub fn problems(tags: &Value) -> Vec<String> {
    let problems = tags.as_object().into_iter().flatten().filter_map(|(name, value)| {
        let expected = match (name.as_str(), value) {
            (name, _) if FLAGS.contains(&name) && flag(value).is_none() => "true or false",
            ("replicatefrom", Value::Array(_) | Value::Object(_) | Value::Bool(true)) => {
                "the name of one member"
            }
            (_, _) => return None,
        };
        Some(format!("tags.{name}: expected {expected}, found {value}"))
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn quoted_values_count() {
        assert!([json!(true), json!("true"), json!("Yes"), json!("on"), json!(1)].iter().all(is_true));
        assert!(![json!(false), json!("false"), json!("off"), json!(0), json!(null)].iter().any(is_true));
        let names =
            [json!("db-2"), json!(2), json!(""), json!(false), json!(null)].map(|it| member_name(&it));
        assert_eq!(names, [Some("db-2".into()), Some("2".into()), None, None, None]);
    }

    #[test]
    fn nofailover_overrides_the_priority() {
        for (tags, forbidden) in [
            (json!({"nofailover": "true", "failover_priority": 2}), true),
            (json!({"nofailover": false, "failover_priority": 0}), false),
            (json!({"failover_priority": "0"}), true),
            (json!({"failover_priority": "1"}), false),
            (Value::Null, false),
        ] {
            assert_eq!(forbids_failover(&tags), forbidden, "{tags}");
        }
    }

    #[test]
    fn unusable_values_are_named() {
        let tags = json!({"clonefrom": "no", "nostream": "maybe", "replicatefrom": ["a"], "zone": ["x"]});
        assert_eq!(
            problems(&tags),
            [
                "tags.nostream: expected true or false, found \"maybe\"",
                "tags.replicatefrom: expected the name of one member, found [\"a\"]"
            ]
        );
    }
}
