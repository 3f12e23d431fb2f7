//! Generates and compares secrets.

use anyhow::anyhow;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::digest::SHA256;
use std::sync::LazyLock;
use subtle::ConstantTimeEq as _;

/// 128 random bits in hexadecimal, which need no quoting in a URL or a password file.
pub fn generate() -> anyhow::Result<String> {
    let bytes = ring::rand::generate::<[u8; 16]>(&ring::rand::SystemRandom::new());
    let bytes = bytes.map_err(|_| anyhow!("could not get random bytes from the kernel"))?.expose();
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// The SHA-256 hash in Base64. That of a [generated](generate) secret can be published.
pub fn digest(secret: &[u8]) -> String {
    BASE64_STANDARD.encode(ring::digest::digest(&SHA256, secret))
}

/// Compares two secrets in a time that does not depend on where they differ.
pub fn are_equal(a: &[u8], b: &[u8]) -> bool {
    digest(a).as_bytes().ct_eq(digest(b).as_bytes()).into()
}

/// The field of the member key with the [`digest`] of [`agent_bearer`].
pub const BEARER_DIGEST_FIELD: &str = "bearer_sha256";

/// A random `Authorization` header, by which other members recognize this process if there is no REST password.
pub fn agent_bearer() -> Option<&'static str> {
    static BEARER: LazyLock<Option<String>> = LazyLock::new(|| Some(format!("Bearer {}", generate().ok()?)));
    BEARER.as_deref()
}
