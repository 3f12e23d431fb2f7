//! Client configuration: endpoints, timeout, TLS and credentials.

use std::fmt;
use std::time::Duration;

use crate::endpoint::{ConfigError, Endpoint};

/// The settings of a [`Client`](crate::Client).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The members' client addresses as `host:port`, optionally prefixed with `http://` or `https://`. The
    /// client starts with the first and rotates in this order after a failure.
    pub endpoints: Vec<String>,
    /// Previously discovered members, tried after `endpoints`; `None` disables
    /// [discovery](crate::Client::discover).
    pub others: Option<Vec<Endpoint>>,
    /// The timeout of one attempt, including connecting. The default is 400 ms, so that two attempts on
    /// failed members and one on a healthy member fit into 1.3 s.
    pub try_timeout: Duration,
    /// The cluster ID that an earlier client used, if any. It is kept if any endpoint belongs to that
    /// cluster. Another ID is accepted only if more than half of the endpoints report it and none reports a
    /// third.
    pub cluster: Option<u64>,
    /// The TLS settings for all members; `None` for plain connections.
    pub tls: Option<primacy_tls::Client>,
    /// The credentials, if etcd requires authentication.
    pub user: Option<User>,
}

impl Config {
    /// A configuration with these endpoints and the default timeout.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Config {
        Config {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            others: None,
            try_timeout: Duration::from_millis(400),
            cluster: None,
            tls: None,
            user: None,
        }
    }

    pub(crate) fn parse_endpoints(&self) -> Result<Vec<Endpoint>, ConfigError> {
        if self.endpoints.is_empty() {
            return Err(ConfigError::NoEndpoint);
        }
        if self.try_timeout.is_zero() {
            return Err(ConfigError::NoTime);
        }
        self.endpoints.iter().map(|text| self.endpoint(text)).collect()
    }

    /// Parses an address. If it has a scheme, the scheme must agree with the TLS settings.
    pub(crate) fn endpoint(&self, text: &str) -> Result<Endpoint, ConfigError> {
        let invalid = |reason: &'static str| ConfigError::Endpoint { text: text.to_owned(), reason };
        match (text.split_once("://"), &self.tls) {
            (Some(("https", address)), Some(_)) => address.parse(),
            (Some(("https", _)), None) => Err(invalid("uses https, but TLS is not configured")),
            (Some(("http", _)), Some(_)) => Err(invalid("must use https because TLS is configured")),
            (_, _) => text.parse(),
        }
    }
}

/// The credentials of an etcd user.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The password.
    pub password: String,
}

/// Omits the password, so that it cannot end up in a log.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_a_port_with_or_without_http() {
        for text in ["10.0.0.1:2379", "http://10.0.0.1:2379", "http://10.0.0.1:2379/"] {
            assert_eq!(text.parse::<Endpoint>().map(|e| e.to_string()), Ok("10.0.0.1:2379".to_owned()));
        }
        for text in ["etcd-1.example:2379", "[::1]:2379"] {
            assert_eq!(text.parse::<Endpoint>().map(|e| e.to_string()), Ok(text.to_owned()));
        }
    }

    #[test]
    fn rejects_invalid_endpoints_with_reason() {
        let reasons = [
            ("a", "the port is missing"),
            (":2379", "the host is missing"),
            ("a:2379/v3", "expected host:port without a path"),
            ("user@a:2379", "must not contain a user name"),
            ("", "expected host:port"),
            ("a:99999", "the port is missing"),
        ];
        for (text, reason) in reasons {
            let expected = ConfigError::Endpoint { text: text.to_owned(), reason };
            assert_eq!(text.parse::<Endpoint>(), Err(expected));
        }
    }

    #[test]
    fn https_endpoint_requires_tls() {
        let invalid = Config::new(["https://a:2379"]).parse_endpoints();
        assert!(matches!(
            invalid,
            Err(ConfigError::Endpoint { reason: "uses https, but TLS is not configured", .. })
        ));
    }

    #[test]
    fn requires_endpoint_and_nonzero_timeout() {
        assert_eq!(Config::new([""; 0]).parse_endpoints(), Err(ConfigError::NoEndpoint));
        let config = Config { try_timeout: Duration::ZERO, ..Config::new(["a:1"]) };
        assert_eq!(config.parse_endpoints(), Err(ConfigError::NoTime));
    }
}
