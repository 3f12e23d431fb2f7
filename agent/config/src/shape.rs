//! Checks the type of each key's value.
//!
//! This runs before deserialization, so that all type errors are reported together and with their keys. A
//! string value is shown only where a number or boolean was expected, because elsewhere it could be a
//! password.

use serde::de::DeserializeOwned;
use serde_json::Value;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// A string. Numbers and booleans are accepted as strings.
    Text,
    /// A non-negative integer.
    Count,
    /// Any integer.
    Integer,
    /// A boolean, in any spelling that YAML allows.
    Flag,
    /// A list of strings.
    Texts,
    /// A list of strings, or one comma-separated string.
    Hosts,
    /// A mapping whose values are strings or null.
    Settings,
    /// Program options: a list of names and `name: value` mappings, or one mapping.
    Options,
    /// A mapping with values of any type.
    Names,
    /// Any value.
    Any,
}

impl Shape {
    /// Describes the type error in the value of the key `path`, if there is one. A null value counts as absent.
    pub(super) fn check(self, path: &str, value: &Value) -> Option<String> {
        if value.is_null() || self.fits(value) {
            return None;
        }
        if let (Shape::Settings, Some(settings)) = (self, value.as_object()) {
            return settings
                .iter()
                .find_map(|(name, value)| Shape::Text.check(&format!("{path}.{name}"), value));
        }
        let expected = match self {
            Shape::Text if value.is_array() => {
                return Some(format!("{path}: must be a string, not a list; write several values as 'a,b'"));
            }
            Shape::Text => "a string",
            Shape::Count => "a non-negative integer",
            Shape::Integer => "an integer",
            Shape::Flag => "true or false",
            Shape::Texts => "a list of strings",
            Shape::Hosts => "a list of strings or a comma-separated string",
            Shape::Settings | Shape::Names => "a mapping (name: value)",
            Shape::Options => "a list of options (name, or name: value)",
            Shape::Any => return None,
        };
        Some(format!("{path}: expected {expected}, found {}", self.describe(value)))
    }

    fn fits(self, value: &Value) -> bool {
        let all = |fits: fn(&Value) -> bool| value.as_array().is_some_and(|values| values.iter().all(fits));
        match self {
            Shape::Text => is_text(value),
            Shape::Count => reads_as::<u64>(value),
            Shape::Integer => reads_as::<i64>(value),
            Shape::Flag => reads_as::<bool>(value),
            Shape::Texts => all(is_text),
            Shape::Hosts => is_text(value) || all(Value::is_string),
            Shape::Settings => is_settings(value),
            Shape::Options => is_settings(value) || all(|option| is_text(option) || is_settings(option)),
            Shape::Names => value.is_object(),
            Shape::Any => true,
        }
    }

    fn describe(self, value: &Value) -> String {
        match value {
            Value::Array(_) if matches!(self, Shape::Texts | Shape::Hosts | Shape::Options) => {
                "a list with an item of another type".to_owned()
            }
            Value::Array(_) => "a list".to_owned(),
            Value::Object(_) => "a mapping".to_owned(),
            scalar if matches!(self, Shape::Count | Shape::Integer | Shape::Flag) => scalar.to_string(),
            _ => "a single value".to_owned(),
        }
    }
}

fn is_text(value: &Value) -> bool {
    matches!(value, Value::String(_) | Value::Number(_) | Value::Bool(_))
}

fn is_settings(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.values().all(|value| value.is_null() || is_text(value)))
}

/// Whether the YAML deserializer accepts the value as a `T`. It reads `1_000` as a number and `off` as a
/// boolean.
fn reads_as<T: DeserializeOwned>(value: &Value) -> bool {
    match value {
        Value::String(text) => serde_saphyr::from_str::<T>(text).is_ok(),
        scalar if is_text(scalar) => serde_saphyr::from_str::<T>(&scalar.to_string()).is_ok(),
        _ => false,
    }
}
