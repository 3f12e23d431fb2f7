//! Network addresses: Patroni's `host:port` syntax, and the URLs in member keys.

use super::errors::Errors;
use hyper::Uri;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

/// A host and a port. Displays as `host:port`, with brackets around an IPv6 address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A service to connect to. Displays as `host:port`, preceded by `https://` if it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// Whether the service expects TLS.
    pub tls: bool,
    /// The host and port.
    pub address: Address,
}

/// A string that is not an [`Endpoint`]. The message omits the string, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected [scheme://]host:port")]
pub struct InvalidEndpoint;

impl Endpoint {
    /// Parses `scheme://[user@]host:port[/path]`. Unlike `parse`, it requires the scheme.
    pub fn from_url(url: &str) -> Option<Endpoint> {
        url.contains("://").then(|| url.parse().ok()).flatten()
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Endpoint, InvalidEndpoint> {
        // The path is dropped before parsing: in `conn_url` it is a database name that is not percent-encoded.
        let end = text.match_indices('/').nth(2).map_or(text.len(), |(at, _)| at);
        let uri: Uri = text[..end].parse().map_err(|_| InvalidEndpoint)?;
        let (host, port) = uri.host().zip(uri.port_u16()).ok_or(InvalidEndpoint)?;
        let address = Address { host: host.trim_matches(['[', ']']).to_owned(), port };
        Ok(Endpoint { tls: uri.scheme_str() == Some("https"), address })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.tls { "https://" } else { "" }, self.address)
    }
}

/// Parses `host:port`, `[v6]:port` or a host alone. This is not URL syntax: IPv6 brackets are optional without a
/// port, and `*` or an empty host means all interfaces.
pub(super) fn parse_address(text: &str, default_port: u16) -> Option<Address> {
    let text = text.trim().trim_start_matches("http://").trim_end_matches('/');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, parse_port(port)?),
        Some(_) | None => (text, default_port),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let host = if host == "*" || host.is_empty() { "0.0.0.0" } else { host };
    if host.contains(':') {
        let (address, _zone) = host.split_once('%').unwrap_or((host, ""));
        address.parse::<Ipv6Addr>().ok()?;
    }
    // A bare number is a port without a host, not a host name.
    let is_a_host = !host.bytes().all(|byte| byte.is_ascii_digit());
    (!text.is_empty() && is_a_host).then(|| Address { host: host.to_owned(), port })
}

/// Parses a port number. Port 0 is rejected, because other members could not find a randomly assigned port.
pub(super) fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

/// Parses the address under `key`. An empty `text` adds no error, because the key has been reported as missing.
pub(super) fn address(key: &str, text: &str, default_port: u16, errors: &mut Errors) -> Address {
    parse_address(text, default_port).unwrap_or_else(|| {
        if !text.is_empty() {
            errors.push(format!("{key}: expected host:port, found {text:?}"));
        }
        Address { host: String::new(), port: default_port }
    })
}

/// The address that other members connect to. It defaults to `listen`, and must not be a wildcard address.
pub(super) fn connect_address(
    key: &str,
    given: Option<String>,
    listen: &Address,
    errors: &mut Errors,
) -> Address {
    let address = given.map_or_else(|| listen.clone(), |text| address(key, &text, listen.port, errors));
    if address.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        errors.push(format!(
            "{key}: other members cannot connect to {address}; set this key to an address of this host"
        ));
    }
    address
}

#[cfg(test)]
mod tests {
    use super::Endpoint;

    #[test]
    fn parses_endpoints() {
        for (text, expected) in [
            ("https://db1:8008/patroni", "https://db1:8008"),
            ("http://[fe80::1%eth0]:8008/patroni", "[fe80::1%eth0]:8008"),
            ("postgres://u:p@db_1:5432/größe db", "db_1:5432"),
            ("10.0.0.1:8008", "10.0.0.1:8008"),
        ] {
            let endpoint: Endpoint = text.parse().expect(text);
            assert_eq!(endpoint.to_string(), expected);
            assert_eq!(expected.parse(), Ok(endpoint));
        }
        for text in ["", "db1", "http://db1/patroni", "db1:99999"] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
