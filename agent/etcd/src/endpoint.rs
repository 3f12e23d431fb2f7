//! The address of an etcd member, and the errors of parsing a configuration.

use std::fmt;
use std::str::FromStr;

use tonic::transport::Uri;

/// The client address of one member.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Endpoint {
    uri: Uri,
}

impl Endpoint {
    pub(crate) fn uri(&self) -> &Uri {
        &self.uri
    }

    pub(crate) fn host(&self) -> &str {
        self.uri.host().unwrap_or_default()
    }

    /// `host:port`.
    fn address(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }
}

impl FromStr for Endpoint {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Endpoint, ConfigError> {
        let invalid = |reason: &'static str| ConfigError::Endpoint { text: text.to_owned(), reason };
        let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
        let uri: Uri = format!("http://{address}").parse().map_err(|_| invalid("expected host:port"))?;
        match uri.authority() {
            Some(authority) if authority.as_str() != address => {
                Err(invalid("expected host:port without a path"))
            }
            Some(_) if address.contains('@') => Err(invalid("must not contain a user name")),
            Some(authority) if authority.host().is_empty() => Err(invalid("the host is missing")),
            Some(authority) if authority.port_u16().is_none() => Err(invalid("the port is missing")),
            Some(_) => Ok(Endpoint { uri }),
            None => Err(invalid("expected host:port")),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.address())
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An invalid [`Config`](crate::Config) or [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The list of endpoints is empty.
    #[error("no etcd endpoint is configured")]
    NoEndpoint,
    /// The timeout of one attempt is zero.
    #[error("the etcd request timeout must be greater than zero")]
    NoTime,
    /// An endpoint is invalid.
    #[error("etcd endpoint \"{text}\": {reason}")]
    Endpoint {
        /// The endpoint as configured.
        text: String,
        /// The reason why it is invalid.
        reason: &'static str,
    },
}
