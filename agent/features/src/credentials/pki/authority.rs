//! The cluster CA: its key, its self-signed certificate, and the certificates that it issues.

use super::certificate::{Certificate, Pin};
use super::{CA_CERTIFICATE, CA_KEY};
use anyhow::{Context as _, ensure};
use jiff::{SignedDuration, Timestamp};
use primacy_os::random;
use primacy_os::text_files::{self, PRIVATE, PUBLIC};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType,
};
use ring::hmac;
use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;
use time::OffsetDateTime;

/// The validity of the CA's certificate.
pub(super) const CA_VALIDITY: SignedDuration = SignedDuration::from_hours(3_650 * 24);

/// How long before its issue a certificate is valid, so that a host with a slow clock accepts it.
pub(super) const BACKDATING: SignedDuration = SignedDuration::from_hours(1);

/// The CA's key and certificate.
pub struct Authority {
    key: KeyPair,
    pem: String,
    pub(super) certificate: Certificate,
}

impl Authority {
    /// Creates a CA with a new ECDSA P-256 key.
    ///
    /// # Errors
    /// If the kernel provides no random numbers.
    pub fn generate(now: Timestamp) -> anyhow::Result<Authority> {
        let key = generate_key()?;
        Authority::from_pem(&self_signed(&key, now - BACKDATING..now + CA_VALIDITY)?, &key.serialize_pem())
    }

    /// Parses a CA's certificate and key. Of several certificates, as during a rotation, the key selects one.
    ///
    /// # Errors
    /// If either is malformed, or they do not belong together.
    pub fn from_pem(certificate: &str, key: &str) -> anyhow::Result<Authority> {
        let key = KeyPair::from_pem(key).context(CA_KEY)?;
        let mut all = Certificate::parse_all(certificate);
        all.sort_by_key(|it| it.pin != pin_of(&key));
        let pem: String = all.iter().map(Certificate::pem).collect();
        let certificate = Certificate::parse(&pem).context(CA_CERTIFICATE)?;
        ensure!(pin_of(&key) == certificate.pin, "{CA_KEY} is not the key of {CA_CERTIFICATE}");
        Ok(Authority { key, pem, certificate })
    }

    /// Reads the CA from `dir`.
    ///
    /// # Errors
    /// If a file is unreadable or invalid.
    pub fn load(dir: &Path) -> anyhow::Result<Authority> {
        let certificate = text_files::read(&dir.join(CA_CERTIFICATE))?;
        let key = text_files::read(&dir.join(CA_KEY))?;
        Authority::from_pem(&certificate, &key).with_context(|| {
            format!("the cluster CA in {} is unusable; copy it from another member", dir.display())
        })
    }

    /// Writes the CA to `dir`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        text_files::replace(&dir.join(CA_KEY), &self.key_pem(), PRIVATE)?;
        text_files::replace(&dir.join(CA_CERTIFICATE), &self.pem, PUBLIC)
    }

    /// The pin of the CA's key.
    pub fn pin(&self) -> Pin {
        self.certificate.pin
    }

    /// The CA's certificate, followed by the others that are trusted.
    pub(crate) fn certificate_pem(&self) -> &str {
        &self.pem
    }

    /// The CA's private key.
    pub(crate) fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// The key that signs messages for `purpose`. It is derived from the CA's key, so all members have the same one.
    pub(crate) fn derived_key(&self, purpose: &str) -> hmac::Key {
        let root = hmac::Key::new(hmac::HMAC_SHA256, self.key.serialized_der());
        hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&root, purpose.as_bytes()).as_ref())
    }

    /// A new certificate for the CA with the same key and name, so that it verifies all earlier certificates and the
    /// earlier one verifies all later ones.
    pub(super) fn extended(&self, now: Timestamp) -> anyhow::Result<String> {
        let is_generated = self.certificate.subject == format!("CN={}", common_name(self.pin()));
        ensure!(
            is_generated && self.pem.matches("-----BEGIN").count() == 1,
            "{CA_CERTIFICATE} is valid from {} until {}, and was not written by primacy init; replace it yourself",
            self.certificate.not_before,
            self.certificate.not_after
        );
        // The new period contains the old one, so that a wrong clock cannot shorten it.
        let Certificate { not_before, not_after, .. } = self.certificate;
        self_signed(&self.key, not_before.min(now - BACKDATING)..not_after.max(now + CA_VALIDITY))
    }

    /// Issues a server and client certificate for `key`.
    pub(super) fn issue(
        &self,
        key: &KeyPair,
        member: &str,
        names: Vec<String>,
        validity: Range<Timestamp>,
    ) -> anyhow::Result<String> {
        let mut params = params(member, names.clone(), validity)?;
        // Before PostgreSQL 15, libpq looks for an IP address only among the DNS names.
        for address in names.into_iter().filter(|name| name.parse::<IpAddr>().is_ok()) {
            params.subject_alt_names.push(SanType::DnsName(address.try_into()?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &Issuer::from_ca_cert_pem(&self.pem, &self.key)?)?.pem())
    }
}

/// A new ECDSA P-256 key. rcgen's default is P-384, with which OpenSSL 3.0 needs about 40 times as long to sign a handshake.
pub(super) fn generate_key() -> anyhow::Result<KeyPair> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

pub(super) fn pin_of(key: &KeyPair) -> Pin {
    Pin::of(&key.subject_public_key_info())
}

/// The CA's name is derived from its key, so that a client can trust the CAs of several clusters.
fn common_name(pin: Pin) -> String {
    let id: String = pin.0[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("Primacy cluster CA {id}")
}

fn self_signed(key: &KeyPair, validity: Range<Timestamp>) -> anyhow::Result<String> {
    let mut params = params(&common_name(pin_of(key)), Vec::new(), validity)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params.self_signed(key)?.pem())
}

fn params(
    subject: &str,
    names: Vec<String>,
    validity: Range<Timestamp>,
) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    // The default serial number is derived from the key, which a renewal keeps.
    params.serial_number = Some(random::nonzero_u64()?.into());
    params.not_before = OffsetDateTime::from_unix_timestamp(validity.start.as_second())?;
    params.not_after = OffsetDateTime::from_unix_timestamp(validity.end.as_second())?;
    Ok(params)
}
