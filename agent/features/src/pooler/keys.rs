//! The keys by which the agents recognize a pooler. One is derived from the cluster CA's key, so every member knows it, and
//! `primacy rotate ca` replaces it.

use crate::credentials::pki::Authority;
use crate::credentials::rotation::state::State;
use crate::pooler::protocol::KeyState;
use anyhow::Context as _;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use primacy_member::host::secret;
use primacy_member::host::tasks::try_blocking;
use primacy_member::log::rate_limit;
use primacy_member::settings::Settings;
use primacy_os::text_files;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Shorter lines in a key file are ignored.
const KEY_BYTES_MIN: usize = 16;

/// How long the files are not read again. Any client can cause a reading.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The body of `POST /pooler`.
#[derive(Serialize, Deserialize)]
pub struct KeyRequest {
    pub token: String,
}

/// The response to it.
#[derive(Serialize, Deserialize)]
pub struct KeyGrant {
    pub key: String,
}

/// The keys in the text of a key file.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    let is_key =
        |line: &&str| line.len() >= KEY_BYTES_MIN && line.bytes().all(|byte| byte.is_ascii_graphic());
    text.lines().map(str::trim).filter(is_key)
}

/// The valid keys. They have no `Debug`, so that they cannot be logged by accident.
#[derive(Default)]
pub struct Keys {
    /// The key for a new pooler.
    pub of_authority: Option<String>,
    /// The key of the CA that a rotation is about to replace.
    outgoing: Option<String>,
    /// The lines of `primacy.pooler_key_file`.
    configured: Vec<String>,
}

struct Cached {
    keys: Result<Arc<Keys>, String>,
    at: Instant,
}

static CACHE: Mutex<Option<Cached>> = Mutex::const_new(None);

impl Keys {
    /// Reads the keys, unless that was done a moment ago.
    pub async fn recent(settings: Arc<Settings>) -> Result<Arc<Keys>, String> {
        let mut cache = CACHE.lock().await;
        if let Some(cached) = cache.as_ref().filter(|cached| cached.at.elapsed() < CACHE_TIME) {
            return cached.keys.clone();
        }
        let keys = Keys::load(settings).await.map(Arc::new).map_err(|error| format!("{error:#}"));
        *cache = Some(Cached { keys: keys.clone(), at: Instant::now() });
        keys
    }

    /// Reads the keys for a client that has a token. The next request must be judged by the same files.
    pub async fn current(settings: Arc<Settings>) -> Result<Arc<Keys>, String> {
        *CACHE.lock().await = None;
        Keys::recent(settings).await
    }

    async fn load(settings: Arc<Settings>) -> anyhow::Result<Keys> {
        try_blocking(move || Keys::read(&settings)).await
    }

    fn read(settings: &Settings) -> anyhow::Result<Keys> {
        let mut keys = Keys::default();
        match configured_keys(settings) {
            Ok(configured) => keys.configured = configured,
            // The poolers with the CA's key are not affected.
            Err(error) if rate_limit::is_due("pooler key file") => tracing::error!("{error:#}"),
            Err(_) => {}
        }
        if let Some(pki) = &settings.pki {
            let incoming = State::load(&pki.dir)?.incoming_authority()?;
            keys.of_authority = Some(derive(&Authority::load(&pki.dir)?));
            if let Some(incoming) = incoming {
                keys.outgoing = keys.of_authority.replace(derive(&incoming));
            }
        }
        Ok(keys)
    }

    pub fn judge(&self, given: &str) -> KeyState {
        let matches = |key: &String| secret::are_equal(key.as_bytes(), given.as_bytes());
        if self.of_authority.iter().chain(&self.configured).any(matches) {
            KeyState::Current
        } else if self.outgoing.iter().any(matches) {
            KeyState::Outgoing
        } else {
            KeyState::Refused
        }
    }
}

/// Reads `primacy.pooler_key_file`, if it is set. This function blocks.
///
/// # Errors
/// If the file is unreadable, or has no key.
pub fn configured_keys(settings: &Settings) -> anyhow::Result<Vec<String>> {
    let Some(path) = &settings.pooler_key_file else { return Ok(Vec::new()) };
    let text = text_files::read(path).context("primacy.pooler_key_file")?;
    let keys: Vec<String> = lines(&text).map(str::to_owned).collect();
    anyhow::ensure!(
        !keys.is_empty(),
        "primacy.pooler_key_file: {} has no key of at least {KEY_BYTES_MIN} characters",
        path.display()
    );
    Ok(keys)
}

fn derive(authority: &Authority) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(ring::hmac::sign(&authority.derived_key("primacy pooler key"), &[]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proxies store the key that release 0.4.0 has derived.
    #[test]
    fn the_key_of_a_ca_does_not_change() {
        let authority = Authority::load(&primacy_member::fixtures::init_path("tls")).expect("the CA");
        assert_eq!(derive(&authority), "HsEqVHHKru5UZQzZuyrd5CArug6epcYJofqTFKEXtN8");
    }

    #[test]
    fn an_empty_or_short_line_is_no_key() {
        let configured = lines("\nshort\r\n 0123456789abcdef \r\n").map(str::to_owned).collect();
        let keys = Keys { configured, ..Keys::default() };
        let verdicts = ["", "short", "0123456789abcdef"].map(|key| keys.judge(key));
        assert_eq!(verdicts, [KeyState::Refused, KeyState::Refused, KeyState::Current]);
    }
}
