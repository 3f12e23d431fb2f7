//! The files in `agent/fixtures`, for the tests of all crates of the agent.

use primacy_os::format;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The path of a fixture that commit `127d6a4e` wrote.
pub fn init_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/v1-init").join(name)
}

/// The text of the fixture at [`init_path`].
pub fn init_fixture(name: &str) -> String {
    std::fs::read_to_string(init_path(name)).expect(name)
}

/// The text of a fixture that release 0.2.0 wrote.
pub fn release_fixture(name: &str) -> String {
    std::fs::read_to_string(init_path("../v1-0.2.0").join(name)).expect(name)
}

/// The text of a fixture that release 0.3.0 wrote.
pub fn release_0_3_fixture(name: &str) -> String {
    std::fs::read_to_string(init_path("../v1-0.3.0").join(name)).expect(name)
}

/// The text of a fixture that release 0.4.0 wrote.
pub fn release_0_4_fixture(name: &str) -> String {
    std::fs::read_to_string(init_path("../v1-0.4.0").join(name)).expect(name)
}

pub fn json(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}

/// The JSON object `text` with another format version.
pub fn with_version(text: &str, version: impl Into<Value>) -> String {
    let mut object = json(text);
    object["version"] = version.into();
    object.to_string()
}

/// Asserts that no field is lost or renamed, and that other versions are refused.
pub fn round_trip<T: Serialize + DeserializeOwned>(text: &str) -> T {
    let value: T = format::decode(text.as_bytes()).expect(text);
    assert_eq!(serde_json::json!(format::versioned(&value)), json(&with_version(text, 1)));
    let error = format::decode::<T>(with_version(text, 2).as_bytes()).err().expect("a refusal");
    assert!(error.to_string().contains("format version 2 is newer"), "{error}");
    assert!(format::decode::<T>(with_version(text, "two").as_bytes()).is_err());
    value
}
