//! Looks up DNS SRV records, which the C library's `getaddrinfo` cannot return.

use crate::config::Address;
use anyhow::{Context as _, anyhow, ensure};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// The time limit for one query to one server.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The name servers and search domains.
pub(super) struct Resolver {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried with the search domains first.
    ndots: usize,
}

impl Resolver {
    /// Reads `/etc/resolv.conf`. As in the C library, invalid lines are skipped.
    pub(super) fn system() -> Resolver {
        let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let (config, _) = resolv_conf::Config::parse_with_errors(&text);
        let servers = config.get_nameservers_or_local().into_iter();
        Resolver {
            servers: servers.map(|server| SocketAddr::new(server.into(), 53)).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
        }
    }

    /// The targets of the SRV records of `name`, by priority; empty if there are none.
    ///
    /// # Errors
    /// If no name server responds.
    pub(super) async fn targets(&mut self, name: &str) -> anyhow::Result<Vec<Address>> {
        let search = self.search.iter().filter(|_| !name.ends_with('.'));
        let mut names: Vec<_> = search.map(|domain| format!("{name}.{domain}")).collect();
        let position = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        for name in names {
            let targets = self.ask_servers(name.trim_end_matches('.')).await?;
            if !targets.is_empty() {
                return Ok(targets);
            }
        }
        Ok(Vec::new())
    }

    /// A server that fails moves to the end of the list, so that it delays only one query.
    async fn ask_servers(&mut self, name: &str) -> anyhow::Result<Vec<Address>> {
        let mut result = Err(anyhow!("no name server is configured"));
        // Each server gets a second attempt, because a datagram may be lost.
        for _ in 0..self.servers.len() * 2 {
            let server = self.servers[0];
            let answer = timeout(QUERY_TIMEOUT, ask(server, name)).await;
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

/// Returns `None` if the server refuses the query, as one without recursion does for a foreign name.
async fn ask(server: SocketAddr, name: &str) -> anyhow::Result<Option<Vec<Address>>> {
    let id: [u8; 2] = ring::rand::generate(&ring::rand::SystemRandom::new())
        .map_err(|_| anyhow!("no random numbers are available"))?
        .expose();
    let mut query = Packet::new_query(u16::from_be_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(Name::new(name)?, TYPE::SRV.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec()?;
    let mut response = over_udp(server, &query).await?;
    // A truncated response may end within a record, so only its header is read.
    if simple_dns::header_buffer::has_flags(&response, PacketFlag::TRUNCATION)? {
        response = over_tcp(server, &query).await?;
    }
    let response = Packet::parse(&response).context("invalid response")?;
    match response.rcode() {
        RCODE::NoError | RCODE::NameError => {}
        RCODE::Refused => return Ok(None),
        other => return Err(anyhow!("error {other:?} for {name}")),
    }
    let records = response.answers.iter().filter_map(|answer| match &answer.rdata {
        RData::SRV(srv) => Some((srv.priority, Address { host: srv.target.to_string(), port: srv.port })),
        _ => None,
    });
    // The target `.` says that the service is not offered.
    let mut records: Vec<_> =
        records.filter(|(_, target)| !["", "."].contains(&target.host.as_str())).collect();
    records.sort();
    Ok(Some(records.into_iter().map(|(_, target)| target).collect()))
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
