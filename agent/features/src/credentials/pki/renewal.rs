//! Renews this member's certificate, and the CA's, when half of their validity has passed.
//!
//! A renewal keeps the keys. It replaces a single file, so no reader can find a certificate and a key that do not match.
//! Only a change of the CA replaces the member's key.

use super::authority::{Authority, BACKDATING, CA_VALIDITY, generate_key, pin_of};
use super::certificate::Certificate;
use super::server_files::{self, reload_server};
use super::{CA_CERTIFICATE, MEMBER_CERTIFICATE, MEMBER_KEY};
use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Pki, Settings};
use primacy_os::spawn_blocking;
use primacy_os::text_files::{self, PRIVATE, PUBLIC};
use primacy_postgres::Postgres;
use rcgen::KeyPair;
use rustix::process::geteuid;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The longest interval between two checks. It limits how long a certificate is wrong after the clock has been corrected.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How often the TLS files are reloaded if there is no cluster CA.
const RELOAD_INTERVAL: Duration = Duration::from_secs(600);

/// Held while the files are checked or changed.
static FILES: Mutex<()> = Mutex::new(());

/// Lets `write` change the CA's files, then renews the certificate if necessary and makes the agent use the result.
///
/// # Errors
/// If a file cannot be read or written.
pub fn change_authority(
    pki: &Pki,
    member: &str,
    write: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let _files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
    write()?;
    renew(pki, member, Timestamp::now())?;
    primacy_tls::reload_all();
    Ok(())
}

/// Creates this member's key and certificate with the CA in `pki.dir`.
///
/// # Errors
/// If the CA cannot be read or a file cannot be written.
pub fn issue_first(pki: &Pki, member: &str, now: Timestamp) -> anyhow::Result<()> {
    // An interrupted command may have left a certificate for another member name.
    text_files::replace(&pki.dir.join(MEMBER_CERTIFICATE), "", PUBLIC)?;
    renew(pki, member, now).map(drop)
}

/// Issues this member's certificate if it is missing, due for renewal, or does not match the settings. Returns whether it
/// did. This blocks on file I/O.
fn renew(pki: &Pki, member: &str, now: Timestamp) -> anyhow::Result<bool> {
    let authority = Authority::load(&pki.dir)?;
    let path = pki.dir.join(MEMBER_CERTIFICATE);
    let names = names(pki);
    let validity = SignedDuration::try_from(pki.validity)?;
    let found = text_files::read(&path).and_then(|pem| Certificate::parse(&pem)).ok();
    // Certificates are public, so certifying a key from the time of another CA would make its old copies valid again.
    let found = found.filter(|found| found.issuer == authority.certificate.subject);
    let kept = match &found {
        Some(found) => member_key(pki)?.filter(|key| pin_of(key) == found.pin),
        None => None,
    };
    let is_new_key = kept.is_none();
    let key = kept.map_or_else(generate_key, Ok)?;
    let is_current = found.is_some_and(|found| {
        let matches = !is_new_key && found.names == names;
        matches && !is_due(&found, validity, now) && found.not_after <= now + validity + validity / 2
    });
    if !is_current {
        let pem =
            authority.issue(&key, member, names.into_iter().collect(), now - BACKDATING..now + validity)?;
        if is_new_key {
            text_files::replace(&pki.dir.join(MEMBER_KEY), &key.serialize_pem(), PRIVATE)?;
        }
        text_files::replace(&path, &pem, PUBLIC)?;
        tracing::info!(path = %path.display(), expires = %format!("{:.0}", now + validity), "renewed this member's certificate");
    }
    if let Err(error) = renew_authority(pki, &authority, now) {
        tracing::error!(
            standing = "certificate",
            "could not renew the certificate of the cluster CA: {error:#}"
        );
    }
    Ok(!is_current)
}

