//! Reads the validity periods of the certificates that a member uses for REST, etcd and PostgreSQL.

use super::limits::{HOST_TIMEOUT, read_files};
use crate::doctor::facts::{Certificate, Fact, SERVED_BY_POSTGRES};
use futures_util::future::join_all;
use primacy_member::settings::Settings;
use primacy_tls::{Client, Files, ServerVerification};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use x509_parser::pem::Pem;

/// The message with which a client asks PostgreSQL for TLS.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// The parts of a certificate that matter here.
#[derive(Clone, Debug)]
struct Parsed {
    subject: Vec<u8>,
    issuer: Vec<u8>,
    validity: (i64, i64),
}

pub(super) async fn inspect(settings: &Settings) -> Vec<Certificate> {
    let (own, trusted) = paths(settings);
    let files = own.iter().map(|path| (path, false)).chain(trusted.difference(&own).map(|path| (path, true)));
    let reads = files.map(|(path, is_authority)| async move {
        let file = path.clone();
        (path.clone(), is_authority, read_files(move || parse(&file)).await)
    });
    let (files, served) = tokio::join!(join_all(reads), timeout(HOST_TIMEOUT, served_validity(settings)));
    let own = files.iter().filter(|(_, is_authority, _)| !is_authority);
    let issuers: BTreeSet<_> =
        own.flat_map(|file| file.2.iter().flatten()).map(|it| it.issuer.clone()).collect();
    let describe = |(path, is_authority, parsed): (PathBuf, bool, Fact<Vec<Parsed>>)| {
        let validity = parsed.and_then(|parsed| {
            let validity = if is_authority { of_bundle(&parsed, &issuers) } else { of_chain(&parsed) };
            validity.ok_or_else(|| "the file has no PEM certificate".to_owned())
        });
        let pki = settings.pki.as_ref().filter(|pki| !is_authority && path.parent() == Some(&pki.dir));
        let renewed_for = pki.and_then(|pki| pki.validity.as_secs().try_into().ok());
        Certificate { path, is_authority, renewed_for, validity }
    };
    let mut all: Vec<_> = files.into_iter().map(describe).collect();
    if let Some(validity) =
        served.ok().flatten().map(Ok).filter(|served| all.iter().all(|it| it.validity != *served))
    {
        all.push(Certificate {
            path: SERVED_BY_POSTGRES.into(),
            is_authority: false,
            renewed_for: None,
            validity,
        });
    }
    all
}

/// The validity of the certificate that PostgreSQL presents; `None` if it is not running or has no TLS.
async fn served_validity(settings: &Settings) -> Option<(i64, i64)> {
    let address = (!settings.witness).then_some(&settings.postgres.connect)?;
    let mut stream = primacy_net::connect(&address.host, address.port).await.ok()?;
    stream.write_all(&SSL_REQUEST).await.ok()?;
    stream.read_u8().await.ok().filter(|answer| *answer == b'S')?;
    let client = Client::new(Files::default(), ServerVerification::Nothing, "postgresql").ok()?;
    let mut stream = client.connect(&address.host, stream).await.ok()?;
    // PostgreSQL logs a connection that is reset.
    let _ = (stream.shutdown().await, tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
    let (_, own) =
        x509_parser::parse_x509_certificate(stream.get_ref().1.peer_certificates()?.first()?).ok()?;
    Some((own.validity().not_before.timestamp(), own.validity().not_after.timestamp()))
}

/// The files with this member's own certificates, and those with the certificates that it trusts.
fn paths(settings: &Settings) -> (BTreeSet<PathBuf>, BTreeSet<PathBuf>) {
    let mut own = BTreeSet::new();
    let mut trusted = BTreeSet::new();
    let rest = &settings.rest;
    for files in rest.tls.iter().chain([&rest.client_tls]).chain(&settings.store.tls_files) {
        own.extend(files.certificate.clone());
        trusted.extend(files.trusted.clone());
    }
    let postgres = &settings.postgres;
    let in_data_dir = |path: &String| (!path.is_empty()).then(|| postgres.data_dir.join(path));
    let parameter = |name: &str| postgres.parameters.get(name);
    if parameter("ssl").is_some_and(|ssl| ["on", "true", "yes", "1"].contains(&ssl.to_lowercase().as_str())) {
        own.extend(parameter("ssl_cert_file").and_then(in_data_dir));
        trusted.extend(parameter("ssl_ca_file").and_then(in_data_dir));
    }
    for (option, path) in postgres.logins().into_iter().flat_map(|login| &login.connection) {
        match *option {
            "sslcert" => own.extend(in_data_dir(path)),
            "sslrootcert" if path != "system" => trusted.extend(in_data_dir(path)),
            _ => {}
        }
    }
    (own, trusted)
}

fn parse(path: &Path) -> Fact<Vec<Parsed>> {
    let text = std::fs::read(path).map_err(|error| error.to_string())?;
    let blocks =
        Pem::iter_from_buffer(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text)).map_while(Result::ok);
    let parsed = blocks.filter(|block| block.label == "CERTIFICATE").filter_map(|block| {
        let certificate = block.parse_x509().ok()?;
        let validity = certificate.validity();
        Some(Parsed {
            subject: certificate.subject().as_raw().to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            validity: (validity.not_before.timestamp(), validity.not_after.timestamp()),
        })
    });
    Ok(parsed.collect())
}

/// A chain is valid while all its certificates are.
fn of_chain(chain: &[Parsed]) -> Option<(i64, i64)> {
    chain.iter().map(|it| it.validity).reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))
}

/// A bundle may hold unrelated or superseded authorities. Those that issued this member's certificates decide, each by
/// its newest version; if there are none, the one that lasts longest does.
fn of_bundle(bundle: &[Parsed], issuers: &BTreeSet<Vec<u8>>) -> Option<(i64, i64)> {
    let longest = |subject: Option<&Vec<u8>>| {
        let versions = bundle.iter().filter(|it| subject.is_none_or(|subject| *subject == it.subject));
        versions.map(|it| it.validity).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    };
    issuers.iter().filter_map(|issuer| longest(Some(issuer))).min_by_key(|it| it.1).or_else(|| longest(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority(name: &str, last: i64) -> Parsed {
        Parsed { subject: name.into(), issuer: name.into(), validity: (0, last) }
    }

    #[test]
    fn only_the_newest_version_of_an_issuer_counts() {
        let bundle =
            [authority("unrelated", 1), authority("ours", 2), authority("ours", 5), authority("other", 9)];
        assert_eq!(of_bundle(&bundle, &BTreeSet::from([b"ours".to_vec()])), Some((0, 5)));
        assert_eq!(of_bundle(&bundle, &BTreeSet::new()), Some((0, 9)));
        assert_eq!(of_chain(&bundle), Some((0, 1)));
        assert_eq!(of_bundle(&[], &BTreeSet::new()), None);
    }
}
