//! Applies a cipher list in OpenSSL's syntax to the TLS 1.2 suites of this crate. As in OpenSSL, the list does not affect
//! TLS 1.3.

use rustls::CipherSuite::{
    self, TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
};

/// The keywords that match every suite.
const ALL: &[&str] = &["ALL", "DEFAULT", "HIGH", "TLSv1.2", "ECDH", "ECDHE", "EECDH", "kECDHE", "kEECDH"];
const ECDSA: &[&str] = &["ECDSA", "aECDSA"];
/// The keyword `RSA` is absent because it means RSA key exchange.
const RSA: &[&str] = &["aRSA"];
const AES128: &[&str] = &["AES", "AESGCM", "AES128"];
const AES256: &[&str] = &["AES", "AESGCM", "AES256"];
const CHACHA: &[&str] = &["CHACHA20"];

/// Each suite with OpenSSL's name, and the keywords for its authentication and its encryption.
const SUITES: [(CipherSuite, &str, [&[&str]; 2]); 6] = [
    (TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256", [ECDSA, AES128]),
    (TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384", [ECDSA, AES256]),
    (TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305", [ECDSA, CHACHA]),
    (TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256", [RSA, AES128]),
    (TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384", [RSA, AES256]),
    (TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305", [RSA, CHACHA]),
];

/// A set of TLS 1.2 cipher suites. The default has all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ciphers {
    excluded: [bool; SUITES.len()],
}

impl Ciphers {
    /// Evaluates a list such as `ECDHE+AESGCM:!AES128`. Returns `None` if it leaves no suite. The order of the suites is
    /// not kept: the client's preference decides.
    pub fn parse(list: &str) -> Option<Ciphers> {
        let excluded = SUITES.map(|(_, name, [authentication, encryption])| {
            let keywords = [&[name], ALL, authentication, encryption].concat();
            let matches = |term: &str| term.split('+').all(|word| keywords.contains(&word));
            let mut is_selected = false;
            for term in list.split([':', ',', ';', ' ']) {
                // `@STRENGTH` and `@SECLEVEL=N` need no separator before them.
                let term = term.split('@').next().unwrap_or_default();
                match term.split_at_checked(1) {
                    Some(("!", rest)) if matches(rest) => return true,
                    Some(("-", rest)) if matches(rest) => is_selected = false,
                    _ => is_selected |= matches(term),
                }
            }
            !is_selected
        });
        excluded.contains(&false).then_some(Ciphers { excluded })
    }

    pub(crate) fn allows(self, suite: CipherSuite) -> bool {
        !SUITES.iter().zip(self.excluded).any(|((known, ..), excluded)| excluded && *known == suite)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_same_suites_as_openssl() {
        for list in [
            "HIGH:!aNULL:!MD5",
            "DEFAULT:!RSA:!SHA256:!SHA384",
            "DEFAULT@SECLEVEL=2",
            "ECDHE-RSA-AES256-GCM-SHA384:DHE-RSA-AES256-GCM-SHA384:!SSLv3:!TLSv1",
            "EECDH+AESGCM:EDH+AESGCM",
            "ECDH+AES256+aRSA,CHACHA20 @STRENGTH",
            "ALL:-AES:AES128+ECDSA:+CHACHA20",
            "ALL:!AESGCM:AES",
            "AES256-SHA:kRSA",
            "+AES:MEDIUM",
        ] {
            let output =
                std::process::Command::new("openssl").args(["ciphers", list]).output().expect("openssl");
            let theirs = String::from_utf8_lossy(&output.stdout).into_owned();
            let expected = SUITES.map(|(_, name, _)| theirs.trim().split(':').any(|other| other == name));
            let ours = SUITES.map(|(suite, ..)| Ciphers::parse(list).is_some_and(|set| set.allows(suite)));
            assert_eq!(ours, expected, "{list}");
        }
    }
}
