//! Permits, by which a client proves to an agent that it may write to the store.
//!
//! Write access to the store gives full control, because the dynamic configuration contains commands. A permit therefore replaces the
//! credentials of a REST API that has none. The client stores the digest of a random secret and of its request, and sends the secret
//! with that request. The agent removes the digest before it acts.
//!
//! Reading the store does not reveal the secret. A secret that is overheard is valid for no other request, and not a second time.

use super::hosts::{REQUEST_TIMEOUT, write};
use crate::backend::{Backend, StoreError};
use primacy_member::host::secret;
use primacy_os::format;
use serde::{Deserialize, Serialize};

/// The key, below `primacy/`.
const KEY: &str = "permits";

/// The scheme of the `Authorization` header, with the space that follows it.
const SCHEME: &str = "Permit ";

/// The beginning of the response to a request that lacks its permit. Clients recognize the refusal by it, so it must not change.
pub const REQUIRED: &str = "permit required";

/// The oldest permits beyond this number are dropped. They are left by clients that were killed.
const PERMITS_MAX: usize = 64;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The oldest comes first.
    digests: Vec<String>,
}

struct Stored {
    record: Record,
    /// 0 if the key does not exist.
    revision: i64,
}

/// A damaged record counts as empty, so that the next permit replaces it.
async fn read(store: &impl Backend) -> Result<Stored, StoreError> {
    let Some(entry) = store.get(store.paths().note(KEY), REQUEST_TIMEOUT).await? else {
        return Ok(Stored { record: Record::default(), revision: 0 });
    };
    Ok(Stored { record: format::decode(&entry.value).unwrap_or_default(), revision: entry.revision })
}

/// The permit for one request.
pub struct Permit {
    /// The value of the request's `Authorization` header.
    authorization: String,
    digest: String,
}

impl Permit {
    /// Stores a new permit for a request with this `path` and `body`.
    ///
    /// # Errors
    /// If the store is unreachable or did not confirm the write.
    pub async fn issue(store: &impl Backend, path: &str, body: &[u8]) -> anyhow::Result<Permit> {
        let authorization = format!("{SCHEME}{}", secret::generate()?);
        let permit = Permit::new(authorization, path, body);
        let key = store.paths().note(KEY);
        loop {
            let Stored { mut record, revision } = read(store).await?;
            // A write that was reported as refused may have been applied by an earlier attempt.
            if record.digests.contains(&permit.digest) {
                return Ok(permit);
            }
            record.digests.push(permit.digest.clone());
            let excess = record.digests.len().saturating_sub(PERMITS_MAX);
            record.digests.drain(..excess);
            if write(store, key.clone(), &record, revision).await? {
                return Ok(permit);
            }
        }
    }

    /// The permit that a request claims to have; `None` if its `Authorization` header is of another kind.
    pub fn presented(authorization: &str, path: &str, body: &[u8]) -> Option<Permit> {
        authorization.starts_with(SCHEME).then(|| Permit::new(authorization.to_owned(), path, body))
    }

    fn new(authorization: String, path: &str, body: &[u8]) -> Permit {
        // Neither a header nor a path contains a line break.
        let mut covered = format!("{authorization}\n{path}\n").into_bytes();
        covered.extend_from_slice(body);
        Permit { authorization, digest: secret::digest(&covered) }
    }

    /// The value for the request's `Authorization` header.
    pub fn authorization(&self) -> &str {
        &self.authorization
    }

    /// Removes the permit from the store, and returns whether it was there. Of concurrent calls, at most one returns true.
    ///
    /// # Errors
    /// If the store is unreachable or did not confirm the write.
    pub async fn redeem(&self, store: &impl Backend) -> Result<bool, StoreError> {
        let key = store.paths().note(KEY);
        loop {
            let Stored { mut record, revision } = read(store).await?;
            if !record.digests.contains(&self.digest) {
                return Ok(false);
            }
            record.digests.retain(|digest| *digest != self.digest);
            if write(store, key.clone(), &record, revision).await? {
                return Ok(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Write;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn only_the_newest_unused_permits_are_kept() {
        let server = TestStore::start().await;
        let store = server.client();
        let mut permits = Vec::new();
        for _ in 0..=PERMITS_MAX {
            permits.push(Permit::issue(&store, "/path", b"body").await.expect("a permit"));
        }
        assert_eq!(permits[0].redeem(&store).await, Ok(false));
        assert_eq!(permits[1].redeem(&store).await, Ok(true));
    }

    #[tokio::test]
    async fn a_damaged_record_is_replaced() {
        let server = TestStore::start().await;
        let store = server.client();
        let damage = Write::Put(store.paths().note(KEY), b"[".to_vec());
        assert_eq!(store.compare_and_swap(Vec::new(), vec![damage], REQUEST_TIMEOUT).await, Ok(true));
        let permit = Permit::issue(&store, "/path", b"body").await.expect("a permit");
        assert_eq!(permit.redeem(&store).await, Ok(true));
    }

    #[tokio::test]
    async fn the_stored_record_is_no_credential() {
        let server = TestStore::start().await;
        let store = server.client();
        let permit = Permit::issue(&store, "/path", b"body").await.expect("a permit");
        let record = read(&store).await.expect("a read").record;
        let stored = &record.digests[0];
        assert!(!permit.authorization().contains(stored.as_str()));
        let guessed = Permit::presented(&format!("{SCHEME}{stored}"), "/path", b"body").expect("a permit");
        assert_eq!(guessed.redeem(&store).await, Ok(false));
    }
}

/// A command and an agent of different releases must agree on both.
#[test]
fn the_record_and_the_digest_are_those_of_release_0_4() {
    use primacy_member::fixtures::{release_0_4_fixture, round_trip};
    let keys = release_0_4_fixture("etcd.tsv");
    let value = keys.lines().find_map(|line| line.strip_prefix("/service/lab/primacy/permits\t"));
    assert_eq!(round_trip::<Record>(value.expect("the key")).digests.len(), 1);
    let permit = Permit::presented("Permit secret", "/backup", b"{}").expect("a permit");
    assert_eq!(permit.digest, "DURP9PZYBYi8jMYHn34RJPSbUYosF0B2odqm/TG3tTw=");
}