fn renew_authority(pki: &Pki, authority: &Authority, now: Timestamp) -> anyhow::Result<()> {
    let old = &authority.certificate;
    if is_due(old, old.not_after.duration_since(old.not_before).min(CA_VALIDITY), now) {
        let path = pki.dir.join(CA_CERTIFICATE);
        text_files::replace(&path, &authority.extended(now)?, PUBLIC)?;
        tracing::warn!(
            path = %path.display(),
            previous_expiry = %old.not_after,
            "renewed the certificate of the cluster CA; before the previous one expires, restart etcd on this host and \
             copy the file to the clients that verify servers"
        );
    }
    Ok(())
}

/// Whether less than half of `validity` is left, or the certificate was issued while the clock was ahead.
fn is_due(certificate: &Certificate, validity: SignedDuration, now: Timestamp) -> bool {
    certificate.not_after.duration_since(now) < validity / 2 || now < certificate.not_before
}

fn member_key(pki: &Pki) -> anyhow::Result<Option<KeyPair>> {
    let path = pki.dir.join(MEMBER_KEY);
    if !path.try_exists()? {
        return Ok(None);
    }
    let key = KeyPair::from_pem(&text_files::read(&path)?).map(Some);
    key.with_context(|| format!("{} is unusable; delete it to get a new key", path.display()))
}

/// The names to certify, with addresses in their canonical spelling.
fn names(pki: &Pki) -> BTreeSet<String> {
    let names = pki.names.iter().map(String::as_str).chain(["localhost", "127.0.0.1", "::1"]);
    names.map(|name| name.parse::<IpAddr>().map_or_else(|_| name.to_owned(), |ip| ip.to_string())).collect()
}

/// Renews a certificate that has expired while the agent was down. Call this before any TLS connection.
pub async fn renew_at_start(settings: &Settings) {
    // The agent is about to refuse to run as root, and must not leave files of root in the user's directory.
    if settings.pki.is_some() && !geteuid().is_root() {
        check(settings).await;
    }
}

/// Renews the certificate whenever it is due, and makes the agent and `postgres` use it. etcd reads the file at each
/// handshake. `postgres` is also reloaded for the certificates of other issuers. Never ends.
pub async fn keep_renewed(live: LiveSettings, postgres: Option<Postgres>) {
    if let Some(postgres) = postgres.clone() {
        spawn_permanent(server_files::watch(postgres));
    }
    let mut changes = live.subscribe();
    // An earlier agent may have ended between a renewal and the reload.
    let mut needs_reload = live.get().pki.is_some();
    loop {
        let settings = live.get();
        needs_reload |= check(&settings).await;
        if let Some(postgres) = postgres.clone().filter(|_| needs_reload) {
            needs_reload = !matches!(spawn_blocking(move || reload_server(&postgres)).await, Ok(Ok(())));
        }
        let interval =
            settings.pki.as_ref().map_or(RELOAD_INTERVAL, |pki| CHECK_INTERVAL.min(pki.validity / 20));
        let _ = tokio::time::timeout(interval, changes.changed()).await;
    }
}

