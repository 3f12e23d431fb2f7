//! A member's file after parsing, before environment variables are applied and the values are validated.

use super::errors::{Errors, Invalid};
use super::section::Section;
use super::unknown::KeyWarning;
use super::yaml::{check_unquoted_passwords, read, repeated_key};
use super::{keys, known};
use serde_json::Value;

/// A file whose keys have values of the right types.
pub struct Parsed {
    /// The known keys.
    pub file: keys::File,
    /// The whole document, with the dynamic configuration as its `bootstrap.dcs`.
    pub document: Value,
    /// The document as it is written.
    pub written: Value,
    /// Known keys that have no effect.
    pub ignored: Vec<String>,
    /// Unknown and repeated keys of `document`.
    pub unknown: Vec<KeyWarning>,
    /// Unknown and repeated keys of `written`.
    pub unknown_as_written: Vec<KeyWarning>,
}

impl Parsed {
    /// Parses a file, which may be empty. `dynamic` replaces its `bootstrap.dcs`, which is then not checked.
    ///
    /// # Errors
    /// Lists each error with its line or key.
    pub fn read(yaml: &str, dynamic: Option<&Section>) -> Result<Parsed, Invalid> {
        let yaml = if yaml.trim().is_empty() { "{}" } else { yaml };
        check_unquoted_passwords(yaml)?;
        let written: Value = read(yaml)?;
        let repeated = Vec::from_iter(repeated_key(yaml));
        let unknown_as_written = [known::check(&written).unknown, repeated.clone()].concat();
        let mut document = written.clone();
        if let (Some(dynamic), Some(document)) = (dynamic, document.as_object_mut()) {
            let bootstrap = document.entry("bootstrap").or_insert(Value::Null);
            if bootstrap.is_null() || bootstrap.is_object() {
                bootstrap["dcs"] = Value::Object(dynamic.clone());
            }
        }
        let known::Findings { ignored, errors, mut unknown } = known::check(&document);
        unknown.extend(repeated);
        if !errors.is_empty() {
            return Err(Invalid(errors));
        }
        let mut file: keys::File = read(yaml)?;
        if let Some(dynamic) = dynamic {
            // Parse the dynamic configuration as YAML, so that its scalars are converted to strings exactly
            // as in a file.
            file.bootstrap.dcs = read(&Value::Object(dynamic.clone()).to_string())?;
        }
        let defaults: Option<keys::Parameters> = read(&file.postgresql.default_parameters.to_string())?;
        add_defaults(&mut file.bootstrap.dcs.postgresql.parameters, defaults.unwrap_or_default());
        Ok(Parsed { file, document, written, ignored, unknown, unknown_as_written })
    }
}

/// Adds the member's `defaults` that the cluster's `parameters` do not set. PostgreSQL ignores the case of names.
fn add_defaults(parameters: &mut keys::Parameters, defaults: keys::Parameters) {
    for (name, value) in defaults {
        if !parameters.iter().any(|(set, value)| set.eq_ignore_ascii_case(&name) && value.is_some()) {
            parameters.insert(name.to_ascii_lowercase(), value);
        }
    }
}

/// The member's name, which is required.
pub fn member_name(file: &keys::File, errors: &mut Errors) -> String {
    let name = errors.required("name", file.name.clone().or_else(|| file.postgresql.name.clone()));
    if !name.is_empty() && !is_member_name(&name) {
        errors.push(format!(
            "name: {name:?} is not usable as application_name; use 1 to 63 characters of A-Z, a-z, 0-9, _, . and -"
        ));
    }
    name
}

/// Whether `text` is a valid member name. The primary identifies standbys by `application_name`, which
/// PostgreSQL truncates and sanitizes. A member whose name is altered that way could never be elected.
pub fn is_member_name(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (1..=63).contains(&text.len()) && text.chars().all(allowed)
}
