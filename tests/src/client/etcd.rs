//! A client for etcd's JSON gateway: reports the members' status, moves the leader, and reads and changes keys.
//! [`other_stores`] does the same for Consul and ZooKeeper.

mod other_stores;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use self::other_stores::Request;
use super::http::{self, Http};
use crate::lab::Lab;
use crate::lab::shell::{poll, poll_until};
use crate::network::{CLIENT, Host, NODES, enter};
use crate::system::stores::Store;

const PORT: u16 = 2379;
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The seconds within which etcd must have a leader or all its members. Managed members join one at a time.
const RECOVERY_TIMEOUT: u64 = 90;

/// A client that connects to the lab's etcd members from one of its hosts.
#[derive(Clone, Debug)]
pub struct Etcd {
    /// The network namespace from which requests are sent.
    pub namespace: PathBuf,
    /// The HTTP client.
    pub http: Http,
    /// The store that the lab runs.
    pub store: Store,
    /// The name of the lab.
    pub lab: String,
}

/// A member's report about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's host.
    pub host: Host,
    /// The member's ID.
    pub id: u64,
    /// The ID of the leader that it follows, or 0.
    pub leader: u64,
    /// Its Raft term.
    pub term: u64,
    /// Whether it replicates without voting.
    pub is_learner: bool,
    /// The revision of the key-value store.
    pub revision: u64,
    /// The size of its database file, in bytes.
    pub db_size: u64,
}

impl Etcd {
    /// A client on the client host.
    pub fn new(lab: &Lab) -> Result<Etcd> {
        Ok(Etcd {
            namespace: lab.namespace(CLIENT)?,
            http: Http::new(lab),
            store: lab.store(),
            lab: lab.name.clone(),
        })
    }

    /// Waits until etcd has a leader, and returns its host.
    pub fn leader(&self) -> Result<Host> {
        poll("an etcd leader", RECOVERY_TIMEOUT, || Ok(leader_among(&self.members()?)))
    }

    /// Waits until all nodes have a voting member and these agree on the leader.
    pub(crate) fn wait_until_complete(&self) -> Result<()> {
        let mut members = Vec::new();
        let result = poll_until("etcd is complete", RECOVERY_TIMEOUT, || {
            members = self.members()?;
            let follows = |member: &Member| !member.is_learner && member.leader == members[0].leader;
            Ok(members.len() == NODES.len()
                && members.iter().all(follows)
                && leader_among(&members).is_some())
        });
        result.with_context(|| format!("etcd has the members {members:?}"))
    }

    /// Moves etcd's leader onto `host` if `colocated` is true, and away from it otherwise.
    pub(crate) fn place_leader(&self, host: Host, colocated: bool) -> Result<()> {
        if (self.leader()? == host) == colocated {
            return Ok(());
        }
        self.move_leader(if colocated { host } else { host.others()[0] })
    }

    /// Transfers etcd's leadership to the member on host `to`.
    pub fn move_leader(&self, to: Host) -> Result<()> {
        let from = self.leader()?;
        if from == to {
            return Ok(());
        }
        if self.store != Store::Etcd {
            return self.elect(from, to);
        }
        let members = self.members()?;
        let target =
            members.iter().find(|member| member.host == to).with_context(|| format!("{to} has no etcd"))?;
        let body = json!({ "targetID": target.id.to_string() });
        let path = "/v3/maintenance/transfer-leadership";
        let response =
            self.block_on(self.http.call(from, PORT, path, Some(&body), Duration::from_secs(5)))??;
        if response.code != 200 {
            bail!("etcd on {from} did not transfer leadership to {to}: {}", response.text);
        }
        let now = self.leader()?;
        if now != to { bail!("the etcd leader is {now} instead of {to}") } else { Ok(()) }
    }

    /// Deletes all keys with this prefix.
    pub(crate) fn delete_prefix(&self, prefix: &str) -> Result<()> {
        if self.store != Store::Etcd {
            return self.request(prefix, Request::DeleteAll).map(drop);
        }
        let response = self.range_request("/v3/kv/deleterange", prefix)?;
        if response.code != 200 { bail!("etcd did not delete {prefix}: {}", response.text) } else { Ok(()) }
    }

    fn range_request(&self, path: &str, prefix: &str) -> Result<http::Response> {
        let mut after = prefix.as_bytes().to_vec();
        // The exclusive end of the range. UTF-8 never contains the byte 0xff, so this cannot overflow.
        *after.last_mut().context("a prefix")? += 1;
        let body = json!({ "key": BASE64_STANDARD.encode(prefix.as_bytes()), "range_end": BASE64_STANDARD.encode(&after) });
        self.block_on(self.http.call(NODES[0], PORT, path, Some(&body), Duration::from_secs(5)))?
    }

