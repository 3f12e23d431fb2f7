//! Loads certificates and keys from PEM files.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::Error::InvalidCertificate;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{CertificateError, RootCertStore};
use x509_cert::der::Decode;

/// The PEM files of a TLS client or server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The trusted certificates: those of certificate authorities, or the peer's own. A client without this
    /// file uses the system's trust store.
    pub trusted: Option<PathBuf>,
    /// This endpoint's certificate, followed by any intermediate certificates.
    pub certificate: Option<PathBuf>,
    /// The private key, unless it is in the certificate file.
    pub key: Option<PathBuf>,
    /// The password of an encrypted private key.
    pub password: Option<Secret>,
}

/// A password that is hidden in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(a password)")
    }
}

/// A certificate or key file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct Error {
    /// The path of the file.
    pub file: String,
    /// Why the file cannot be used.
    pub reason: String,
}

impl Error {
    pub(crate) fn new(file: &Path, reason: impl ToString) -> Error {
        Error { file: file.display().to_string(), reason: reason.to_string() }
    }
}

pub(crate) type Certificates = Vec<CertificateDer<'static>>;

impl Files {
    /// Checks that this endpoint's certificate, if any, is within its validity period. Clients and servers
    /// apply this check only when they reload: at startup they have no other certificate to use.
    ///
    /// # Errors
    /// If the certificate has expired, is not valid yet, or cannot be read.
    pub fn check_dates(&self) -> Result<(), Error> {
        let Some(file) = &self.certificate else { return Ok(()) };
        match check_validity(&certificates(file)?[0], UnixTime::now()) {
            Err(InvalidCertificate(CertificateError::Expired)) => {
                Err(Error::new(file, "the certificate has expired; renew it"))
            }
            Err(InvalidCertificate(CertificateError::NotValidYet)) => {
                Err(Error::new(file, "the certificate is not valid yet; check this host's clock"))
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

    /// This endpoint's certificate chain and private key, if it has a certificate.
    pub(crate) fn identity(&self) -> Result<Option<(Certificates, PrivateKeyDer<'static>)>, Error> {
        let Some(certificate) = &self.certificate else { return Ok(None) };
        let key = key(self.key.as_ref().unwrap_or(certificate), self.password.as_ref())?;
        Ok(Some((certificates(certificate)?, key)))
    }

    /// The file to name in an error that concerns both the certificate and the key.
    pub(crate) fn identity_path(&self) -> &Path {
        self.key.as_ref().or(self.certificate.as_ref()).map_or(Path::new("no certificate"), PathBuf::as_path)
    }
}

/// Builds a root store. Certificates that cannot be parsed are skipped, because many system stores contain
/// one.
pub(crate) fn roots(certificates: &Certificates) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    roots
}

fn certificates(file: &Path) -> Result<Certificates, Error> {
    let text = read(file)?;
    let found = CertificateDer::pem_slice_iter(&text).collect::<Result<Certificates, _>>();
    match found.map_err(|error| Error::new(file, error))? {
        none if none.is_empty() => Err(Error::new(file, "the file contains no PEM certificate")),
        found => Ok(found),
    }
}

fn key(file: &Path, password: Option<&Secret>) -> Result<PrivateKeyDer<'static>, Error> {
    let text = read(file)?;
    match PrivateKeyDer::from_pem_slice(&text) {
        Ok(key) => Ok(key),
        Err(_) if text.windows(9).any(|word| word == b"ENCRYPTED") => match password {
            Some(Secret(password)) => {
                decrypted(&text, password, "keyfile_password").map_err(|why| Error::new(file, why))
            }
            None => Err(Error::new(file, "the key is encrypted; set keyfile_password")),
        },
        Err(pem::Error::NoItemsFound) => Err(Error::new(file, "the file contains no PEM private key")),
        Err(error) => Err(Error::new(file, error)),
    }
}

/// Returns the private key in `file` as unencrypted PEM, or `None` if the file has no encrypted PEM key.
///
/// # Errors
/// If the file is unreadable, its encryption is unsupported, or the password is wrong.
pub fn decrypt_key(file: &Path, password: &Secret) -> Result<Option<Secret>, Error> {
    let text = read(file)?;
    if !text.windows(9).any(|word| word == b"ENCRYPTED") {
        return Ok(None);
    }
    let key = decrypted(&text, &password.0, "the password").map_err(|why| Error::new(file, why))?;
    let pem = pkcs8::der::pem::encode_string("PRIVATE KEY", pkcs8::LineEnding::LF, key.secret_der());
    pem.map(|pem| Some(Secret(pem))).map_err(|why| Error::new(file, why))
}

/// Decrypts a PKCS #8 key, as `openssl pkey -aes256` and `openssl req` write it. `setting` names the password in errors.
fn decrypted(text: &[u8], password: &str, setting: &str) -> Result<PrivateKeyDer<'static>, String> {
    const BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
    const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";
    let text = String::from_utf8_lossy(text);
    let key = text.split_once(BEGIN).and_then(|(_, rest)| rest.split_once(END));
    let (key, _) =
        key.ok_or("the key uses legacy PEM encryption; convert it with: openssl pkcs8 -topk8 -in FILE")?;
    let key = format!("{BEGIN}{key}{END}");
    let (_, document) = SecretDocument::from_pem(&key).map_err(|why| why.to_string())?;
    let info = EncryptedPrivateKeyInfo::try_from(document.as_bytes()).map_err(|why| {
        format!("the key uses an unsupported cipher ({why}); convert it with: openssl pkey -aes256 -in FILE")
    })?;
    let key = info.decrypt(password).map_err(|_| format!("{setting} does not decrypt the key"))?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

/// An error that concerns the trusted certificates.
pub(crate) fn trust_error(files: &Files, error: impl ToString) -> Error {
    let file =
        files.trusted.as_ref().map_or("the system's certificates".into(), |file| file.display().to_string());
    Error { file, reason: error.to_string() }
}

/// Checks a certificate's validity period. webpki checks it only for certificates that a trusted authority has signed.
pub(crate) fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let certificate =
        x509_cert::Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let validity = certificate.tbs_certificate.validity;
    match now.as_secs() {
        now if now < validity.not_before.to_unix_duration().as_secs() => Err(CertificateError::NotValidYet)?,
        now if now > validity.not_after.to_unix_duration().as_secs() => Err(CertificateError::Expired)?,
        _ => Ok(()),
    }
}

fn read(file: &Path) -> Result<Vec<u8>, Error> {
    fs::read(file).map_err(|error| Error::new(file, error))
}
