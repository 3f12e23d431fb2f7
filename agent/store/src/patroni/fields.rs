//! A JSON object whose fields are present only if they apply, as in Patroni's documents.

use serde::Serialize;
use serde_json::{Map, Value, json};

/// The fields, in the order in which they were added.
#[derive(Default)]
pub(super) struct Fields(pub Map<String, Value>);

impl Fields {
    pub fn put(&mut self, field: &str, value: impl Serialize) {
        self.0.insert(field.to_owned(), json!(value));
    }

    /// Adds the field if there is a value.
    pub fn optional(&mut self, field: &str, value: Option<impl Serialize>) {
        self.0.extend(value.map(|value| (field.to_owned(), json!(value))));
    }

    /// Adds the field if it is true.
    pub fn flag(&mut self, field: &str, is_set: bool) {
        self.optional(field, is_set.then_some(true));
    }

    /// Adds a list or an object if it has an entry.
    pub fn unless_empty(&mut self, field: &str, entries: impl Serialize) {
        self.optional(field, Some(json!(entries)).filter(|it| *it != json!([]) && *it != json!({})));
    }
}
