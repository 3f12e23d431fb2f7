//! The tokens for joining and for a pooler. A token is signed with a key that all members have, so it is stored nowhere.

use super::authority::Authority;
use super::certificate::Pin;
use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use ring::hmac;
use std::time::Duration;
use subtle::ConstantTimeEq as _;

const PREFIX: &str = "primacy1.";

/// The purposes of tokens. Each has its own signing key.
const JOIN: &str = "primacy join token";
const POOLER: &str = "primacy pooler token";

/// The expiry, the generation, the pin and the signature. A checksum of four bytes follows.
const BODY_BYTES: usize = 4 + 4 + 32 + 16;

/// The permission to join one cluster. It has no `Debug` or `Display`, so that it cannot be logged by accident.
#[derive(Clone)]
pub struct Token {
    /// Seconds since the Unix epoch.
    expires: u32,
    /// The [generation](super::revocation) at the time of issue.
    generation: u32,
    /// The CA that a member must prove to have before the token is sent to it.
    pub pin: Pin,
    signature: [u8; 16],
}

impl Token {
    /// Creates a token that is valid for `ttl`.
    ///
    /// # Errors
    /// If the expiry is out of range.
    pub fn issue(
        authority: &Authority,
        generation: u32,
        now: Timestamp,
        ttl: Duration,
    ) -> anyhow::Result<Token> {
        Token::issue_for(JOIN, authority, generation, now, ttl)
    }

    /// Like [`Token::issue`], for a token that only sets up a pooler.
    ///
    /// # Errors
    /// If the expiry is out of range.
    pub fn issue_for_pooler(
        authority: &Authority,
        generation: u32,
        now: Timestamp,
        ttl: Duration,
    ) -> anyhow::Result<Token> {
        Token::issue_for(POOLER, authority, generation, now, ttl)
    }

    fn issue_for(
        purpose: &str,
        authority: &Authority,
        generation: u32,
        now: Timestamp,
        ttl: Duration,
    ) -> anyhow::Result<Token> {
        let expires = now.checked_add(ttl).ok().and_then(|time| u32::try_from(time.as_second()).ok());
        let expires = expires.context("the token's lifetime is too long")?;
        Ok(Token {
            expires,
            generation,
            pin: authority.pin(),
            signature: sign(purpose, authority, expires, generation),
        })
    }

    /// Parses a token, ignoring white space and line breaks.
    ///
    /// # Errors
    /// If the text is no token, or has been truncated or mistyped. The message does not contain it.
    pub fn parse(text: &str) -> anyhow::Result<Token> {
        let text: String = text.chars().filter(|c| !c.is_whitespace() && *c != '\u{feff}').collect();
        let Some(encoded) = text.strip_prefix(PREFIX) else {
            bail!(
                "this is not a join token, which begins with {PREFIX:?}; `primacy token` on a member prints one"
            );
        };
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default();
        let body = bytes.split_at_checked(BODY_BYTES).filter(|(body, sum)| checksum(body) == *sum);
        let (body, _) = body.context("the token is incomplete or mistyped; copy it again")?;
        Ok(Token {
            expires: u32::from_be_bytes(body[..4].try_into()?),
            generation: u32::from_be_bytes(body[4..8].try_into()?),
            pin: Pin(body[8..40].try_into()?),
            signature: body[40..].try_into()?,
        })
    }

