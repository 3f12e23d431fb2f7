//! Reads the results of queries that build JSON.

use crate::error::Error;
use crate::sql::row::Row;
use serde::de::DeserializeOwned;

/// Parses the first column.
pub(super) fn parse<T: DeserializeOwned>(what: &'static str, row: Row) -> Result<T, Error> {
    let text = row.into_iter().next().flatten().unwrap_or_default();
    // The parser's message could quote a secret.
    let invalid = |_| Error::Sql { what, why: "the result is invalid".to_owned(), state: None };
    serde_json::from_str(&text).map_err(invalid)
}
