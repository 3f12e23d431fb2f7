//! The end that connects.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::files::roots;
use crate::fresh::Fresh;
use crate::verify::OfServers;
use crate::{ClientStream, Error, Files};

/// What is looked at in the certificate of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerVerification {
    /// Who has signed it, and whether it has the name that the server was asked for by.
    Names,
    /// Only who has signed it.
    Authority,
    /// Nothing: nobody can read along, but anybody can be at the other end.
    Nothing,
}

/// How to connect with TLS. Clones share the certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client(Fresh<(Files, ServerVerification, &'static str), ClientConfig>);

impl Client {
    /// Reads the files. `protocol` is what is spoken over the connection, as ALPN has it: `h2`, `http/1.1`.
    ///
    /// # Errors
    /// If a file can't be read or makes no sense, or certificate and key don't fit together.
    pub fn new(files: Files, check: ServerVerification, protocol: &'static str) -> Result<Client, Error> {
        let from = (files, check, protocol);
        Ok(Client(Fresh::new(config(&from)?, from, |from| from.0.check_dates().and_then(|()| config(from)))))
    }

    /// Shakes hands with the server over a connection, which was made to `host`: a name or an address.
    ///
    /// # Errors
    /// If the two don't agree, most often on a certificate, or the connection breaks.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<ClientStream> {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        TlsConnector::from(self.0.current()).connect(name, stream).await
    }
}

fn config(
    (files, check, protocol): &(Files, ServerVerification, &'static str),
) -> Result<ClientConfig, Error> {
    let (provider, identity) = (crate::algorithms(), files.identity()?);
    let algorithms = provider.signature_verification_algorithms;
    let mut trusted = if *check == ServerVerification::Nothing { Vec::new() } else { files.trusted()? };
    let webpki = match roots(&trusted) {
        // Slim systems trust nobody.
        nobody if nobody.is_empty() && (*check == ServerVerification::Nothing || identity.is_some()) => None,
        roots => {
            let webpki = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
            Some(webpki.map_err(|error| wrong_trust(files, error))?)
        }
    };
    // A server with the very certificate of this end is one of us; whom that would sign is not.
    trusted.extend(identity.iter().filter_map(|(chain, _)| chain.first().cloned()));
    let verifier = Arc::new(OfServers { trusted, check: *check, webpki, algorithms });
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| wrong_trust(files, error))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some((chain, key)) => builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| Error::new(files.of_identity(), error))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![(*protocol).into()];
    Ok(config)
}

pub(crate) fn wrong_trust(files: &Files, error: impl ToString) -> Error {
    let file =
        files.trusted.as_ref().map_or("the system's certificates".into(), |file| file.display().to_string());
    Error { file, reason: error.to_string() }
}
