//! Asks the holder of the lease for a sign of life, where a node wants one: where commits wait for others, silence counts.
//!
//! An agent or a PostgreSQL that takes a connection and then answers anything, or ends it, lives. The kernel alone takes
//! connections, too, for those that hang.

use crate::host::clock::now;
use crate::store::directory::Member;
use futures_util::StreamExt as _;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use primacy_core::{Epoch, ProbeResult};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The pause before each question.
const PAUSE: Duration = Duration::from_millis(100);

/// Between two looks at whether there is one to ask. Beats that are a little late are no reason.
const LOOK: Duration = Duration::from_millis(50);

/// So long may an answer take, from wherever it comes: what is left then of the time after which a silent holder is replaced. A packet
/// may get lost, so it is asked three times meanwhile.
const PATIENCE: Duration = Duration::from_millis(400);

/// So long a look-up of a name may take, before the last place counts.
const LOOK_UP: Duration = Duration::from_millis(300);

/// Any REST interface answers this, also one that wants TLS.
const LIVES: &[u8] = b"HEAD /liveness HTTP/1.0\r\n\r\n";

/// PostgreSQL is asked whether it speaks TLS, and says yes or no before it looks at anything else.
const SPEAKS_TLS: &[u8] = &[0, 0, 0, 8, 4, 210, 22, 47];

/// Where members were found last. Name servers may be gone with the host that is asked about, or with the store.
#[derive(Default)]
pub struct DnsCache(RefCell<BTreeMap<(String, u16), Place>>);

#[derive(Default)]
struct Place {
    found: Vec<SocketAddr>,
    /// A look-up that takes long. Another one at the same time wouldn't be quicker.
    looking: Option<JoinHandle<Vec<SocketAddr>>>,
}

impl DnsCache {
    /// Waits until there is a holder to ask, asks it, and says what came of it.
    pub async fn contact(&self, holder: impl Fn() -> Option<(Epoch, Member)>) -> ProbeResult {
        sleep(PAUSE).await;
        loop {
            let Some((epoch, holder)) = holder() else {
                sleep(LOOK).await;
                continue;
            };
            if let Some(places) = self.of(&holder).await {
                let asked = now();
                let answered = lives(places).await;
                return ProbeResult { epoch, asked, answered };
            }
            // Of whom nothing is known, nothing can be said.
            sleep(PAUSE).await;
        }
    }

    /// Where the agent and the PostgreSQL of a member are; none if neither is known.
    async fn of(&self, member: &Member) -> Option<[Vec<SocketAddr>; 2]> {
        let (agent, postgres) = join(self.find(member.agent_address()), self.find(member.address())).await;
        (!agent.is_empty() || !postgres.is_empty()).then_some([agent, postgres])
    }

    /// All places that this address stands for: whoever is there may listen at one of them only.
    pub async fn find(&self, address: Option<(String, u16)>) -> Vec<SocketAddr> {
        let Some(address) = address else { return Vec::new() };
        let looking = self.0.borrow_mut().get_mut(&address).and_then(|place| place.looking.take());
        let mut looking = looking.unwrap_or_else(|| tokio::spawn(look_up(address.clone())));
        let found = timeout(LOOK_UP, &mut looking).await;
        let mut all = self.0.borrow_mut();
        let place = all.entry(address).or_default();
        match found {
            Ok(Ok(found)) if !found.is_empty() => place.found = found,
            Ok(_) => {}
            Err(_) => place.looking = Some(looking),
        }
        place.found.clone()
    }
}

async fn look_up(address: (String, u16)) -> Vec<SocketAddr> {
    lookup_host(address).await.into_iter().flatten().collect()
}

async fn lives([agent, postgres]: [Vec<SocketAddr>; 2]) -> bool {
    // PostgreSQL's log may tell of each question.
    let questions = [(0, &agent, LIVES), (130, &agent, LIVES), (300, &agent, LIVES)];
    let questions = questions.into_iter().chain([(80, &postgres, SPEAKS_TLS), (250, &postgres, SPEAKS_TLS)]);
    let questions = questions.flat_map(|(late, places, question)| {
        places.iter().map(move |place| async move {
            sleep(Duration::from_millis(late)).await;
            answers(*place, question).await.is_some()
        })
    });
    let answers: FuturesUnordered<_> = questions.collect();
    timeout(PATIENCE, answers.any(ready)).await.unwrap_or(false)
}

/// Whether a PostgreSQL server replies at one of these addresses. The caller limits the time.
pub async fn postgres_answers(places: Vec<SocketAddr>) -> bool {
    let replies: FuturesUnordered<_> = places.into_iter().map(|place| answers(place, SPEAKS_TLS)).collect();
    replies.any(|reply| ready(reply.is_some())).await
}

async fn answers(place: SocketAddr, question: &[u8]) -> Option<()> {
    let mut stream = TcpStream::connect(place).await.ok()?;
    // Whoever ends the connection has seen it.
    if stream.write_all(question).await.is_ok() {
        drop(stream.read(&mut [0]).await);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    async fn listening() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        (listener, port)
    }

    /// Asks a member with these ports of its agent and its PostgreSQL. Nobody listens on port 1.
    async fn ask(agent: u16, postgres: u16) -> bool {
        let (conn_url, api_url) = (
            format!("postgres://127.0.0.1:{postgres}/postgres"),
            format!("http://127.0.0.1:{agent}/patroni"),
        );
        let member = Member { conn_url, api_url, ..Member::default() };
        DnsCache::default().contact(|| Some((Epoch(2), member.clone()))).await.answered
    }

    /// Takes connections, and ends each at once.
    async fn takes(listener: &TcpListener) {
        loop {
            drop(listener.accept().await);
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn an_agent_or_a_postgresql_that_takes_connections_lives() {
        let (listener, port) = listening().await;
        tokio::select! {
            () = takes(&listener) => unreachable!(),
            () = async {
                assert!(ask(port, 1).await);
                assert!(ask(1, port).await);
                assert!(!ask(1, 1).await);
            } => {}
        }
    }

    /// As `localhost` often is two places.
    #[tokio::test(flavor = "current_thread")]
    async fn whoever_listens_at_one_of_its_addresses_only_lives() {
        let (listener, port) = listening().await;
        let nowhere: SocketAddr = "127.0.0.1:1".parse().expect("an address");
        let places = vec![nowhere, SocketAddr::from(([127, 0, 0, 1], port))];
        tokio::select! {
            () = takes(&listener) => unreachable!(),
            () = async {
                assert!(lives([places.clone(), vec![]]).await);
                assert!(lives([vec![], places]).await);
                assert!(!lives([vec![nowhere], vec![nowhere]]).await);
            } => {}
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn who_hangs_is_silent_though_the_kernel_takes_connections() {
        let (_listener, port) = listening().await;
        assert!(!ask(port, port).await);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_name_that_nobody_knows_is_no_sign_of_silence() {
        let member =
            || Member { api_url: "http://nobody.invalid:8008/patroni".to_owned(), ..Member::default() };
        let question = || Some((Epoch(2), member()));
        let places = DnsCache::default();
        let said = timeout(Duration::from_secs(2), places.contact(question)).await;
        assert!(said.is_err(), "{said:?}");
    }
}
