//! `restapi.allowlist`: the clients that may send requests that change something.

use super::errors::Errors;
use super::keys;
use ipnet::IpNet;
use std::net::IpAddr;

/// The permitted clients. If nothing is listed, all clients are permitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowlist {
    /// Permitted networks and single addresses.
    pub networks: Vec<IpNet>,
    /// Permitted host names, which are resolved for each request.
    pub hosts: Vec<String>,
    /// Whether the cluster's members are permitted.
    pub members: bool,
}

pub(super) fn config(given: &keys::Restapi, errors: &mut Errors) -> Allowlist {
    let members = given.allowlist_include_members();
    let mut allowlist = Allowlist { members, ..Allowlist::default() };
    for text in given.allowlist.clone().map(keys::OneOrMany::list).unwrap_or_default() {
        let is_host_name =
            text.contains(|letter: char| letter.is_ascii_alphabetic()) && !text.contains(['/', ' ', ':']);
        match parse_network(&text) {
            Some(network) => allowlist.networks.push(network),
            None if is_host_name => allowlist.hosts.push(text),
            None => errors.push(format!(
                "restapi.allowlist: expected an IP address, a network such as 10.0.0.0/8 or a host name, found {text:?}"
            )),
        }
    }
    allowlist
}

/// Parses a network in CIDR notation, or a single address.
fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_networks_and_single_addresses() {
        let contains = |network: &str, address: &str| {
            parse_network(network)
                .expect("a network")
                .contains(&address.parse::<IpAddr>().expect("an address"))
        };
        assert!(contains("10.1.0.0/16", "10.1.255.1") && !contains("10.1.0.0/16", "10.2.0.1"));
        assert!(contains("10.1.2.3", "10.1.2.3") && !contains("10.1.2.3", "10.1.2.2"));
        assert!(contains("0.0.0.0/0", "1.2.3.4") && !contains("0.0.0.0/0", "::1"));
        assert!(contains("fd00::/8", "fd12::1") && !contains("fd00::/8", "fe80::1"));
        for invalid in ["10.1.0.0/33", "10.1.0.0/x", "::/129", "db1", "10.1/16", ""] {
            assert_eq!(parse_network(invalid), None, "{invalid}");
        }
    }
}
