//! Compares a password with the secret stored in `pg_authid`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::{digest, hmac, pbkdf2};

/// Whether `secret` is a SCRAM or MD5 secret of this role's password.
pub(crate) fn secret_matches(secret: &str, role: &str, password: &str) -> bool {
    // initdb stores a password that already has the form of a secret unchanged.
    secret == password
        || secret == postgres_protocol::password::md5(password.as_bytes(), role)
        || matches_scram(secret, password) == Some(true)
}

/// Whether a SCRAM secret matches the password (RFC 5802, section 3); `None` if it is not a valid SCRAM
/// secret.
fn matches_scram(secret: &str, password: &str) -> Option<bool> {
    let fields: Vec<_> = secret.split(['$', ':']).collect();
    let ["SCRAM-SHA-256", iterations, salt, stored_key, server_key] = fields[..] else { return None };
    let decode = |text| BASE64_STANDARD.decode(text).ok();
    // PostgreSQL uses a password as it is if SASLprep rejects it.
    let password = stringprep::saslprep(password).unwrap_or(password.into());
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        iterations.parse().ok()?,
        &decode(salt)?,
        password.as_bytes(),
        &mut salted,
    );
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    let stored = digest::digest(&digest::SHA256, hmac::sign(&key, b"Client Key").as_ref());
    Some(
        stored.as_ref() == decode(stored_key)?
            && hmac::sign(&key, b"Server Key").as_ref() == decode(server_key)?,
    )
}
