//! What is in the files.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::Error::InvalidCertificate;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{CertificateError, RootCertStore};

/// The files of one end, all in PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Whom to trust: certificates of authorities, or of the other end itself. A client without any trusts whom the
    /// system trusts.
    pub trusted: Option<PathBuf>,
    /// The certificate of this end, followed by those that lead to its authority.
    pub certificate: Option<PathBuf>,
    /// Its key, if that isn't in the same file.
    pub key: Option<PathBuf>,
    /// What the key is encrypted with, if it is.
    pub password: Option<Secret>,
}

/// Nobody sees it by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(a password)")
    }
}

/// What is wrong with the files.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct Error {
    /// Which one.
    pub file: String,
    /// Why it can't be used.
    pub reason: String,
}

impl Error {
    pub(crate) fn new(file: &Path, reason: impl ToString) -> Error {
        Error { file: file.display().to_string(), reason: reason.to_string() }
    }
}

pub(crate) type Certificates = Vec<CertificateDer<'static>>;

impl Files {
    /// Whether the certificate of this end is valid just now, if there is one. An end begins with one that isn't, as it has no other.
    ///
    /// # Errors
    /// If it isn't, or can't be read.
    pub fn check_dates(&self) -> Result<(), Error> {
        let Some(file) = &self.certificate else { return Ok(()) };
        match crate::verify::valid(&certificates(file)?[0], UnixTime::now()) {
            Err(InvalidCertificate(CertificateError::Expired)) => {
                Err(Error::new(file, "it has expired: renew it"))
            }
            Err(InvalidCertificate(CertificateError::NotValidYet)) => {
                Err(Error::new(file, "it isn't valid yet, by this host's clock"))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// The certificates to trust.
    pub(crate) fn trusted(&self) -> Result<Certificates, Error> {
        match &self.trusted {
            Some(file) => certificates(file),
            None => {
                let found = rustls_native_certs::load_native_certs();
                match found.errors.first() {
                    Some(error) if found.certs.is_empty() => {
                        Err(Error { file: "the system's certificates".to_owned(), reason: error.to_string() })
                    }
                    Some(_) | None => Ok(found.certs),
                }
            }
        }
    }

    /// The certificate of this end with its key, if it has one.
    pub(crate) fn identity(&self) -> Result<Option<(Certificates, PrivateKeyDer<'static>)>, Error> {
        let Some(certificate) = &self.certificate else { return Ok(None) };
        let key = key(self.key.as_ref().unwrap_or(certificate), self.password.as_ref())?;
        Ok(Some((certificates(certificate)?, key)))
    }

    /// The file that a mistake of certificate and key together is told of.
    pub(crate) fn of_identity(&self) -> &Path {
        self.key.as_ref().or(self.certificate.as_ref()).map_or(Path::new("no certificate"), PathBuf::as_path)
    }
}

/// A store of these; one that makes no sense is left out, as there is one in many a system.
pub(crate) fn roots(certificates: &Certificates) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    roots
}

fn certificates(file: &Path) -> Result<Certificates, Error> {
    let text = read(file)?;
    let found = CertificateDer::pem_slice_iter(&text).collect::<Result<Certificates, _>>();
    match found.map_err(|error| Error::new(file, error))? {
        none if none.is_empty() => Err(Error::new(file, "there is no certificate in it (PEM is expected)")),
        found => Ok(found),
    }
}

fn key(file: &Path, password: Option<&Secret>) -> Result<PrivateKeyDer<'static>, Error> {
    let text = read(file)?;
    match PrivateKeyDer::from_pem_slice(&text) {
        Ok(key) => Ok(key),
        Err(_) if text.windows(9).any(|word| word == b"ENCRYPTED") => match password {
            Some(Secret(password)) => decrypted(&text, password).map_err(|why| Error::new(file, why)),
            None => Err(Error::new(file, "its key is encrypted: its password is missing (keyfile_password)")),
        },
        Err(pem::Error::NoItemsFound) => Err(Error::new(file, "there is no key in it (PEM is expected)")),
        Err(error) => Err(Error::new(file, error)),
    }
}

/// A key as `openssl pkey -aes256` and `openssl req` write it.
fn decrypted(text: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, String> {
    const BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    let text = String::from_utf8_lossy(text);
    let key = text.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END));
    let (key, _) =
        key.ok_or("its key is encrypted in an old way: write it anew, openssl pkcs8 -topk8 -in FILE")?;
    let key = format!("{BEGIN}{key}{END}");
    let (_, document) = SecretDocument::from_pem(&key).map_err(|why| why.to_string())?;
    let info = EncryptedPrivateKeyInfo::try_from(document.as_bytes()).map_err(|why| {
        format!("its key is encrypted in a way that isn't known here: write it anew, openssl pkey -aes256 -in FILE ({why})")
    })?;
    let key = info.decrypt(password).map_err(|_| "the password isn't that of its key (keyfile_password)")?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

fn read(file: &Path) -> Result<Vec<u8>, Error> {
    fs::read(file).map_err(|error| Error::new(file, error))
}
