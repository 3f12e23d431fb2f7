//! The changes that each stage makes in `primacy.tls.dir`. Each replaces one file, and can be repeated after a crash.

use super::plan::Stage;
use super::state::NewAuthority;
use crate::credentials::pki::{CA_CERTIFICATE, CA_KEY, Certificate, Pin};
use anyhow::ensure;
use primacy_member::settings::{Passwords, Settings};
use primacy_os::format;
use primacy_os::text_files::{self, PRIVATE, PUBLIC};
use std::path::{Path, PathBuf};

/// Adds the new CA, signs with it, or removes the old one. Other certificates in `ca.crt` stay.
pub(super) fn write_authority(dir: &Path, ca: &NewAuthority, stage: Stage) -> anyhow::Result<()> {
    let old = Certificate::parse(&ca.replaces)?;
    let new = Certificate::parse(&ca.certificate)?;
    let path = dir.join(CA_CERTIFICATE);
    let mut trusted = Certificate::parse_all(&text_files::read(&path)?);
    match stage {
        Stage::Prepared | Stage::Committed | Stage::Done => return Ok(()),
        Stage::Trusting if trusted.iter().any(|it| it.pin == new.pin) => return Ok(()),
        Stage::Trusting => trusted.push(new),
        Stage::Switched => return text_files::replace(&dir.join(CA_KEY), &ca.key, PRIVATE),
        Stage::Retired => {
            trusted.retain(|it| it.pin != old.pin);
            trusted.sort_by_key(|it| it.pin != new.pin);
        }
    }
    text_files::replace(&path, &trusted.iter().map(Certificate::pem).collect::<String>(), PUBLIC)
}

/// Fails if the configuration trusts the old CA through a file that the operator maintains and has yet to change.
pub(super) fn check_copies(
    settings: &Settings,
    dir: &Path,
    ca: &NewAuthority,
    stage: Stage,
) -> anyhow::Result<()> {
    let old = Certificate::parse(&ca.replaces)?.pin;
    let new = Certificate::parse(&ca.certificate)?.pin;
    for path in trusted_files(settings).filter(|path| path.is_file()) {
        let pins: Vec<Pin> =
            Certificate::parse_all(&text_files::read(&path)?).iter().map(|it| it.pin).collect();
        ensure!(
            !pins.contains(&old) || (pins.contains(&new) && stage != Stage::Retired),
            "{} has a copy of the old CA's certificate; replace that with the contents of {}",
            path.display(),
            dir.join(CA_CERTIFICATE).display()
        );
    }
    Ok(())
}

fn trusted_files(settings: &Settings) -> impl Iterator<Item = PathBuf> {
    let rest = &settings.rest;
    let postgres = &settings.postgres;
    let own = rest.tls.iter().chain([&rest.client_tls]).chain(&settings.store.tls_files);
    let options = postgres.logins().into_iter().flat_map(|login| &login.connection);
    let roots = options.filter(|(option, _)| *option == "sslrootcert").map(|(_, path)| path);
    let of_postgres =
        roots.chain(postgres.parameters.get("ssl_ca_file")).map(|path| postgres.data_dir.join(path));
    own.filter_map(|files| files.trusted.clone()).chain(of_postgres)
}

/// Accepts the new REST password, uses all new passwords, or stops accepting the old one. `in_use` is the present REST password.
pub(super) fn write_passwords(
    dir: &Path,
    new: &Passwords,
    in_use: Option<String>,
    stage: Stage,
) -> anyhow::Result<()> {
    let mut saved = Passwords::load(dir)?;
    match stage {
        Stage::Prepared | Stage::Committed | Stage::Done => return Ok(()),
        Stage::Trusting => saved.rest_alternative.clone_from(&new.rest),
        Stage::Switched => {
            if new.rest.is_some() && saved.rest != new.rest {
                saved.rest = new.rest.clone();
                saved.rest_alternative = in_use;
            }
            saved.roles.extend(new.roles.clone());
        }
        Stage::Retired => saved.rest_alternative = None,
    }
    let json = serde_json::to_string_pretty(&format::versioned(&saved))?;
    text_files::replace(&dir.join(Passwords::FILE), &(json + "\n"), PRIVATE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::pki::Authority;
    use jiff::Timestamp;

    #[test]
    fn each_stage_can_be_repeated_and_keeps_foreign_certificates() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = temporary.path();
        let [old, foreign] = [(); 2].map(|()| Authority::generate(Timestamp::now()).expect("a CA"));
        old.save(dir).expect("saved");
        std::fs::write(dir.join(CA_CERTIFICATE), [old.certificate_pem(), foreign.certificate_pem()].concat())
            .expect("written");
        let ca = NewAuthority::generate(dir).expect("a successor");
        let old = old.pin();
        let foreign = foreign.pin();
        let new = ca.authority().expect("a CA").pin();
        let passwords = Passwords { rest: Some("new".to_owned()), ..Passwords::default() };
        let in_use = || Passwords::load(dir).expect("readable").rest.unwrap_or("old".to_owned());
        for (stage, signer, trusted, rest) in [
            (Stage::Prepared, old, vec![old, foreign], ("old", None)),
            (Stage::Trusting, old, vec![old, foreign, new], ("old", Some("new"))),
            (Stage::Switched, new, vec![old, foreign, new], ("new", Some("old"))),
            (Stage::Retired, new, vec![new, foreign], ("new", None)),
        ] {
            for _ in 0..2 {
                write_authority(dir, &ca, stage).expect("written");
                write_passwords(dir, &passwords, Some(in_use()), stage).expect("written");
                let found =
                    Certificate::parse_all(&text_files::read(&dir.join(CA_CERTIFICATE)).expect("readable"));
                assert_eq!(found.iter().map(|it| it.pin).collect::<Vec<_>>(), trusted, "{stage:?}");
                assert_eq!(Authority::load(dir).expect("usable").pin(), signer, "{stage:?}");
                assert_eq!(
                    (in_use().as_str(), Passwords::load(dir).expect("readable").rest_alternative.as_deref()),
                    rest
                );
            }
        }
    }
}
