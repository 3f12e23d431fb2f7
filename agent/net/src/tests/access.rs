//! Access decisions and deletions, with mock name servers on loopback. The tests supply the C library's results.

use super::{Answer, answer, at, lookup};
use crate::lookup::Sources;
use crate::names::{FRESH, await_access, start_lookup};
use crate::table::{ACCESS_PATIENCE, OUTAGE_MEMORY, entry};
use crate::{NameServers, is_withdrawn, known, resolve_for_access};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, fs, io, process, thread};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

/// How a mock name server replies.
#[derive(Clone, Copy, Debug)]
enum Reply {
    NoSuchName,
    NoAddress,
    OnlyIpv4,
    OnlyIpv6,
    Failure,
    /// NXDOMAIN, but a failure for names in the search domain.
    FailureInSearchDomain,
    Refusal,
    Referral,
    Silence,
}

/// The response to `query`, if there is one.
fn respond(query: &[u8], reply: Reply) -> Option<Vec<u8>> {
    let query = Packet::parse(query).expect("a query");
    let question = query.questions[0].clone();
    let is_ipv4 = question.qtype == QTYPE::TYPE(TYPE::A);
    let is_searched = question.qname.to_string().ends_with("search.invalid");
    let mut response = Packet::new_reply(query.id());
    if !matches!(reply, Reply::Referral) {
        response.set_flags(PacketFlag::RECURSION_AVAILABLE);
    }
    *response.rcode_mut() = match reply {
        Reply::Silence => return None,
        Reply::Failure => RCODE::ServerFailure,
        Reply::FailureInSearchDomain if is_searched => RCODE::ServerFailure,
        Reply::NoSuchName | Reply::FailureInSearchDomain => RCODE::NameError,
        Reply::Refusal => RCODE::Refused,
        Reply::NoAddress | Reply::OnlyIpv4 | Reply::OnlyIpv6 | Reply::Referral => RCODE::NoError,
    };
    let data = match reply {
        Reply::OnlyIpv4 if is_ipv4 => Some(RData::A(Ipv4Addr::LOCALHOST.into())),
        Reply::OnlyIpv6 if !is_ipv4 => Some(RData::AAAA(Ipv6Addr::LOCALHOST.into())),
        _ => None,
    };
    response.answers.extend(data.map(|data| ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, data)));
    response.questions.push(question);
    Some(response.build_bytes_vec().expect("a response"))
}

/// Answers queries until the test's runtime ends.
async fn serve(socket: UdpSocket, reply: Reply) {
    let mut buffer = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
        if let Some(response) = respond(&buffer[..length], reply) {
            drop(socket.send_to(&response, client).await);
        }
    }
}

/// Starts one server for each reply, on 127.0.0.1 and the following addresses.
async fn name_servers(replies: &[Reply]) -> NameServers {
    let mut config = String::from("search search.invalid\n");
    let mut port = 0;
    for (reply, octet) in replies.iter().zip(1..) {
        let ip = at(octet).ip();
        let socket = UdpSocket::bind((ip, port)).await.expect("a free port");
        port = socket.local_addr().expect("an address").port();
        config.push_str(&format!("nameserver {ip}\n"));
        tokio::spawn(serve(socket, *reply));
    }
    NameServers::parse(config.as_bytes(), port)
}

/// The hosts file for the lookups of `host`. It is missing unless the test writes it.
fn hosts_file(host: &str) -> PathBuf {
    env::temp_dir().join(format!("primacy-net-{}-{host}", process::id()))
}

/// glibc's error for a deleted name, and for an outage with `hosts: dns files`.
fn unknown() -> Answer {
    Err(io::Error::other("Name or service not known"))
}

/// Starts a lookup with one name server, in which the C library blocks until its result is sent.
async fn start(host: &str, reply: Reply) -> mpsc::Sender<Answer> {
    loop {
        let sources = Sources { hosts_file: hosts_file(host), name_servers: name_servers(&[reply]).await };
        let (sender, result) = mpsc::channel();
        let c_library = move || result.recv().map_err(io::Error::other)?;
        if start_lookup(host, move |host| sources.look_up(host, c_library)) {
            return sender;
        }
        sleep(FRESH / 4).await;
    }
}

/// Runs a lookup to its end.
async fn complete(host: &str, reply: Reply, result: Answer) {
    start(host, reply).await.send(result).expect("the lookup waits");
    entry(host).subscribe().wait_for(|name| !name.is_running()).await.expect("the entry exists");
}

/// Whether `host` admits 127.0.0.1.
async fn admits(host: &str) -> bool {
    let addresses = timeout(FRESH * 30, await_access(host)).await.expect("a decision");
    addresses.expect("a known name").contains(&at(1).ip())
}

