//! The bodies of `POST /rotation`. A request is signed with the CA's key, which unlike the REST password a witness checks too.

use super::plan::Progress;
use super::state::{Secrets, State};
use crate::credentials::pki::Authority;
use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::{SignedDuration, Timestamp};
use primacy_member::host::secret;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The path of the request.
pub const PATH: &str = "/rotation";

/// The largest accepted difference between the clocks. It is well within the backdating of certificates.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// Asks a host for its progress, after it has taken `step`.
#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The intended receiver.
    pub member: String,
    pub time: Timestamp,
    pub step: Option<Step>,
}

/// One stage for one host.
#[derive(Clone, Serialize, Deserialize)]
pub struct Step {
    pub target: Progress,
    /// Empty except for the first stage.
    pub secrets: Secrets,
    /// The hosts that take part. Their replication continues.
    pub hosts: Vec<String>,
    /// The primary keeps running while etcd has no quorum.
    pub tolerates_outage: bool,
}

/// The response.
#[derive(Serialize, Deserialize)]
pub struct Report {
    pub progress: Option<Progress>,
}

/// A request with a signature from each CA that the sender has.
#[derive(Serialize, Deserialize)]
pub struct Signed {
    request: String,
    signatures: Vec<String>,
}

fn signatures(request: &str, dir: &Path) -> anyhow::Result<Vec<String>> {
    let sign = |ca: &Authority| {
        BASE64_STANDARD.encode(ring::hmac::sign(&ca.derived_key("primacy rotation"), request.as_bytes()))
    };
    Ok(State::load(dir)?.authorities(dir)?.iter().map(sign).collect())
}

impl Request {
    /// Signs the request with the keys in `dir`.
    pub fn sign(&self, dir: &Path) -> anyhow::Result<Signed> {
        let request = serde_json::to_string(self)?;
        Ok(Signed { signatures: signatures(&request, dir)?, request })
    }
}

impl Signed {
    /// Returns the request if it is recent, for `member`, and signed with a key in `dir`.
    pub(super) fn verify(&self, dir: &Path, member: &str, now: Timestamp) -> anyhow::Result<Request> {
        let expected = signatures(&self.request, dir)?;
        let is_valid =
            |given: &String| expected.iter().any(|it| secret::are_equal(it.as_bytes(), given.as_bytes()));
        ensure!(
            self.signatures.iter().take(2).any(is_valid),
            "the request is not signed with this host's CA"
        );
        let request: Request = serde_json::from_str(&self.request)
            .ok()
            .context("the request is unreadable; install the same Primacy release")?;
        ensure!(request.member == member, "this address belongs to member {member}");
        ensure!(
            now.duration_since(request.time).abs() <= SKEW_MAX,
            "its clock shows {now:.0}; synchronize the clocks"
        );
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_valid_only_unchanged_for_its_receiver_and_for_a_while() {
        let now = Timestamp::now();
        let [ours, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        for dir in [&ours, &other] {
            Authority::generate(now).and_then(|ca| ca.save(dir.path())).expect("a CA");
        }
        let mut signed =
            Request { member: "db1".to_owned(), time: now, step: None }.sign(ours.path()).expect("signed");
        assert!(signed.verify(ours.path(), "db1", now).is_ok());
        assert!(signed.verify(other.path(), "db1", now).is_err());
        assert!(signed.verify(ours.path(), "db2", now).is_err());
        assert!(signed.verify(ours.path(), "db1", now + 2 * SKEW_MAX).is_err());
        signed.request = signed.request.replace("db1", "db2");
        assert!(signed.verify(ours.path(), "db2", now).is_err());
    }
}
