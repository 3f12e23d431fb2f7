//! Collects the errors in a configuration, so that all of them are reported at once.

/// The errors in a configuration, one line each.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Invalid(pub Vec<String>);

impl Invalid {
    /// A list of one error.
    pub fn one(error: impl Into<String>) -> Invalid {
        Invalid(vec![error.into()])
    }
}

/// The errors found so far. Each begins with the key that it concerns.
#[derive(Default)]
pub struct Errors(pub Vec<String>);

impl Errors {
    /// Records an error.
    pub fn push(&mut self, error: impl Into<String>) {
        self.0.push(error.into());
    }

    /// Returns `value`, or records an error and returns an empty string if it is missing or empty.
    pub fn required(&mut self, key: &str, value: Option<String>) -> String {
        value.filter(|value| !value.is_empty()).unwrap_or_else(|| {
            self.push(format!("{key}: missing; this key is required"));
            String::new()
        })
    }
}
