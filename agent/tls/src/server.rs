//! The end that is connected to.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::client::wrong_trust;
use crate::files::roots;
use crate::fresh::Fresh;
use crate::verify::OfClients;
use crate::{Error, Files, ServerStream};

/// What is asked of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Nothing.
    Anybody,
    /// A certificate if they have one; a wrong one is refused.
    MayProve,
    /// A certificate.
    MustProve,
}

/// How to answer with TLS. Clones share the certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server(Fresh<(Files, ClientAuth), ServerConfig>);

impl Server {
    /// Reads the files.
    ///
    /// # Errors
    /// If there is no certificate, clients are asked for theirs and there is none to trust, a file can't be read or
    /// makes no sense, or certificate and key don't fit together.
    pub fn new(files: Files, clients: ClientAuth) -> Result<Server, Error> {
        let from = (files, clients);
        Ok(Server(Fresh::new(config(&from)?, from, |from| from.0.check_dates().and_then(|()| config(from)))))
    }

    /// Reads the files again, and waits for that. What is wrong with them is logged, and changes nothing.
    pub fn reload(&self) {
        self.0.reload();
    }

    /// Shakes hands with a client. It may take as long as it likes.
    ///
    /// # Errors
    /// If the two don't agree, or the connection breaks.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<ServerStream> {
        TlsAcceptor::from(self.0.current()).accept(stream).await
    }
}

/// Whether the client has shown a certificate, which then is a good one.
pub fn has_client_certificate(stream: &ServerStream) -> bool {
    stream.get_ref().1.peer_certificates().is_some()
}

fn config((files, clients): &(Files, ClientAuth)) -> Result<ServerConfig, Error> {
    let Some((chain, key)) = files.identity()? else {
        return Err(Error::new(files.of_identity(), "a server needs one"));
    };
    let provider = crate::algorithms();
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::new(files.of_identity(), error))?;
    let builder = if *clients == ClientAuth::Anybody {
        builder.with_no_client_auth()
    } else {
        // Whom the system trusts is the whole world.
        if files.trusted.is_none() {
            return Err(Error::new(
                files.of_identity(),
                "clients are to show certificates, and no file says whose",
            ));
        }
        let trusted = files.trusted()?;
        let algorithms = provider.signature_verification_algorithms;
        let webpki = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(&trusted)), provider);
        let webpki = if *clients == ClientAuth::MayProve { webpki.allow_unauthenticated() } else { webpki };
        let webpki = webpki.build().map_err(|error| wrong_trust(files, error))?;
        builder.with_client_cert_verifier(Arc::new(OfClients { trusted, webpki, algorithms }))
    };
    let mut config =
        builder.with_single_cert(chain, key).map_err(|error| Error::new(files.of_identity(), error))?;
    config.alpn_protocols = vec!["http/1.1".into()];
    Ok(config)
}
