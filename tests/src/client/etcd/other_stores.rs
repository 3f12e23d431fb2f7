//! What the lab's [store client](Etcd) does differently on Consul and ZooKeeper.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Etcd, Member, STATUS_TIMEOUT};
use crate::client::http;
use crate::host::Service;
use crate::host::store::PORTS;
use crate::lab::Lab;
use crate::network::{CLIENT, Host, NODES};
use crate::system::processes::{Signal, Target};
use crate::system::stores::Store;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the failsafe grants from a restart of the store can delay a failover, with a margin.
const SETTLE_TIME: Duration = Duration::from_secs(12);

fn address(host: Host) -> String {
    format!("{}:{}", host.address(), PORTS[0])
}

/// The servers that respond. A server's ID is the number of its host.
pub(super) async fn members(store: Store) -> Vec<Member> {
    let mut answers = Vec::new();
    for host in NODES {
        let answer = async {
            if store == Store::Consul {
                return Ok(http::send(&address(host), "GET", "/v1/status/leader", None, None).await?.text);
            }
            let (mut stream, mut text) = (TcpStream::connect(address(host)).await?, String::new());
            stream.write_all(b"srvr").await?;
            stream.read_to_string(&mut text).await?;
            anyhow::Ok(text)
        };
        answers
            .extend(timeout(STATUS_TIMEOUT, answer).await.ok().and_then(Result::ok).map(|text| (host, text)));
    }
    let elected = answers.iter().find(|(_, text)| text.contains("Mode: leader")).map(|(host, _)| *host);
    let member = |(host, text): &(Host, String)| {
        let named = NODES.into_iter().find(|node| text.starts_with(&format!("\"{}:", node.address())));
        let leader =
            named.or(elected.filter(|_| text.contains("Mode: "))).map_or(0, |leader| leader.0.into());
        Member { host: *host, id: host.0.into(), leader, term: 0, is_learner: false, revision: 0, db_size: 0 }
    };
    answers.iter().map(member).collect()
}

/// A request for keys.
#[derive(Clone, Copy)]
pub(super) enum Request<'a> {
    List,
    DeleteAll,
    Put(&'a [u8]),
}

impl Etcd {
    /// Makes `to` the leader. Neither store can transfer its leadership, so `to` is left as the only running server with all writes.
    pub(super) fn elect(&self, leader: Host, to: Host) -> Result<()> {
        let lab = Lab::find(&self.lab)?;
        let third = NODES.into_iter().find(|host| ![leader, to].contains(host)).context("a third server")?;
        for host in [third, leader] {
            lab.set_enabled(host, Service::Etcd, false)?;
            lab.signal(host, &[Target::Etcd], Signal::Kill)?;
            // The primary's heartbeats leave the third server behind.
            sleep(Duration::from_secs(if host == third { 3 } else { 0 }));
        }
        lab.set_enabled(third, Service::Etcd, true)?;
        self.leader()?;
        lab.set_enabled(leader, Service::Etcd, true)?;
        self.wait_until_complete()?;
        sleep(SETTLE_TIME);
        let elected = self.leader()?;
        ensure!(elected == to, "the leader of {} is {elected} instead of {to}", self.store.name());
        Ok(())
    }

    /// Applies `request` to the keys that begin with `path`, on the first server that accepts it. Only a list returns any.
    pub(super) fn request(&self, path: &str, request: Request) -> Result<Vec<(String, String)>> {
        let on = |host| {
            self.block_on(async {
                match self.store {
                    Store::Consul => timeout(REQUEST_TIMEOUT, on_consul(host, path, request)).await?,
                    _ => timeout(REQUEST_TIMEOUT, on_zookeeper(host, path, request)).await?,
                }
            })?
        };
        on(CLIENT).or_else(|_| on(NODES[0]))
    }
}

async fn on_consul(host: Host, path: &str, request: Request<'_>) -> Result<Vec<(String, String)>> {
    let (method, options, body) = match request {
        Request::List => ("GET", "?recurse", None),
        Request::DeleteAll => ("DELETE", "?recurse", None),
        Request::Put(value) => ("PUT", "", Some(String::from_utf8(value.to_vec())?)),
    };
    let response = http::send(&address(host), method, &format!("/v1/kv{path}{options}"), None, body).await?;
    ensure!([200, 404].contains(&response.code), "Consul answers: {}", response.text);
    let pair = |pair: &serde_json::Value| {
        let value = BASE64_STANDARD.decode(pair["Value"].as_str().unwrap_or_default()).ok()?;
        Some((format!("/{}", pair["Key"].as_str()?), String::from_utf8(value).ok()?))
    };
    Ok(response.body.as_array().into_iter().flatten().filter_map(pair).collect())
}

#[cfg(not(feature = "full"))]
async fn on_zookeeper(_: Host, _: &str, _: Request<'_>) -> Result<Vec<(String, String)>> {
    anyhow::bail!("the demo's build has no ZooKeeper client")
}

#[cfg(feature = "full")]
async fn on_zookeeper(host: Host, path: &str, request: Request<'_>) -> Result<Vec<(String, String)>> {
    use zookeeper_client::{Client, Error};
    let client = Client::connector().with_fail_eagerly().connect(&address(host)).await?;
    if let Request::Put(value) = request {
        client.set_data(path, value, None).await?;
        return Ok(Vec::new());
    }
    let (mut found, mut pending) = (Vec::new(), vec![path.trim_end_matches('/').to_owned()]);
    while let Some(node) = pending.pop() {
        let children = match client.list_children(if node.is_empty() { "/" } else { &node }).await {
            Err(Error::NoNode) => continue,
            children => children?,
        };
        pending.extend(children.iter().map(|name| format!("{node}/{name}")).filter(|it| it != "/zookeeper"));
        if let Ok((value, _)) = client.get_data(&node).await {
            found.push((node, String::from_utf8_lossy(&value).into_owned()));
        }
    }
    if let Request::DeleteAll = request {
        let mut transaction = client.new_multi_writer();
        found.drain(..).rev().try_for_each(|(node, _)| transaction.add_delete(&node, None))?;
        transaction.commit().await?;
    }
    Ok(found)
}
