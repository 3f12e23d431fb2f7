//! The `primacy.tls` section: the certificates that this member issues to itself from the cluster CA.

use super::errors::Errors;
use super::keys;
use super::time::{DURATION_SYNTAX, parse_duration};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

const DAY: u64 = 86_400;

/// The permitted validity of a member's certificate, in seconds.
const VALIDITY: RangeInclusive<u64> = 10..=1_825 * DAY;

/// The settings of certificate renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pki {
    /// The directory with the certificates and keys of the CA and of this member.
    pub dir: PathBuf,
    /// The validity of a newly issued certificate.
    pub validity: Duration,
    /// The host names and IP addresses in the certificate, besides those of the loopback interface.
    pub names: Vec<String>,
}

impl Pki {
    /// The settings for `dir`, with the default validity.
    pub fn new(dir: PathBuf, names: Vec<String>) -> Pki {
        let validity = parse_duration(keys::Tls::default().validity()).expect("the default is a duration");
        Pki { dir, validity, names }
    }
}

pub(super) fn config(given: Option<&keys::Tls>, errors: &mut Errors) -> Option<Pki> {
    let given = given?;
    let dir = PathBuf::from(errors.required("primacy.tls.dir", given.dir.clone()));
    let mut pki = Pki::new(std::path::absolute(&dir).unwrap_or(dir), given.names.clone().unwrap_or_default());
    if let Some(text) = &given.validity {
        match parse_duration(text).filter(|validity| VALIDITY.contains(&validity.as_secs())) {
            Some(validity) => pki.validity = validity,
            None => errors.push(format!(
                "primacy.tls.validity: expected {DURATION_SYNTAX}, from 10s to 1825d; found {text:?}"
            )),
        }
    }
    for name in pki.names.iter().filter(|name| !is_host(name.strip_prefix("*.").unwrap_or(name))) {
        errors.push(format!("primacy.tls.names: expected a host name or an IP address, found {name:?}"));
    }
    Some(pki)
}

/// Whether `text` is an IP address or has the characters of a host name.
pub fn is_host(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    text.parse::<IpAddr>().is_ok() || (!text.is_empty() && text.chars().all(allowed))
}
