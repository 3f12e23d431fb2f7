//! The `restapi` and `ctl` sections: this member's REST server, and the client for other members.

use super::address::{Address, Endpoint, address, connect_address};
use super::allowlist::{self, Allowlist};
use super::errors::Errors;
use super::keys;
use super::lenient::Notes;
use crate::host::secret;
use anyhow::Context as _;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use primacy_tls::{Ciphers, ClientAuth, Files, Secret, Server, ServerVerification};
use serde_json::Value;
use std::path::PathBuf;

/// The settings of the REST server and client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    /// The address to listen on.
    pub listen: Address,
    /// The address that other members connect to.
    pub connect: Address,
    /// The `Authorization` header required of requests that change something, if any.
    pub authentication: Option<String>,
    /// A second header that is accepted while the password is being rotated.
    pub alternative: Option<String>,
    /// Whether `GET /config` hides possible secrets from clients that may not change anything.
    pub mask_config: bool,
    /// The `Authorization` header sent to other members.
    pub client_authorization: Option<String>,
    /// The clients that may send requests that change something.
    pub allowlist: Allowlist,
    /// Extra headers for every response.
    pub headers: HeaderMap,
    /// The server's certificate files; `None` for plain HTTP.
    pub tls: Option<Files>,
    /// Whether clients need a certificate. If it is optional, requests that change something still need one.
    pub clients: ClientAuth,
    /// The certificate files for connecting to members that use TLS.
    pub client_tls: Files,
    /// How the certificates of other members are verified.
    pub check: ServerVerification,
    /// The server's cipher suites for TLS 1.2.
    pub ciphers: Ciphers,
    /// `request_queue_size`: the least length of the listen queue.
    pub backlog: u32,
}

pub(super) fn config(given: keys::Restapi, ctl: keys::Ctl, errors: &mut Errors, notes: &mut Notes) -> Rest {
    let allowlist = allowlist::config(&given, errors);
    let headers = headers(&given, errors, notes);
    let expected = "a cipher list that includes an ECDHE suite with AES-GCM or ChaCha20";
    let ciphers =
        notes.read("restapi.ciphers", &given.ciphers, expected, |list| Ciphers::parse(list.as_str()?));
    let verify_client = given.verify_client().to_owned();
    let mask_config = given.mask_config();
    let check = if ctl.insecure() {
        ServerVerification::Nothing
    } else if ctl.verify_name() {
        ServerVerification::Names
    } else {
        ServerVerification::Authority
    };
    let backlog = notes.count("restapi.request_queue_size", &given.request_queue_size).unwrap_or(0);
    let listen = errors.required("restapi.listen", given.listen);
    let listen = address("restapi.listen", &listen, 8008, errors);
    let connect = connect_address("restapi.connect_address", given.connect_address, &listen, errors);
    let client_authorization = authentication("ctl", ctl.authentication, errors);
    let authentication = authentication("restapi", given.authentication, errors);
    let client_authorization = client_authorization.or_else(|| authentication.clone());
    let clients = match verify_client.as_str() {
        "none" => ClientAuth::Anybody,
        "optional" => ClientAuth::MayProve,
        "required" => ClientAuth::MustProve,
        other => {
            errors
                .push(format!("restapi.verify_client: expected none, optional or required, found {other:?}"));
            ClientAuth::Anybody
        }
    };
    let file = |text: Option<String>| text.filter(|text| !text.is_empty()).map(PathBuf::from);
    let own = Files {
        trusted: file(given.cafile),
        certificate: file(given.certfile),
        key: file(given.keyfile),
        password: given.keyfile_password.map(Secret),
    };
    // Without `ctl.certfile`, the server's certificate is also the client's.
    let (certificate, key, password) = match file(ctl.certfile) {
        Some(certificate) => (Some(certificate), file(ctl.keyfile), ctl.keyfile_password.map(Secret)),
        None => (own.certificate.clone(), own.key.clone(), own.password.clone()),
    };
    let client_tls =
        Files { trusted: file(ctl.cacert).or_else(|| own.trusted.clone()), certificate, key, password };
    let tls = own.certificate.is_some().then_some(own);
    if tls.is_none() && clients != ClientAuth::Anybody {
        errors.push("restapi.verify_client: needs restapi.certfile, because client certificates require TLS");
    }
    Rest {
        listen,
        connect,
        authentication,
        alternative: None,
        mask_config,
        client_authorization,
        allowlist,
        headers,
        tls,
        clients,
        client_tls,
        check,
        ciphers: ciphers.unwrap_or_default(),
        backlog,
    }
}

