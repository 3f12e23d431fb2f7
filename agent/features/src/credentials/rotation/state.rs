//! A host's record of its latest rotation.

use super::plan::{Progress, Stage};
use crate::credentials::pki::{Authority, Certificate};
use anyhow::anyhow;
use jiff::Timestamp;
use primacy_member::host::secret;
use primacy_member::settings::{Passwords, Settings};
use primacy_os::format;
use primacy_os::text_files::{self, PRIVATE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

const FILE: &str = "rotation.json";

/// The new credentials. They have no `Debug`, so that they cannot be logged by accident.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Secrets {
    pub ca: Option<NewAuthority>,
    pub passwords: Option<Passwords>,
}

/// The new CA, and the certificate of the one that it replaces, as PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct NewAuthority {
    pub certificate: String,
    pub key: String,
    pub replaces: String,
}

impl NewAuthority {
    /// Generates the successor of the CA in `dir`.
    pub fn generate(dir: &Path) -> anyhow::Result<NewAuthority> {
        let replaces = Certificate::parse(Authority::load(dir)?.certificate_pem())?.pem();
        let new = Authority::generate(Timestamp::now())?;
        Ok(NewAuthority { certificate: new.certificate_pem().to_owned(), key: new.key_pem(), replaces })
    }

    pub(super) fn authority(&self) -> anyhow::Result<Authority> {
        Authority::from_pem(&self.certificate, &self.key)
    }
}

/// Generates a successor for each password in `settings`. A standby cluster gets its roles from the upstream.
pub fn new_passwords(settings: &Settings) -> anyhow::Result<Passwords> {
    let mut passwords = Passwords {
        rest: settings.rest.authentication.is_some().then(secret::generate).transpose()?,
        ..Passwords::default()
    };
    for login in settings.postgres.logins() {
        if login.password.is_some() && settings.standby_cluster.is_none() {
            passwords.roles.insert(login.username.clone(), secret::generate()?);
        }
    }
    Ok(passwords)
}

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
pub struct State {
    pub progress: Option<Progress>,
    /// Empty once the rotation is done.
    pub secrets: Secrets,
    /// The hosts that may have received the secrets.
    #[serde(default)]
    pub recipients: BTreeSet<String>,
}

impl State {
    /// Reads the file in `dir`, which need not exist.
    pub fn load(dir: &Path) -> anyhow::Result<State> {
        let path = dir.join(FILE);
        if !path.try_exists()? {
            return Ok(State::default());
        }
        // The parser's message could quote a secret.
        format::decode(text_files::read(&path)?.as_bytes())
            .map_err(|_| anyhow!("{} is damaged or from a later release; delete it, and repeat `primacy rotate` on another member", path.display()))
    }

    pub(super) fn save(&self, dir: &Path) -> anyhow::Result<()> {
        text_files::replace(&dir.join(FILE), &serde_json::to_string(&format::versioned(self))?, PRIVATE)
    }

    /// Whether a host that copied this one's files would keep trusting the old CA beside the new one.
    pub(crate) fn is_switching(&self) -> bool {
        self.progress.is_some_and(|it| it.stage == Stage::Switched)
    }

    /// The CA that the hosts already trust, and are about to sign with.
    pub(crate) fn incoming_authority(&self) -> anyhow::Result<Option<Authority>> {
        let is_trusted = self.progress.is_some_and(|it| it.stage == Stage::Trusting);
        self.secrets.ca.as_ref().filter(|_| is_trusted).map(NewAuthority::authority).transpose()
    }

    /// The CA in use, and the one that is about to replace it.
    pub(super) fn authorities(&self, dir: &Path) -> anyhow::Result<Vec<Authority>> {
        [Authority::load(dir)]
            .into_iter()
            .chain(self.secrets.ca.iter().map(NewAuthority::authority))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_released_file() {
        use primacy_member::fixtures::{release_fixture, round_trip};
        let state: State = round_trip(&release_fixture(&format!("tls/{FILE}")));
        state.secrets.ca.expect("the new CA").authority().expect("a usable CA");
    }
}
