//! The TLS server.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::ciphers::Ciphers;
use crate::files::{Error, Files, roots, trust_error};
use crate::reloading::Reloading;
use crate::verify::ClientVerifier;

/// A server connection after the handshake.
pub type ServerStream = tokio_rustls::server::TlsStream<TcpStream>;

/// Whether a server requests client certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// No client certificate is requested.
    Anybody,
    /// A client certificate is optional, but an invalid one is rejected.
    MayProve,
    /// A valid client certificate is required.
    MustProve,
}

/// A TLS server configuration. Clones share the certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server(Reloading<(Files, ClientAuth, Ciphers), ServerConfig>);

impl Server {
    /// Loads the files.
    ///
    /// # Errors
    /// If there is no certificate, client certificates are requested without a trusted file, a file is
    /// unreadable or invalid, or the key does not match the certificate.
    pub fn new(files: Files, clients: ClientAuth) -> Result<Server, Error> {
        Server::with_ciphers(files, clients, Ciphers::default())
    }

    /// Like [`Server::new`], with only these cipher suites for TLS 1.2.
    ///
    /// # Errors
    /// As for [`Server::new`].
    pub fn with_ciphers(files: Files, clients: ClientAuth, ciphers: Ciphers) -> Result<Server, Error> {
        let source = (files, clients, ciphers);
        Ok(Server(Reloading::new(config(&source)?, source, |source| {
            source.0.check_dates().and_then(|()| config(source))
        })))
    }

    /// Reloads the files on the calling thread. An error is logged, and the previous certificates stay in
    /// use.
    pub fn reload(&self) {
        self.0.reload();
    }

    /// Performs the TLS handshake with a client. It has no timeout.
    ///
    /// # Errors
    /// If the handshake fails or the connection breaks.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<ServerStream> {
        self.acceptor().accept(stream).await
    }

    /// An acceptor with the current certificates, for any kind of stream.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.0.current())
    }
}

/// Whether the client presented a certificate. The handshake has already verified it.
pub fn has_client_certificate(stream: &ServerStream) -> bool {
    stream.get_ref().1.peer_certificates().is_some()
}

fn config((files, clients, ciphers): &(Files, ClientAuth, Ciphers)) -> Result<ServerConfig, Error> {
    let Some((chain, key)) = files.identity()? else {
        return Err(Error::new(files.identity_path(), "a TLS server requires a certificate file"));
    };
    let mut provider = crate::verify::crypto_provider();
    Arc::make_mut(&mut provider).cipher_suites.retain(|suite| ciphers.allows(suite.suite()));
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::new(files.identity_path(), error))?;
    let builder = if *clients == ClientAuth::Anybody {
        builder.with_no_client_auth()
    } else {
        // Require a CA file, because the system's trust store would admit any client with a publicly issued
        // certificate.
        if files.trusted.is_none() {
            return Err(Error::new(
                files.identity_path(),
                "verifying client certificates requires a CA file (cafile)",
            ));
        }
        let trusted = files.trusted()?;
        let algorithms = provider.signature_verification_algorithms;
        let webpki = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(&trusted)), provider);
        let webpki = if *clients == ClientAuth::MayProve { webpki.allow_unauthenticated() } else { webpki };
        let webpki = webpki.build().map_err(|error| trust_error(files, error))?;
        builder.with_client_cert_verifier(Arc::new(ClientVerifier { trusted, webpki, algorithms }))
    };
    let mut config =
        builder.with_single_cert(chain, key).map_err(|error| Error::new(files.identity_path(), error))?;
    config.alpn_protocols = vec!["http/1.1".into()];
    Ok(config)
}
