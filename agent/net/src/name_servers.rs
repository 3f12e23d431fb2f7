//! Queries to the name servers, for SRV records, for addresses that the C library is slow to find, and to confirm deletions.

use anyhow::{Context as _, anyhow, ensure};
use futures_util::StreamExt as _;
use futures_util::future::{join, select_ok};
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The time limit for one query to one server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The C library ignores further servers (`MAXNS` in resolv.conf(5)).
const MAX_SERVERS: usize = 3;

/// The name servers and search domains.
#[derive(Debug)]
pub struct NameServers {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried with the search domains first.
    ndots: usize,
}

impl NameServers {
    /// Reads `/etc/resolv.conf`. As in the C library, invalid lines are skipped, and only the first three servers are used.
    pub fn system() -> NameServers {
        let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        NameServers::parse(&text, 53)
    }

    /// Reads `text` in the format of `resolv.conf`, for servers that listen on `port`.
    pub(crate) fn parse(text: &[u8], port: u16) -> NameServers {
        let (config, _) = resolv_conf::Config::parse_with_errors(text);
        let servers = config.get_nameservers_or_local().into_iter().take(MAX_SERVERS);
        NameServers {
            servers: servers.map(|server| SocketAddr::new(server.into(), port)).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
        }
    }

    /// The hosts and ports in the SRV records of `name`, by priority; empty if there are none.
    ///
    /// # Errors
    /// If no name server responds.
    pub async fn targets(&mut self, name: &str) -> anyhow::Result<Vec<(String, u16)>> {
        for name in self.candidates(name) {
            let mut targets = self.ask_servers(&name).await?;
            targets.sort();
            if !targets.is_empty() {
                return Ok(targets.into_iter().map(|(_, host, port)| (host, port)).collect());
            }
        }
        Ok(Vec::new())
    }

    /// Asks all servers at once, and returns the first answer that has addresses.
    pub(crate) async fn addresses(&self, host: &str) -> Option<Vec<IpAddr>> {
        let search = async |server| {
            for name in self.candidates(host) {
                let (v4, v6) =
                    join(ask(server, &name, TYPE::A, address), ask(server, &name, TYPE::AAAA, address)).await;
                let found: Vec<_> = [v4?, v6.unwrap_or_default()].into_iter().flatten().flatten().collect();
                if !found.is_empty() {
                    return Ok(found);
                }
            }
            Err(anyhow!("no address"))
        };
        // The list has the local host if no server is configured.
        let searches = select_ok(self.servers.iter().map(|server| Box::pin(search(*server))));
        Some(timeout(QUERY_TIMEOUT, searches).await.ok()?.ok()?.0)
    }

    /// Whether DNS states that `host` has no address. All servers are asked at once, but as in the C library, a server's answer
    /// counts only if those before it have failed.
    pub(crate) async fn confirm_absence(&self, host: &str) -> bool {
        let names = self.candidates(host);
        let mut answers = FuturesOrdered::new();
        for server in &self.servers {
            answers.push_back(timeout(QUERY_TIMEOUT, presence(*server, &names)));
        }
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Presence::Present) => return false,
                Ok(Presence::Absent) => return true,
                Ok(Presence::Unknown) | Err(_) => {}
            }
        }
        false
    }

    /// The full names that `name` may stand for, in the C library's order.
    fn candidates(&self, name: &str) -> Vec<String> {
        let search = self.search.iter().filter(|_| !name.ends_with('.'));
        let mut names: Vec<_> = search.map(|domain| format!("{name}.{domain}")).collect();
        let position = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        names.iter().map(|name| name.trim_end_matches('.').to_owned()).collect()
    }

    /// A server that fails moves to the end of the list, so that it delays only one query.
    async fn ask_servers(&mut self, name: &str) -> anyhow::Result<Vec<Target>> {
        let mut result = Err(anyhow!("no name server is configured"));
        // Each server gets a second attempt, because a datagram may be lost.
        for _ in 0..self.servers.len() * 2 {
            let server = self.servers[0];
            let answer = timeout(QUERY_TIMEOUT, ask(server, name, TYPE::SRV, target)).await;
            match answer.unwrap_or_else(|_| Err(anyhow!("no response"))) {
                Ok(Some(targets)) => return Ok(targets),
                Ok(None) => result = Ok(Vec::new()),
                Err(error) => result = result.map_err(|_| error.context(format!("name server {server}"))),
            }
            self.servers.rotate_left(1);
        }
        result
    }
}

/// What one server says about the addresses of a host.
enum Presence {
    /// It has an address.
    Present,
    /// Every query is answered with NXDOMAIN or without addresses.
    Absent,
    /// There is no address, but a query has failed or is refused.
    Unknown,
}

/// Asks `server` for the IPv4 and IPv6 addresses of all `names` at once.
async fn presence(server: SocketAddr, names: &[String]) -> Presence {
    let mut answers = FuturesUnordered::new();
    for name in names {
        answers.push(ask(server, name, TYPE::A, address));
        answers.push(ask(server, name, TYPE::AAAA, address));
    }
    let mut presence = Presence::Absent;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(found)) if found.is_empty() => {}
            Ok(Some(_)) => return Presence::Present,
            Ok(None) | Err(_) => presence = Presence::Unknown,
        }
    }
    presence
}

/// The priority, host and port of an SRV record.
type Target = (u16, String, u16);

fn target(record: &RData<'_>) -> Option<Target> {
    let RData::SRV(srv) = record else { return None };
    let host = srv.target.to_string();
    // The target `.` says that the service is not offered.
    (!["", "."].contains(&host.as_str())).then_some((srv.priority, host, srv.port))
}

fn address(record: &RData<'_>) -> Option<IpAddr> {
    match record {
        RData::A(v4) => Some(Ipv4Addr::from(v4.address).into()),
        RData::AAAA(v6) => Some(Ipv6Addr::from(v6.address).into()),
        _ => None,
    }
}

/// Returns `None` if the server refuses the query or refers to other servers, as one without recursion does for a foreign name.
async fn ask<T>(
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    read: fn(&RData<'_>) -> Option<T>,
) -> anyhow::Result<Option<Vec<T>>> {
    let id: [u8; 2] = ring::rand::generate(&ring::rand::SystemRandom::new())
        .map_err(|_| anyhow!("no random numbers are available"))?
        .expose();
    let mut query = Packet::new_query(u16::from_be_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(Name::new(name)?, kind.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec()?;
    let mut response = over_udp(server, &query).await?;
    // A truncated response may end within a record, so only its header is read.
    if simple_dns::header_buffer::has_flags(&response, PacketFlag::TRUNCATION)? {
        response = over_tcp(server, &query).await?;
    }
    let response = Packet::parse(&response).context("invalid response")?;
    let is_informed = response.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        || response.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match response.rcode() {
        RCODE::NoError if response.answers.is_empty() && !is_informed => return Ok(None),
        RCODE::NoError | RCODE::NameError => {}
        RCODE::Refused => return Ok(None),
        other => return Err(anyhow!("error {other:?} for {name}")),
    }
    Ok(Some(response.answers.iter().filter_map(|answer| read(&answer.rdata)).collect()))
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> anyhow::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = [0; 4_096];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // The first two bytes are the ID.
        if buffer[..length].starts_with(&query[..2]) {
            return Ok(buffer[..length].to_vec());
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&u16::try_from(query.len())?.to_be_bytes(), query].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    ensure!(response.starts_with(&query[..2]), "the response belongs to another query");
    Ok(response)
}