#[tokio::test]
async fn access_awaits_a_slow_deletion() {
    let host = "slow.invalid";
    complete(host, Reply::OnlyIpv4, Ok(vec![at(1)])).await;
    assert!(admits(host).await);
    let c_library = start(host, Reply::NoSuchName).await;
    let started = Instant::now();
    thread::spawn(move || {
        thread::sleep(Duration::from_millis(150));
        c_library.send(unknown())
    });
    // A busy machine may use up the patience, and the old address then rightly counts.
    assert!(!admits(host).await || started.elapsed() >= ACCESS_PATIENCE / 2);
}

#[tokio::test]
async fn only_a_confirmed_deletion_withdraws_a_name_until_it_returns() {
    let host = "deleted.invalid";
    complete(host, Reply::OnlyIpv4, Ok(vec![at(1)])).await;
    complete(host, Reply::Failure, unknown()).await;
    assert!(admits(host).await, "an outage with `hosts: dns files`");
    complete(host, Reply::NoSuchName, Err(io::Error::other("Temporary failure in name resolution"))).await;
    assert!(admits(host).await, "the C library reports an outage");
    complete(host, Reply::NoSuchName, unknown()).await;
    assert!(is_withdrawn(host));
    assert!(!admits(host).await);
    assert_eq!(known(host, 0), [at(1)], "connections still try the address");
    complete(host, Reply::Failure, unknown()).await;
    assert!(!admits(host).await, "an outage does not restore the name");
    complete(host, Reply::OnlyIpv4, Ok(vec![at(1)])).await;
    assert!(admits(host).await);
}

#[tokio::test]
async fn a_silent_lookup_keeps_access_and_shortens_the_next_wait() {
    let host = "silent.invalid";
    answer(host, lookup(host).await, Ok(vec![at(1)])).await;
    let hanging = lookup(host).await;
    assert!(admits(host).await);
    sleep(ACCESS_PATIENCE).await;
    let before_end = Instant::now();
    answer(host, hanging, unknown()).await;
    let name = entry(host);
    assert!(name.borrow().access_patience(before_end) < ACCESS_PATIENCE);
    assert_eq!(name.borrow().access_patience(Instant::now() + OUTAGE_MEMORY), ACCESS_PATIENCE);
}

#[tokio::test]
async fn a_name_that_leaves_the_hosts_file_is_withdrawn_without_dns() {
    let host = "listed.invalid";
    fs::write(hosts_file(host), "\n127.0.0.1\tother LISTED.invalid # comment\n").expect("a file");
    complete(host, Reply::Silence, Ok(vec![at(1)])).await;
    complete(host, Reply::Failure, unknown()).await;
    assert!(admits(host).await, "the name is still listed");
    fs::write(hosts_file(host), "127.0.0.1 other # listed.invalid\n").expect("a file");
    let hanging = start(host, Reply::Silence).await;
    let mut name = entry(host).subscribe();
    if !is_withdrawn(host) {
        drop(timeout(FRESH * 10, name.changed()).await);
    }
    fs::remove_file(hosts_file(host)).expect("the file exists");
    assert!(!admits(host).await);
    drop(hanging);
    complete(host, Reply::OnlyIpv4, Ok(vec![at(1)])).await;
    complete(host, Reply::Failure, unknown()).await;
    assert!(admits(host).await, "the name has moved to DNS");
}

#[tokio::test]
async fn access_reports_a_name_that_was_never_found() {
    let host = "never.invalid";
    complete(host, Reply::NoSuchName, unknown()).await;
    let error = await_access(host).await.expect_err("no address");
    assert!(error.to_string().contains("DNS does not resolve never.invalid"), "{error}");
    assert_eq!(resolve_for_access("[::1]").await.expect("a literal"), [Ipv6Addr::LOCALHOST]);
}

/// Whether servers with these replies confirm a deletion.
async fn confirm(replies: &[Reply]) -> bool {
    name_servers(replies).await.confirm_absence("name.invalid").await
}

#[tokio::test]
async fn only_an_answer_without_addresses_confirms_a_deletion() {
    use Reply::*;
    for reply in [NoSuchName, NoAddress] {
        assert!(confirm(&[reply]).await, "{reply:?}");
    }
    for reply in [OnlyIpv4, OnlyIpv6, Failure, FailureInSearchDomain, Refusal, Referral, Silence] {
        assert!(!confirm(&[reply]).await, "{reply:?}");
    }
}

#[tokio::test]
async fn the_first_server_that_answers_decides() {
    assert!(confirm(&[Reply::NoSuchName, Reply::OnlyIpv4]).await);
    assert!(!confirm(&[Reply::OnlyIpv4, Reply::NoSuchName]).await);
    assert!(confirm(&[Reply::Silence, Reply::Failure, Reply::NoSuchName]).await);
}

#[tokio::test]
async fn a_fourth_server_is_not_asked() {
    let third = name_servers(&[Reply::Failure, Reply::Failure, Reply::OnlyIpv4]).await;
    assert_eq!(third.addresses("name.invalid").await, Some(vec![at(1).ip()]));
    let fourth = name_servers(&[Reply::Failure, Reply::Failure, Reply::Failure, Reply::OnlyIpv4]).await;
    assert_eq!(fourth.addresses("name.invalid").await, None);
}
