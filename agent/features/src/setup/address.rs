//! Chooses and checks the address at which other members reach this host.

use anyhow::{Context as _, bail, ensure};
use primacy_member::settings::is_host;
use primacy_os::network::{self, Route};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _, UdpSocket};

/// Checks that `text` names this host. Returns its canonical spelling and its IP address.
pub(super) fn check(text: &str) -> anyhow::Result<(String, IpAddr)> {
    let host = text.trim_matches(['[', ']']);
    ensure!(
        is_host(host),
        "--address: expected an IP address or a host name, without a port; found {text:?}"
    );
    let mut resolved =
        (host, 0).to_socket_addrs().with_context(|| format!("--address: could not resolve {host}"))?;
    let is_local = |ip: &IpAddr| !ip.is_unspecified() && UdpSocket::bind((*ip, 0)).is_ok();
    let ip = resolved.by_ref().map(|socket| socket.ip()).find(is_local);
    let ip = ip.with_context(|| {
        format!("--address: {host} is not an address of this host; `ip address` lists them")
    })?;
    if host.parse::<IpAddr>().is_ok() {
        return Ok((ip.to_string(), ip));
    }
    // Debian maps the host's own name to 127.0.1.1.
    ensure!(
        !ip.is_loopback() || host == "localhost",
        "--address: {host} resolves to {ip} on this host, which other hosts cannot reach; correct /etc/hosts, or pass \
         an IP address"
    );
    Ok((host.to_owned(), ip))
}

/// The IPv4 address of the interface with the default route, or else the host's only one.
pub(super) fn detect() -> anyhow::Result<IpAddr> {
    let (address, reason) = choose(&network::routes(), network::local_addresses())?;
    note!("using the address {address}, {reason}; --address selects another");
    Ok(address.into())
}

fn choose(routes: &[Route], mut all: BTreeSet<Ipv4Addr>) -> anyhow::Result<(Ipv4Addr, String)> {
    let default = routes.iter().filter(|route| route.mask.is_unspecified()).min_by_key(|route| route.metric);
    let interface_of = |address: &Ipv4Addr| {
        let matching = routes
            .iter()
            .filter(|route| !route.mask.is_unspecified() && address & route.mask == route.network);
        matching.max_by_key(|route| route.mask).map(|route| &route.interface)
    };
    all.retain(|address| !address.is_loopback() && !address.is_link_local());
    // An address with a /32 prefix, as some cloud providers assign it, has no route of its own.
    for interface in default.into_iter().flat_map(|route| [Some(&route.interface), None]) {
        match all.iter().filter(|address| interface_of(address) == interface).collect::<Vec<_>>()[..] {
            [] => {}
            [only] => return Ok((*only, "which belongs to the default route".to_owned())),
            _ => break,
        }
    }
    match all.iter().map(ToString::to_string).collect::<Vec<_>>()[..] {
        [] => bail!("this host has no IPv4 address besides loopback; pass --address"),
        [ref only] => Ok((only.parse()?, "the only one of this host".to_owned())),
        ref several => {
            bail!(
                "this host has several addresses ({}); pass the one for the cluster with --address",
                several.join(", ")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `routes` are the interface, the network and the prefix length.
    fn chosen(routes: &[(&str, &str, u32)], addresses: &[&str]) -> String {
        let route = |(interface, network, length): &(&str, &str, u32)| Route {
            interface: (*interface).to_owned(),
            network: network.parse().expect("a network"),
            mask: u32::MAX.checked_shl(32 - length).unwrap_or(0).into(),
            metric: 0,
        };
        let addresses = ["127.0.0.1"].iter().chain(addresses).map(|text| text.parse().expect("an address"));
        choose(&routes.iter().map(route).collect::<Vec<_>>(), addresses.collect())
            .map_or_else(|error| error.to_string(), |(address, _)| address.to_string())
    }

    #[test]
    fn prefers_the_default_route_and_never_guesses() {
        let default = ("eth0", "0.0.0.0", 0);
        let lan = ("eth0", "10.0.0.0", 24);
        let docker = ("docker0", "172.17.0.0", 16);
        assert_eq!(chosen(&[default, lan, docker], &["172.17.0.1", "10.0.0.5"]), "10.0.0.5");
        assert_eq!(chosen(&[default, docker], &["172.17.0.1", "10.0.0.5"]), "10.0.0.5");
        assert_eq!(chosen(&[lan], &["10.0.0.5"]), "10.0.0.5");
        assert!(chosen(&[default, lan], &["10.0.0.5", "10.0.0.100"]).contains("(10.0.0.5, 10.0.0.100)"));
        assert!(chosen(&[lan, docker], &["172.17.0.1", "10.0.0.5"]).contains("several"));
        assert!(chosen(&[], &[]).contains("no IPv4 address"));
    }
}