    /// Returns all keys with this prefix and their values, as text.
    pub fn values(&self, prefix: &str) -> Result<Vec<(String, String)>> {
        if self.store != Store::Etcd {
            return self.request(prefix, Request::List);
        }
        let response = self.range_request("/v3/kv/range", prefix)?;
        let found = response.body["kvs"].as_array().cloned().unwrap_or_default();
        let text = |value: &serde_json::Value| -> Option<String> {
            String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
        };
        Ok(found.iter().filter_map(|kv| Some((text(&kv["key"])?, text(&kv["value"])?))).collect())
    }

    /// Writes a key through the member on `host`.
    pub fn put(&self, host: Host, key: &str, value: &[u8]) -> Result<()> {
        if self.store != Store::Etcd {
            return self.request(key, Request::Put(value)).map(drop);
        }
        let body = json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) });
        let response =
            self.block_on(self.http.call(host, PORT, "/v3/kv/put", Some(&body), Duration::from_secs(5)))??;
        if response.code != 200 { bail!("etcd did not write {key}: {}", response.text) } else { Ok(()) }
    }

    /// The sorted names in the member list of the member on `host`.
    pub(crate) fn member_names(&self, host: Host) -> Result<Vec<String>> {
        let (path, body) = ("/v3/cluster/member/list", json!({}));
        let response =
            self.block_on(self.http.call(host, PORT, path, Some(&body), Duration::from_secs(5)))??;
        let members = response.body["members"].as_array().with_context(|| response.text.clone())?;
        let mut names: Vec<String> =
            members.iter().map(|it| it["name"].as_str().unwrap_or("").into()).collect();
        names.sort();
        Ok(names)
    }

    /// The mean duration of the write-ahead log's fsync calls since the member on `host` started.
    pub(crate) fn mean_fsync(&self, host: Host) -> Result<Duration> {
        let metrics =
            self.block_on(self.http.call(host, PORT, "/metrics", None, Duration::from_secs(5)))??.text;
        let value = |suffix: &str| -> Result<f64> {
            let name = format!("etcd_disk_wal_fsync_duration_seconds_{suffix} ");
            Ok(metrics.lines().find_map(|line| line.strip_prefix(&name)).context(name.clone())?.parse()?)
        };
        Ok(Duration::from_secs_f64(value("sum")? / value("count")?.max(1.0)))
    }

    /// The member on `host`.
    pub fn member(&self, host: Host) -> Result<Member> {
        self.block_on(status(&self.http, host))?
            .with_context(|| format!("the etcd of {host} does not respond"))
    }

    /// The members that respond.
    pub fn members(&self) -> Result<Vec<Member>> {
        if self.store != Store::Etcd {
            return self.block_on(other_stores::members(self.store));
        }
        self.block_on(async {
            let mut members = Vec::new();
            for host in NODES {
                members.extend(status(&self.http, host).await);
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

async fn status(http: &Http, host: Host) -> Option<Member> {
    let response = http.call(host, PORT, "/v3/maintenance/status", Some(&json!({})), STATUS_TIMEOUT).await;
    let body = response.ok()?.body;
    // The gateway writes 64-bit numbers as strings, and omits those that are zero.
    let number = |value: &serde_json::Value| value.as_str()?.parse().ok();
    Some(Member {
        host,
        id: number(&body["header"]["member_id"])?,
        leader: number(&body["leader"]).unwrap_or(0),
        term: number(&body["raftTerm"]).unwrap_or(0),
        is_learner: body["isLearner"] == true,
        revision: number(&body["header"]["revision"]).unwrap_or(0),
        db_size: number(&body["dbSize"]).unwrap_or(0),
    })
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
        let (id, leader) = (host.into(), leader.into());
        Member { host: Host(host), id, leader, term: 2, is_learner: false, revision: 1, db_size: 0 }
    }

    #[test]
    fn leader_needs_a_majority() {
        assert_eq!(leader_among(&[member(1, 2), member(2, 2), member(3, 3)]), Some(Host(2)));
        assert_eq!(leader_among(&[member(1, 0), member(2, 0), member(3, 0)]), None);
        assert_eq!(leader_among(&[member(2, 2)]), None, "one member is not a majority");
    }
}
