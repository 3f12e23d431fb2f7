//! The checks of the fuzz targets whose parsers are public. The other checks are in their parsers' crates, under `cfg(fuzzing)`.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use primacy_features::backup::jobs;
use primacy_features::backup::secrets::Secrets;
use primacy_features::backup::target::Target;
use primacy_features::credentials::pki::Token;
use primacy_member::settings::backup::Backup;
use primacy_store::paths::{Meaning, Paths};
use primacy_store::records::directory::Contents;
use primacy_store::records::node::{decode, encode};
use primacy_store::records::{procedure, sites};
use ring::digest::{SHA256, digest};

/// Defines a program that passes each input to `$check`. Outside cargo-fuzz, the program only says how to run it.
#[macro_export]
macro_rules! target {
    ($check:path) => {
        #[cfg(fuzzing)]
        libfuzzer_sys::fuzz_target!(|bytes: &[u8]| $check(bytes));

        #[cfg(not(fuzzing))]
        fn main() -> Result<(), &'static str> {
            Err("this is a target for cargo-fuzz; run `cargo verify fuzz`")
        }
    };
}

/// Parses the input as a token, and as the contents of a token with a valid checksum. A valid token survives encoding.
pub fn join_token(bytes: &[u8]) {
    let sealed = [bytes, &digest(&SHA256, bytes).as_ref()[..4]].concat();
    let sealed = format!("primacy1.{}", BASE64_URL_SAFE_NO_PAD.encode(sealed));
    for text in [&*String::from_utf8_lossy(bytes), &sealed] {
        if let Ok(token) = Token::parse(text) {
            assert!(token.expires().as_second() >= 0);
            assert_eq!(token.encode(), text.replace(|c: char| c.is_whitespace() || c == '\u{feff}', ""));
        }
    }
}

/// Parses a key and its value, separated by a tab. A valid record survives encoding, and an error names the key.
pub fn store_record(bytes: &[u8]) {
    let Some(tab) = bytes.iter().position(|byte| *byte == b'\t') else { return };
    let (path, value) = (&bytes[..tab], &bytes[tab + 1..]);
    let mut contents = Contents::default();
    match (Paths { prefix: "/service/case/".to_owned() }).meaning(path) {
        Meaning::Record(key) => match decode(&key, path, value) {
            // A leader key that is not UTF-8 reads as a missing one, which has no encoding.
            Ok(_) if path.ends_with(b"/leader") && str::from_utf8(value).is_err() => {}
            Ok(record) => assert_eq!(decode(&key, path, &encode(&record)), Ok(record)),
            Err(invalid) => assert!(invalid.key.as_bytes() == path && !invalid.reason.is_empty()),
        },
        Meaning::Member(name) => contents.update_member(&name, value),
        Meaning::History => contents.update_history(value),
        Meaning::Note(name) => contents.update_note(&name, value),
        _ => return,
    }
    if let Some(found) = procedure::find(&contents) {
        assert_eq!(serde_json::from_value(serde_json::json!(found)).ok(), Some(found));
    }
    for queue in [jobs::Queue::Backups, jobs::Queue::Verifications, jobs::Queue::Checks] {
        let job = queue.find(&contents.notes);
        assert_eq!(serde_json::from_value(serde_json::json!(job)).ok(), Some(job));
    }
    assert!(sites::in_store(&contents).len() <= 1);
    let shown = primacy_api::patroni::cluster("case", &contents, &Default::default(), None, None);
    assert_eq!(shown["members"].as_array().map(Vec::len), Some(contents.members.len()));
}

/// Parses the input as a recovery target, as a file with S3 credentials, and as `primacy.backup`. A time or a position survives
/// formatting, and no setting can add a line to pgBackRest's configuration.
pub fn backup_options(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(target @ (Target::Time(_) | Target::Lsn(_))) = text.parse() {
        assert_eq!(target.to_string().trim_start_matches("LSN ").parse(), Ok(target));
    }
    let mut secrets = Secrets::default();
    assert_eq!(secrets.read_s3_credentials(&text).is_err(), secrets.is_empty());
    let Ok(section) = serde_json::from_str(&text) else { return };
    match Backup::parse(&section, "main") {
        Ok(None) => {}
        Ok(Some(backup)) => {
            let options = backup.options.iter().flat_map(|(name, value)| [name, value]);
            assert!(options.chain([&backup.stanza]).all(|text| !text.contains(['\n', '\r', '\0'])));
            assert!(!backup.full_every.is_zero() && backup.start < 24 * 60 * 60);
        }
        Err(errors) => assert!(!errors.is_empty() && errors.iter().all(|error| !error.is_empty())),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn checks_hold_for_the_seeds() {
        let first = include_str!("../../../agent/fixtures/v1/etcd.tsv");
        let records = first.to_owned()
            + &include_str!("../../../agent/fixtures/v1-0.3.0/etcd.tsv").replace("/lab/", "/case/")
            + &include_str!("../../../agent/fixtures/v1-0.4.0/etcd.tsv").replace("/lab/", "/case/");
        records.lines().for_each(|line| super::store_record(line.as_bytes()));
        super::join_token(include_bytes!("../../../agent/fixtures/v1-init/token"));
        super::join_token(&[7; 56]);
        include_str!("../seeds/backup_options")
            .lines()
            .for_each(|line| super::backup_options(line.as_bytes()));
    }
}
