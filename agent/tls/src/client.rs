//! The TLS client.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::files::{Error, Files};
use crate::files::{roots, trust_error};
use crate::reloading::Reloading;
use crate::verify::{ServerVerification, ServerVerifier};

/// A client connection after the handshake.
pub type ClientStream = tokio_rustls::client::TlsStream<TcpStream>;

/// A TLS client configuration. Clones share the certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client(Reloading<(Files, ServerVerification, &'static str), ClientConfig>);

impl Client {
    /// Loads the files. `protocol` is the ALPN name of the application protocol, such as `h2` or `http/1.1`.
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the key does not match the certificate.
    pub fn new(files: Files, check: ServerVerification, protocol: &'static str) -> Result<Client, Error> {
        let source = (files, check, protocol);
        Ok(Client(Reloading::new(config(&source)?, source, |source| {
            source.0.check_dates().and_then(|()| config(source))
        })))
    }

    /// Performs the TLS handshake on a connection to `host`, which is a DNS name or an IP address.
    ///
    /// # Errors
    /// If the handshake fails, usually because a certificate is rejected, or the connection breaks.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<ClientStream> {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        TlsConnector::from(self.0.current()).connect(name, stream).await
    }
}

fn config(
    (files, check, protocol): &(Files, ServerVerification, &'static str),
) -> Result<ClientConfig, Error> {
    let provider = crate::verify::crypto_provider();
    let identity = files.identity()?;
    let algorithms = provider.signature_verification_algorithms;
    let mut trusted = if *check == ServerVerification::Nothing { Vec::new() } else { files.trusted()? };
    let webpki = match roots(&trusted) {
        // Minimal systems have no CA certificates. That is no error if nothing is verified, or if the server
        // can present this client's own certificate.
        empty if empty.is_empty() && (*check == ServerVerification::Nothing || identity.is_some()) => None,
        roots => {
            let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
            Some(webpki.map_err(|error| trust_error(files, error))?)
        }
    };
    // Trust a server that presents this client's own certificate, but not other certificates signed with it.
    trusted.extend(identity.iter().filter_map(|(chain, _)| chain.first().cloned()));
    let verifier = Arc::new(ServerVerifier { trusted, check: *check, webpki, algorithms });
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| trust_error(files, error))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some((chain, key)) => builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| Error::new(files.identity_path(), error))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![(*protocol).into()];
    Ok(config)
}
