//! The REST interface: where it is, who may change something by it, and how others' are asked.

use super::{Rest, Wrong, raw};
use crate::api::origin::{Allowed, Network};
use anyhow::Context as _;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use primacy_tls::{Check, Clients, Files, Secret, Server};
use std::path::PathBuf;

pub(super) fn config(given: raw::Restapi, ctl: raw::Ctl, wrong: &mut Wrong) -> Rest {
    let allowed = allowed(&given, wrong);
    let headers = headers(&given, wrong);
    let listen = wrong.required("restapi.listen", given.listen);
    let listen = wrong.address("restapi.listen", &listen, 8008);
    let connect = wrong.connect_address("restapi.connect_address", given.connect_address, &listen);
    let asks_as = authentication("ctl", ctl.authentication, wrong);
    let authentication = authentication("restapi", given.authentication, wrong);
    let asks_as = asks_as.or_else(|| authentication.clone());
    let clients = match given.verify_client.as_deref() {
        None | Some("none") => Clients::Anybody,
        Some("optional") => Clients::MayProve,
        Some("required") => Clients::MustProve,
        Some(other) => {
            wrong
                .push(format!("restapi.verify_client: expected none, optional or required, found {other:?}"));
            Clients::Anybody
        }
    };
    let file = |text: Option<String>| text.filter(|text| !text.is_empty()).map(PathBuf::from);
    let own = Files {
        trusted: file(given.cafile),
        certificate: file(given.certfile),
        key: file(given.keyfile),
        password: given.keyfile_password.map(Secret),
    };
    // One certificate for everything is usual.
    let asking = match file(ctl.certfile) {
        Some(certificate) => (Some(certificate), file(ctl.keyfile), ctl.keyfile_password.map(Secret)),
        None => (own.certificate.clone(), own.key.clone(), own.password.clone()),
    };
    let ask = Files {
        trusted: file(ctl.cacert).or_else(|| own.trusted.clone()),
        certificate: asking.0,
        key: asking.1,
        password: asking.2,
    };
    let check = if ctl.insecure == Some(true) { Check::Nothing } else { Check::Names };
    let tls = own.certificate.is_some().then_some(own);
    if tls.is_none() && clients != Clients::Anybody {
        wrong.push("restapi.verify_client: needs restapi.certfile, as only TLS shows who a client is");
    }
    Rest { listen, connect, authentication, asks_as, allowed, headers, tls, clients, ask, check }
}

/// What each answer has in its header beside the usual. Of two of one name that for TLS counts.
fn headers(given: &raw::Restapi, wrong: &mut Wrong) -> HeaderMap {
    let for_tls = given.certfile.is_some().then_some(&given.https_extra_headers);
    let mut headers = HeaderMap::new();
    for (name, value) in std::iter::once(&given.http_extra_headers).chain(for_tls).flatten() {
        let value = HeaderValue::try_from(value.as_deref().unwrap_or_default());
        match HeaderName::try_from(name).ok().zip(value.ok()) {
            Some((name, value)) => drop(headers.insert(name, value)),
            None => {
                wrong.push(format!("restapi.http_extra_headers: {name:?} can't be a header with this value"))
            }
        }
    }
    headers
}

/// Whose requests may change something.
fn allowed(given: &raw::Restapi, wrong: &mut Wrong) -> Allowed {
    let members = given.allowlist_include_members == Some(true);
    let mut allowed = Allowed { members, ..Allowed::default() };
    for text in given.allowlist.clone().map(raw::OneOrMany::list).unwrap_or_default() {
        let is_name =
            text.contains(|letter: char| letter.is_ascii_alphabetic()) && !text.contains(['/', ' ', ':']);
        match Network::parse(&text) {
            Some(network) => allowed.networks.push(network),
            None if is_name => allowed.hosts.push(text),
            None => wrong.push(format!(
                "restapi.allowlist: expected addresses, networks like 10.0.0.0/8 or hosts, found {text:?}"
            )),
        }
    }
    allowed
}

/// What a request that changes something must carry, as the header has it. Half a pair would leave the door open.
fn authentication(section: &str, given: raw::Credentials, wrong: &mut Wrong) -> Option<String> {
    match (given.username, given.password) {
        (Some(username), Some(password)) => {
            let words = BASE64_STANDARD.encode(format!("{username}:{password}"));
            Some(format!("Basic {words}"))
        }
        (None, None) => None,
        (_, _) => {
            wrong.push(format!("{section}.authentication: needs both username and password"));
            None
        }
    }
}

impl Rest {
    /// How this member answers, if with TLS. Who only asks others needn't be able to read its key.
    ///
    /// # Errors
    /// What is wrong with the files.
    pub fn server(&self) -> anyhow::Result<Option<Server>> {
        let server = self.tls.clone().map(|files| Server::new(files, self.clients));
        server.transpose().context("restapi: TLS")
    }

    /// Whether the certificates with which this member answers and asks are valid just now.
    ///
    /// # Errors
    /// Names one that isn't.
    pub fn check_dates(&self) -> anyhow::Result<()> {
        self.tls.iter().chain([&self.ask]).try_for_each(Files::check_dates).context("restapi: TLS")
    }

    /// Where others find `path` of this member.
    pub fn url(&self, path: &str) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{path}", self.connect)
    }

    /// Where others ask this member, as [`Member::api_address`](crate::store::directory::Member::api_address) has it.
    pub fn address(&self) -> String {
        let scheme = if self.tls.is_some() { "https://" } else { "" };
        format!("{scheme}{}", self.connect)
    }
}
