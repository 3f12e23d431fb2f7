//! A JSON object whose fields are present only if they apply, as in Patroni's documents.

use serde::Serialize;
use serde_json::{Map, Value, json};

/// The fields, in the order in which they were added.
#[derive(Default)]
pub(super) struct Fields(pub Map<String, Value>);

impl Fields {
    pub(super) fn put(&mut self, field: &str, value: impl Serialize) {
        self.0.insert(field.to_owned(), json!(value));
    }

    /// Adds the field if there is a value.
    pub(super) fn optional(&mut self, field: &str, value: Option<impl Serialize>) {
        self.0.extend(value.map(|value| (field.to_owned(), json!(value))));
    }
}