/// The extra response headers. With TLS, `https_extra_headers` overrides headers of the same name.
fn headers(given: &keys::Restapi, errors: &mut Errors, notes: &mut Notes) -> HeaderMap {
    let for_tls = given.certfile.is_some().then_some(&given.https_extra_headers);
    let mut headers = HeaderMap::new();
    let server = |value: &Value| match value.as_str()?.to_ascii_lowercase().as_str() {
        "original" => Some(None),
        "productonly" => Some(Some("Primacy")),
        "minimal" => Some(Some(concat!("Primacy/", env!("CARGO_PKG_VERSION")))),
        _ => None,
    };
    let expected = "Original, ProductOnly or Minimal";
    if let Some(Some(server)) = notes.read("restapi.server_tokens", &given.server_tokens, expected, server) {
        headers.insert(axum::http::header::SERVER, HeaderValue::from_static(server));
    }
    for (name, value) in std::iter::once(&given.http_extra_headers).chain(for_tls).flatten() {
        let value = HeaderValue::try_from(value.as_deref().unwrap_or_default());
        match HeaderName::try_from(name).ok().zip(value.ok()) {
            Some((name, value)) => drop(headers.insert(name, value)),
            None => errors.push(format!(
                "restapi.http_extra_headers: the name or value of {name:?} is not valid in an HTTP header"
            )),
        }
    }
    headers
}

/// Builds the `Authorization` header. A user name or password alone is an error, because ignoring it would silently
/// disable authentication.
fn authentication(section: &str, given: keys::Credentials, errors: &mut Errors) -> Option<String> {
    match (given.username, given.password) {
        (Some(username), Some(password)) => Some(basic(&username, &password)),
        (None, None) => None,
        (_, _) => {
            errors.push(format!("{section}.authentication: needs both username and password"));
            None
        }
    }
}

fn basic(username: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{username}:{password}")))
}

impl Rest {
    /// Also accepts a second password for the configured user.
    pub(super) fn accept_alternative(&mut self, alternative_password: Option<String>) {
        self.alternative = self
            .login()
            .zip(alternative_password)
            .map(|((username, _), password)| basic(&username, &password));
    }

    /// The user name and the password that the server requires.
    pub fn login(&self) -> Option<(String, String)> {
        let encoded = self.authentication.as_ref()?.strip_prefix("Basic ")?;
        let text = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
        text.split_once(':').map(|(username, password)| (username.to_owned(), password.to_owned()))
    }

    /// The `Authorization` header of this agent's failsafe requests, if there is no password.
    pub fn bearer(&self) -> Option<&'static str> {
        secret::agent_bearer().filter(|_| self.client_authorization.is_none())
    }

    /// Loads the server's certificate, if TLS is enabled. Parsing does not do that, because a user of the
    /// command line need not be able to read the key.
    ///
    /// # Errors
    /// If a file is unreadable or invalid.
    pub fn server(&self) -> anyhow::Result<Option<Server>> {
        let server = self.tls.clone().map(|files| Server::with_ciphers(files, self.clients, self.ciphers));
        server.transpose().context("restapi: TLS")
    }

    /// Checks that the server and client certificates are valid at the present time.
    ///
    /// # Errors
    /// Names a certificate that has expired or is not yet valid.
    pub fn check_dates(&self) -> anyhow::Result<()> {
        self.tls.iter().chain([&self.client_tls]).try_for_each(Files::check_dates).context("restapi: TLS")
    }

    /// Whether any client may send requests that change something.
    pub fn is_open(&self) -> bool {
        !self.authenticates() && self.allowlist.networks.iter().any(|network| network.prefix_len() == 0)
    }

    /// Whether no control is configured. Only the members' hosts may then change something.
    pub fn admits_only_members(&self) -> bool {
        !self.authenticates() && self.allowlist == Allowlist::default()
    }

    /// Whether a client needs a password or a certificate for requests that change something.
    pub fn authenticates(&self) -> bool {
        self.authentication.is_some() || self.clients != ClientAuth::Anybody
    }

    /// The URL at which other hosts reach `path` on this member.
    pub fn url(&self, path: &str) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{path}", self.connect)
    }

    /// The endpoint at which other hosts reach this member.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { tls: self.tls.is_some(), address: self.connect.clone() }
    }
}
