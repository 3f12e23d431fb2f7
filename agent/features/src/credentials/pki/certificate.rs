//! The fields of a certificate that renewal and joining depend on.

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

/// The SHA-256 hash of a public key. It identifies a CA also after its certificate has been renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pin(pub [u8; 32]);

impl Pin {
    /// The pin of a DER-encoded `SubjectPublicKeyInfo`.
    pub(super) fn of(public_key: &[u8]) -> Pin {
        Pin(digest(&SHA256, public_key).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sha256:")?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Pin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Pin, Self::Err> {
        let text = text.trim().to_ascii_lowercase();
        let digits: Option<Vec<_>> =
            text.trim_start_matches("sha256:").chars().map(|c| c.to_digit(16)).collect();
        let digits = digits.filter(|digits| digits.len() == 64).ok_or(
            "expected sha256: and 64 hexadecimal digits; `primacy dsn --for proxy` on a member prints the whole command",
        )?;
        Ok(Pin(std::array::from_fn(|at| (digits[2 * at] << 4 | digits[2 * at + 1]) as u8)))
    }
}

/// A parsed certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The pin of the certified key.
    pub pin: Pin,
    pub(super) not_before: Timestamp,
    pub(super) not_after: Timestamp,
    /// The distinguished names, as `CN=...`.
    pub(super) subject: String,
    pub(super) issuer: String,
    /// The host names and IP addresses of `subjectAltName`.
    pub(super) names: BTreeSet<String>,
    der: Vec<u8>,
}

impl Certificate {
    /// Parses the first certificate in `pem`.
    ///
    /// # Errors
    /// If there is none, or it is malformed.
    pub fn parse(pem: &str) -> anyhow::Result<Certificate> {
        let (_, block) = parse_x509_pem(pem.as_bytes()).map_err(|_| anyhow!("no PEM certificate found"))?;
        let parsed = block.parse_x509().context("malformed certificate")?;
        let names = parsed.subject_alternative_name()?.map(|names| &names.value.general_names);
        Ok(Certificate {
            pin: Pin::of(parsed.public_key().raw),
            not_before: Timestamp::from_second(parsed.validity().not_before.timestamp())?,
            not_after: Timestamp::from_second(parsed.validity().not_after.timestamp())?,
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            names: names.into_iter().flatten().filter_map(host).collect(),
            der: block.contents.clone(),
        })
    }

    /// Parses all well-formed certificates in `pem`.
    pub fn parse_all(pem: &str) -> Vec<Certificate> {
        let starts = pem.match_indices("-----BEGIN CERTIFICATE-----");
        starts.filter_map(|(at, _)| Certificate::parse(&pem[at..]).ok()).collect()
    }

    /// This certificate alone, without whatever surrounded it in the parsed text.
    pub fn pem(&self) -> String {
        let lines: Vec<String> = self.der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}
