//! Certificate verification. webpki decides, except for a certificate that is itself in the trusted file.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use crate::files::{Certificates, check_validity};

/// How a client verifies the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerVerification {
    /// Verify the issuer and the host name, like `sslmode=verify-full`.
    Names,
    /// Verify only the issuer, like `sslmode=verify-ca`.
    Authority,
    /// Verify nothing: the connection is encrypted, but the server is not authenticated.
    Nothing,
}

/// The cryptography provider for all connections. The alternative, aws-lc-rs, has much more code, and a private network can do
/// without its additional algorithms (post-quantum key exchange and the curve P-521).
#[expect(deprecated, reason = "ring lacks post-quantum key exchange; see above")]
pub(crate) fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}

/// The handshake signature checks, which are the same for both verifiers.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// Verifies server certificates for a client.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trusted: Certificates,
    pub(crate) check: ServerVerification,
    /// `None` if there is no authority, so that only the certificates in `trusted` themselves are accepted.
    pub(crate) webpki: Option<Arc<WebPkiServerVerifier>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.check == ServerVerification::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        if self.trusted.contains(leaf) {
            check_validity(leaf, now)?;
            if self.check == ServerVerification::Names {
                rustls::client::verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            }
            return Ok(ServerCertVerified::assertion());
        }
        // webpki checks the name last, so a name error implies that the chain is valid.
        let Some(webpki) = &self.webpki else { return Err(CertificateError::UnknownIssuer.into()) };
        match webpki.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.check == ServerVerification::Authority => Ok(ServerCertVerified::assertion()),
            // Report an untrusted self-signed certificate as having an unknown issuer.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(why)))
                if why.to_string() == "CaUsedAsEndEntity" =>
            {
                Err(CertificateError::UnknownIssuer.into())
            }
            result => result,
        }
    }

    signatures!();
}

/// Verifies client certificates for a server.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trusted: Certificates,
    pub(crate) webpki: Arc<dyn ClientCertVerifier>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.webpki.client_auth_mandatory()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        match self.trusted.contains(leaf) {
            true => check_validity(leaf, now).map(|()| ClientCertVerified::assertion()),
            false => self.webpki.verify_client_cert(leaf, intermediates, now),
        }
    }

    signatures!();
}
