//! Gives libpq the addresses that the agent knows. Its own lookups keep no earlier answer and cannot be interrupted, so a lost name
//! server would delay every connection, and a promotion that waits for the WAL receiver to exit.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

/// The time limit for finding an address that responds.
const LOCATE_TIMEOUT: Duration = Duration::from_millis(500);

fn is_name(host: &str) -> bool {
    !host.is_empty() && !host.starts_with(['/', '@']) && host.parse::<IpAddr>().is_err()
}

/// Updates the addresses of `host`, and moves one that responds to the front, because libpq tries them one at a time.
pub(crate) async fn locate(host: &str, port: u16) {
    let search = async {
        if is_name(host) && primacy_net::resolve(host, port).await.is_ok_and(|all| all.len() > 1) {
            drop(primacy_net::connect_responsive(host, port).await);
        }
    };
    drop(timeout(LOCATE_TIMEOUT, search).await);
}

/// Adds `hostaddr` to keywords whose `host` has names. TLS and Kerberos still verify `host`.
pub(crate) fn added(mut keywords: Vec<(&'static str, String)>) -> Vec<(&'static str, String)> {
    let position = |key| keywords.iter().position(|(other, _)| *other == key);
    let (Some(hosts), Some(ports), None) = (position("host"), position("port"), position("hostaddr")) else {
        return keywords;
    };
    if !keywords[hosts].1.split(',').any(is_name) {
        return keywords;
    }
    let mut servers = Vec::new();
    for (host, port) in keywords[hosts].1.split(',').zip(keywords[ports].1.split(',').cycle()) {
        let mut known = primacy_net::known(host, port.parse().unwrap_or_default());
        known.retain(|it| {
            !primacy_net::is_withdrawn(host) && !matches!(it, SocketAddr::V6(v6) if v6.scope_id() != 0)
        });
        // libpq resolves a host whose address is empty.
        let addresses = known.iter().map(|it| it.ip().to_string()).chain(known.is_empty().then(String::new));
        servers.extend(addresses.map(|address| [host.to_owned(), port.to_owned(), address]));
    }
    let list = |column: usize| Vec::from_iter(servers.iter().map(|server| server[column].as_str())).join(",");
    keywords[hosts].1 = list(0);
    keywords[ports].1 = list(1);
    keywords.push(("hostaddr", list(2)));
    keywords
}
