//! Whose requests may change something, by the address they come from (`restapi.allowlist`).

use super::{Answer, Api, PATIENCE};
use crate::store::directory::Member;
use axum::http::StatusCode;
use std::collections::BTreeSet;
use std::net::IpAddr;
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Where a request comes from.
#[derive(Clone, Copy, Debug)]
pub struct Origin(pub IpAddr);

/// All addresses that begin with these bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    first: IpAddr,
    bits: u8,
}

/// Who may change something.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    /// Whoever has an address in one of these.
    pub networks: Vec<Network>,
    /// Whoever has an address of one of these.
    pub hosts: Vec<String>,
    /// The members of the cluster.
    pub members: bool,
}

impl Network {
    /// Reads an address, or one with the number of bits that count behind a slash. None if it is neither.
    pub fn parse(text: &str) -> Option<Network> {
        let (address, bits) =
            text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let first: IpAddr = address.parse().ok()?;
        let all = if first.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Some(all), |bits| bits.parse().ok().filter(|bits| *bits <= all))?;
        Some(Network { first, bits })
    }

    /// Whether an address lies in it.
    pub fn contains(&self, address: IpAddr) -> bool {
        let differ = match (self.first, address) {
            (IpAddr::V4(first), IpAddr::V4(other)) => (first.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(first), IpAddr::V6(other)) => (first.to_bits() ^ other.to_bits()).leading_zeros(),
            (_, _) => return false,
        };
        differ >= u32::from(self.bits)
    }
}

impl Allowed {
    /// Whether it says nothing: then everybody may.
    fn is_everybody(&self) -> bool {
        self.networks.is_empty() && self.hosts.is_empty() && !self.members
    }
}

impl Api {
    /// Lets whoever asks from there change something, or refuses it.
    pub(super) async fn let_in(&self, origin: Option<Origin>) -> Result<(), Answer> {
        let allowed = &self.settings.rest.allowed;
        let refused = || Answer::text(StatusCode::FORBIDDEN, "Access is denied");
        if allowed.is_everybody() {
            return Ok(());
        }
        let Origin(address) = origin.ok_or_else(refused)?;
        if allowed.networks.iter().any(|network| network.contains(address)) {
            return Ok(());
        }
        let mut hosts: BTreeSet<String> = allowed.hosts.iter().cloned().collect();
        if allowed.members {
            hosts.extend(self.directory.lock().members.values().filter_map(Member::host));
        }
        match timeout(PATIENCE, is_one_of(hosts, address)).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(refused()),
        }
    }
}

/// Whether one of the hosts has this address. One that isn't known holds nobody up.
async fn is_one_of(hosts: BTreeSet<String>, address: IpAddr) -> bool {
    let has = |host: String| async move {
        match lookup_host((host.as_str(), 0)).await {
            Ok(mut found) => found.any(|one| one.ip().to_canonical() == address),
            Err(error) => {
                tracing::warn!(%error, "restapi.allowlist: {host} has no address");
                false
            }
        }
    };
    let mut asked: JoinSet<bool> = hosts.into_iter().map(has).collect();
    while let Some(answer) = asked.join_next().await {
        if answer.unwrap_or(false) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::api;

    #[test]
    fn a_network_has_the_addresses_that_begin_alike() {
        let has = |network: &str, address: &str| {
            Network::parse(network).expect("a network").contains(address.parse().expect("an address"))
        };
        assert!(has("10.1.0.0/16", "10.1.255.1") && !has("10.1.0.0/16", "10.2.0.1"));
        assert!(has("10.1.2.3", "10.1.2.3") && !has("10.1.2.3", "10.1.2.2"));
        assert!(has("0.0.0.0/0", "1.2.3.4") && !has("0.0.0.0/0", "::1"));
        assert!(has("fd00::/8", "fd12::1") && !has("fd00::/8", "fe80::1"));
        for wrong in ["10.1.0.0/33", "10.1.0.0/x", "::/129", "db1", "10.1/16", ""] {
            assert_eq!(Network::parse(wrong), None, "{wrong}");
        }
    }

    #[tokio::test]
    async fn who_is_on_the_list_may_change_something() {
        let asks = async |keys: &str, from: &str| {
            let api = api(keys);
            let member = Member { api_url: "http://127.0.0.7:8008/patroni".into(), ..Member::default() };
            api.directory.lock().members.insert("b".into(), member);
            api.let_in(Some(Origin(from.parse().expect("an address")))).await.is_ok()
        };
        assert!(asks("", "9.9.9.9").await, "there is no list");
        assert!(asks("allowlist: [10.0.0.0/8, localhost]", "10.3.2.1").await);
        assert!(asks("allowlist: [10.0.0.0/8, localhost]", "127.0.0.1").await, "by its name");
        assert!(!asks("allowlist: [10.0.0.0/8, localhost]", "9.9.9.9").await);
        assert!(!asks("allowlist: 10.0.0.0/8", "127.0.0.7").await);
        assert!(asks("allowlist: 10.0.0.0/8, allowlist_include_members: true", "127.0.0.7").await);
        assert!(!asks("allowlist_include_members: true", "9.9.9.9").await, "nobody but them");
        assert!(api("allowlist: 10.0.0.0/8").let_in(None).await.is_err());
    }
}