    /// The token as text, which is a secret.
    pub fn encode(&self) -> String {
        let expires = self.expires.to_be_bytes();
        let generation = self.generation.to_be_bytes();
        let mut bytes = [&expires[..], &generation, &self.pin.0, &self.signature].concat();
        bytes.extend(checksum(&bytes));
        format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// When the token expires.
    pub fn expires(&self) -> Timestamp {
        Timestamp::from_second(self.expires.into()).expect("32 bits of seconds are in range")
    }

    /// Checks the signature, in constant time, and the expiry.
    ///
    /// # Errors
    /// Says why the token is refused.
    pub fn verify(&self, authority: &Authority, now: Timestamp) -> anyhow::Result<()> {
        ensure!(!self.is_signed(POOLER, authority), "the token is only for a pooler");
        self.verify_for_pooler(authority, now)
    }

    /// Like [`Token::verify`], but also accepts a token that only sets up a pooler.
    pub(crate) fn verify_for_pooler(&self, authority: &Authority, now: Timestamp) -> anyhow::Result<()> {
        let is_signed = self.is_signed(JOIN, authority) || self.is_signed(POOLER, authority);
        ensure!(is_signed, "the token was not issued by this cluster");
        ensure!(now < self.expires(), "the token expired at {}", self.expires());
        Ok(())
    }

    fn is_signed(&self, purpose: &str, authority: &Authority) -> bool {
        sign(purpose, authority, self.expires, self.generation)[..].ct_eq(&self.signature[..]).into()
    }

    /// Whether the token was issued before the latest of `revocations`.
    pub fn is_revoked(&self, revocations: u32) -> bool {
        self.generation < revocations
    }
}

fn sign(purpose: &str, authority: &Authority, expires: u32, generation: u32) -> [u8; 16] {
    let tag = hmac::sign(
        &authority.derived_key(purpose),
        &[expires.to_be_bytes(), generation.to_be_bytes()].concat(),
    );
    tag.as_ref()[..16].try_into().expect("SHA-256 has 32 bytes")
}

/// Lets the joining host tell a damaged token from one of another cluster.
fn checksum(body: &[u8]) -> Vec<u8> {
    digest(&SHA256, body).as_ref()[..4].to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn token_is_valid_only_unchanged_in_its_cluster_and_before_its_expiry() {
        let now = Timestamp::now();
        let [ours, other] = [(); 2].map(|()| Authority::generate(now).expect("a CA"));
        let text = Token::issue(&ours, 1, now, HOUR).expect("a token").encode();
        let token =
            Token::parse(&format!("\u{feff}{}\r\n {}\r\n", &text[..40], &text[40..])).expect("parsed");
        let copy =
            Authority::from_pem(ours.certificate_pem(), &ours.key_pem()).expect("another member's copy");
        assert!(token.verify(&copy, now).is_ok() && token.pin == ours.pin());
        let refusal = |token: &Token, ca, at| token.verify(ca, at).expect_err("a refusal").to_string();
        assert!(refusal(&token, &ours, now + HOUR).contains("expired"));
        assert!(refusal(&token, &other, now).contains("not issued"));
        assert!(refusal(&Token { expires: u32::MAX, ..token.clone() }, &ours, now).contains("not issued"));
        assert!(refusal(&Token { generation: 2, ..token.clone() }, &ours, now).contains("not issued"));
        assert_eq!([0, 1, 2].map(|count| token.is_revoked(count)), [false, false, true]);
    }

    #[test]
    fn a_token_for_a_pooler_admits_no_member() {
        let now = Timestamp::now();
        let ca = Authority::generate(now).expect("a CA");
        let token = Token::issue_for_pooler(&ca, 0, now, HOUR).expect("a token");
        assert!(
            token.verify_for_pooler(&ca, now).is_ok() && token.verify_for_pooler(&ca, now + HOUR).is_err()
        );
        assert!(token.verify(&ca, now).expect_err("a refusal").to_string().contains("only for a pooler"));
    }

    #[test]
    fn every_truncation_and_typo_is_detected() {
        let now = Timestamp::now();
        let text =
            Token::issue(&Authority::generate(now).expect("a CA"), 0, now, HOUR).expect("a token").encode();
        for at in 0..text.len() {
            let typo = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(Token::parse(&text[..at]).is_err(), "{at}");
            assert!(Token::parse(&format!("{}{typo}{}", &text[..at], &text[at + 1..])).is_err(), "{at}");
        }
    }
}
