//! Reads keys whose invalid values must not stop an agent, because earlier releases accepted any value for them. Such a
//! value gives a warning, and the default applies.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// The findings about such keys.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Invalid values. Each line begins with the key.
    pub warnings: Vec<String>,
    /// Keys that have no effect with their value.
    pub ignored: Vec<String>,
}

impl Notes {
    pub(super) fn invalid(&mut self, key: &str, expected: &str) {
        self.warnings.push(format!("{key}: expected {expected}; the value is not used"));
    }

    /// Converts a value that is neither null nor empty, and warns if that fails.
    pub(super) fn read<'a, T>(
        &mut self,
        key: &str,
        value: &'a Value,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Option<T> {
        if value.is_null() || value == "" {
            return None;
        }
        let converted = convert(value);
        if converted.is_none() {
            self.invalid(key, expected);
        }
        converted
    }

    pub(super) fn text(&mut self, key: &str, value: &Value) -> Option<String> {
        self.read(key, value, "a string", text).filter(|text| !text.is_empty())
    }

    pub(super) fn count(&mut self, key: &str, value: &Value) -> Option<u32> {
        self.read(key, value, "a non-negative integer", scalar)
    }

    pub(super) fn mapping(&mut self, key: &str, value: &Value) -> Map<String, Value> {
        self.read(key, value, "a mapping (name: value)", Value::as_object).cloned().unwrap_or_default()
    }

    /// Reads a flag whose behavior is always on, so that `false` has no effect.
    pub(super) fn always_on(&mut self, key: &str, value: &Value) {
        let flag = |value: &Value| scalar(value).or_else(|| scalar::<u8>(value).map(|number| number != 0));
        if self.read(key, value, "true or false", flag) == Some(false) {
            self.ignored.push(key.to_owned());
        }
    }
}

/// A string or a number as text. NUL is refused, because no path or argument can hold it.
pub(super) fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) if !text.contains('\0') => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Reads a scalar in any spelling that YAML allows, also from the string that an environment variable gives.
fn scalar<T: DeserializeOwned>(value: &Value) -> Option<T> {
    serde_saphyr::from_str(&value.as_str().map_or_else(|| value.to_string(), str::to_owned)).ok()
}
