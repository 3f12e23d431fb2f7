//! Whose requests may change something, by the address they come from (`restapi.allowlist`).

use super::{Answer, Api, PATIENCE};
use crate::config::Allowlist as Allowed;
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

impl Allowed {
    /// Whether it says nothing: then everybody may.
    fn is_everybody(&self) -> bool {
        self.networks.is_empty() && self.hosts.is_empty() && !self.members
    }
}

impl Api {
    /// Lets whoever asks from there change something, or refuses it.
    pub(super) async fn let_in(&self, origin: Option<Origin>) -> Result<(), Answer> {
        let allowed = &self.settings.rest.allowlist;
        let refused = || Answer::text(StatusCode::FORBIDDEN, "Access is denied");
        if allowed.is_everybody() {
            return Ok(());
        }
        let Origin(address) = origin.ok_or_else(refused)?;
        if allowed.networks.iter().any(|network| network.contains(&address)) {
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