/// Returns whether a certificate was issued. Errors are logged, and the next check tries again.
async fn check(settings: &Settings) -> bool {
    let pki = settings.pki.clone();
    let member = settings.name.to_string();
    let work = move || {
        primacy_member::log::standing::resolve("certificate");
        let _files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
        let renewed = pki.map_or(Ok(false), |pki| renew(&pki, &member, Timestamp::now()));
        // Also without a cluster CA: a client that connects rarely must not keep a replaced certificate until it expires.
        primacy_tls::reload_all();
        renewed.unwrap_or_else(|error| {
            tracing::error!(
                standing = "certificate",
                "could not check or renew this member's certificate: {error:#}"
            );
            false
        })
    };
    spawn_blocking(work).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::process::Command;

    fn days(count: i64) -> SignedDuration {
        SignedDuration::from_hours(24 * count)
    }

    fn member(dir: &Path, now: Timestamp) -> Pki {
        Authority::generate(now).and_then(|authority| authority.save(dir)).expect("a CA");
        Pki::new(dir.to_owned(), vec!["db1".to_owned(), "2001:DB8:0::1".to_owned()])
    }

    /// Whether OpenSSL accepts the member's certificate for `host` at the time `at`.
    fn verifies(pki: &Pki, ca: &str, host: &str, at: Timestamp) -> bool {
        let mut openssl = Command::new("openssl");
        openssl.args([
            "verify",
            "-x509_strict",
            "-purpose",
            "sslserver",
            "-verify_hostname",
            host,
            "-CAfile",
            ca,
        ]);
        openssl.args(["-attime", &at.as_second().to_string(), MEMBER_CERTIFICATE]).current_dir(&pki.dir);
        openssl.output().expect("openssl").status.success()
    }

    #[test]
    fn renews_after_half_the_validity_and_after_a_change() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = Timestamp::now();
        let mut pki = member(dir.path(), now);
        let renewed = |pki: &Pki, day| renew(pki, "db1", now + days(day)).expect("a check");
        assert_eq!([0, 0, 44, 46, 46].map(|day| renewed(&pki, day)), [true, false, false, true, false]);
        assert!(verifies(&pki, CA_CERTIFICATE, "db1", now + days(135)));
        assert!(!verifies(&pki, CA_CERTIFICATE, "db1", now + days(137)));
        assert!(renewed(&pki, 1), "the clock has been set back");
        assert!(!verifies(&pki, CA_CERTIFICATE, "pg.example.com", now + days(1)));
        pki.names.push("pg.example.com".to_owned());
        assert!(renewed(&pki, 1) && verifies(&pki, CA_CERTIFICATE, "pg.example.com", now + days(1)));
        pki.validity = Duration::from_secs(60);
        assert!(renewed(&pki, 1) && !renewed(&pki, 1));
        std::fs::remove_file(pki.dir.join(MEMBER_KEY)).expect("removed");
        assert!(renewed(&pki, 1), "a new key needs a new certificate");
    }

    #[test]
    fn extended_ca_and_its_previous_certificate_verify_the_same_members() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = Timestamp::now();
        let pki = member(dir.path(), now);
        let before = Authority::load(&pki.dir).expect("the CA");
        std::fs::write(pki.dir.join("old.crt"), before.certificate_pem()).expect("a copy");
        let ca_after = |day| {
            renew(&pki, "db1", now + days(day)).expect("a check");
            Authority::load(&pki.dir).expect("the CA")
        };
        assert_eq!(ca_after(1_800).certificate_pem(), before.certificate_pem());
        assert_eq!(ca_after(1_900).pin(), before.pin());
        let accepted = |day| ["old.crt", CA_CERTIFICATE].map(|ca| verifies(&pki, ca, "db1", now + days(day)));
        ca_after(2_000);
        assert_eq!(accepted(2_000), [true, true]);
        ca_after(3_700);
        assert_eq!(accepted(3_700), [false, true]);
    }

    #[test]
    fn new_keys_are_on_the_curve_p256() {
        let dir = tempfile::tempdir().expect("a directory");
        let pki = member(dir.path(), Timestamp::now());
        renew(&pki, "db1", Timestamp::now()).expect("a certificate");
        for name in [CA_CERTIFICATE, MEMBER_CERTIFICATE] {
            let mut openssl = Command::new("openssl");
            openssl.args(["x509", "-noout", "-text", "-in", name]).current_dir(&pki.dir);
            let text = String::from_utf8(openssl.output().expect("openssl").stdout).expect("text");
            assert!(text.contains("P-256"), "{text}");
        }
    }

    #[test]
    fn new_ca_never_certifies_an_earlier_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = Timestamp::now();
        let pki = member(dir.path(), now);
        let key_at = |day| {
            renew(&pki, "db1", now + days(day))
                .and_then(|_| text_files::read(&pki.dir.join(MEMBER_KEY)))
                .expect("a key")
        };
        let old = key_at(0);
        assert!(key_at(50) == old, "a renewal keeps the key");
        member(dir.path(), now);
        assert!(key_at(50) != old);
        for deletes_certificate in [false, true] {
            std::fs::write(pki.dir.join(MEMBER_KEY), &old).expect("restored");
            if deletes_certificate {
                std::fs::remove_file(pki.dir.join(MEMBER_CERTIFICATE)).expect("removed");
            }
            assert!(key_at(50) != old && verifies(&pki, CA_CERTIFICATE, "db1", now + days(50)));
        }
    }
}
