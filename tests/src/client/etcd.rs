//! A client for etcd's JSON gateway: finds and moves the etcd leader, and reads and deletes keys.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::http;
use crate::network::{Host, NODES, enter};

const PORT: u16 = 2379;
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// A client that connects to the lab's etcd members from one of its hosts.
#[derive(Clone, Debug)]
pub struct Etcd {
    /// The network namespace from which requests are sent.
    pub namespace: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    host: Host,
    id: String,
    leader: String,
}

impl Etcd {
    /// Waits until etcd has a leader, and returns its host.
    pub fn leader(&self) -> Result<Host> {
        let end = Instant::now() + Duration::from_secs(20);
        loop {
            if let Some(leader) = leader_among(&self.members()?) {
                return Ok(leader);
            }
            if Instant::now() > end {
                bail!("etcd has no leader");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until all members respond and a majority agrees on the leader.
    pub fn wait_until_complete(&self) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            let members = self.members()?;
            if members.len() == NODES.len() && leader_among(&members).is_some() {
                return Ok(());
            }
            if Instant::now() > end {
                bail!("only {} etcd members respond", members.len());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Transfers etcd's leadership to the member on host `to`.
    pub fn move_leader(&self, to: Host) -> Result<()> {
        let from = self.leader()?;
        if from == to {
            return Ok(());
        }
        let members = self.members()?;
        let target =
            members.iter().find(|member| member.host == to).with_context(|| format!("{to} has no etcd"))?;
        let body = json!({ "targetID": target.id });
        let path = "/v3/maintenance/transfer-leadership";
        let response = self.block_on(http::call(from, PORT, path, Some(&body), Duration::from_secs(5)))??;
        if response.code != 200 {
            bail!("etcd on {from} did not transfer leadership to {to}: {}", response.text);
        }
        let now = self.leader()?;
        if now != to { bail!("the etcd leader is {now} instead of {to}") } else { Ok(()) }
    }

    /// Deletes all keys with this prefix.
    pub fn delete_prefix(&self, prefix: &str) -> Result<()> {
        let response = self.range_request("/v3/kv/deleterange", prefix)?;
        if response.code != 200 { bail!("etcd did not delete {prefix}: {}", response.text) } else { Ok(()) }
    }

    fn range_request(&self, path: &str, prefix: &str) -> Result<http::Response> {
        let mut after = prefix.as_bytes().to_vec();
        // The exclusive end of the range. UTF-8 never contains the byte 0xff, so this cannot overflow.
        *after.last_mut().context("a prefix")? += 1;
        let body = json!({ "key": BASE64_STANDARD.encode(prefix.as_bytes()), "range_end": BASE64_STANDARD.encode(&after) });
        self.block_on(http::call(NODES[0], PORT, path, Some(&body), Duration::from_secs(5)))?
    }

    /// Returns all keys with this prefix and their values, as text.
    pub fn values(&self, prefix: &str) -> Result<Vec<(String, String)>> {
        let response = self.range_request("/v3/kv/range", prefix)?;
        let found = response.body["kvs"].as_array().cloned().unwrap_or_default();
        let text = |value: &serde_json::Value| -> Option<String> {
            String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
        };
        Ok(found.iter().filter_map(|kv| Some((text(&kv["key"])?, text(&kv["value"])?))).collect())
    }

    fn members(&self) -> Result<Vec<Member>> {
        self.block_on(async {
            let mut members = Vec::new();
            for host in NODES {
                let body = json!({});
                let response =
                    http::call(host, PORT, "/v3/maintenance/status", Some(&body), STATUS_TIMEOUT).await;
                let Ok(response) = response else { continue };
                let text = |value: &serde_json::Value| value.as_str().map(str::to_string);
                let id = text(&response.body["header"]["member_id"]);
                let leader = text(&response.body["leader"]);
                if let (Some(id), Some(leader)) = (id, leader) {
                    members.push(Member { host, id, leader });
                }
            }
            members
        })
    }

    /// Runs a future to completion on a thread in this client's network namespace.
    pub fn block_on<T: Send>(&self, work: impl Future<Output = T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let run = || -> Result<T> {
                enter(&self.namespace)?;
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                Ok(runtime.block_on(work))
            };
            scope.spawn(run).join().expect("the request thread does not panic")
        })
    }
}

/// The member that a majority reports as the leader, provided that it also responded.
fn leader_among(members: &[Member]) -> Option<Host> {
    members.iter().find_map(|candidate| {
        let votes = members.iter().filter(|member| member.leader == candidate.id).count();
        (votes > NODES.len() / 2).then_some(candidate.host)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(host: u8, leader: u8) -> Member {
        Member { host: Host(host), id: host.to_string(), leader: leader.to_string() }
    }

    #[test]
    fn leader_needs_a_majority() {
        assert_eq!(leader_among(&[member(1, 2), member(2, 2), member(3, 3)]), Some(Host(2)));
        assert_eq!(leader_among(&[member(1, 0), member(2, 0), member(3, 0)]), None);
        assert_eq!(leader_among(&[member(2, 2)]), None, "one member is not a majority");
    }
}
