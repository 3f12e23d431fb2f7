//! The version number of JSON objects that are stored or sent to another agent. See `docs/reference/formats.md`.
//!
//! The number is added and checked here, so the serialized types do not carry it.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};

/// The format version that this release writes, and the highest that it reads.
pub const VERSION: u64 = 1;

/// An object was written in a format that this release does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "format version {0} is newer than this agent supports ({VERSION}); install the Primacy release that wrote it"
)]
pub struct Newer(u64);

/// Serializes as `object` with an additional `version` field.
pub fn versioned<T: Serialize>(object: &T) -> impl Serialize {
    #[derive(Serialize)]
    struct Versioned<'a, T> {
        #[serde(flatten)]
        object: &'a T,
        version: u64,
    }
    Versioned { object, version: VERSION }
}

/// Serializes an object with its version.
///
/// # Errors
/// The value does not serialize as a JSON object.
pub fn encode<T: Serialize>(object: &T) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&versioned(object))
}

/// Deserializes an object. A missing version means 1.
///
/// # Errors
/// The object is malformed or [`Newer`].
pub fn decode<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    supported(version(json)?).map_err(serde_json::Error::custom)?;
    serde_json::from_slice(json)
}

/// Checks the version alone. Malformed input passes, and is left for [`decode`] to report.
///
/// # Errors
/// The object is [`Newer`].
pub fn check(json: &[u8]) -> Result<(), Newer> {
    version(json).map_or(Ok(()), supported)
}

fn supported(version: u64) -> Result<(), Newer> {
    if version > VERSION { Err(Newer(version)) } else { Ok(()) }
}

fn version(json: &[u8]) -> serde_json::Result<u64> {
    #[derive(Deserialize)]
    #[serde(expecting = "a JSON object")]
    struct Header {
        version: Option<u64>,
        // Without a flattened field, serde would take the first element of an array for the version.
        #[serde(flatten)]
        _rest: (),
    }
    serde_json::from_slice(json).map(|header: Header| header.version.unwrap_or(1))
}
