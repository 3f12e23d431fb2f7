//! Each test supplies the lookups of its own name.

mod access;

use crate::names::{FRESH, start_lookup};
use crate::table::{Outcome, entry};
use crate::*;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc;
use tokio::time::{sleep, timeout};

type Answer = io::Result<Vec<SocketAddr>>;

fn at(octet: u8) -> SocketAddr {
    ([127, 0, 0, octet], 0).into()
}

/// Starts a lookup that lasts until its answer is sent.
async fn lookup(host: &str) -> mpsc::Sender<Answer> {
    loop {
        let (sender, answer) = mpsc::channel();
        let look_up = move |_: &str| match answer.recv() {
            Ok(Ok(addresses)) => Outcome::Found { addresses, is_from_hosts_file: false },
            Ok(Err(error)) => Outcome::Failed(error),
            Err(error) => Outcome::Failed(io::Error::other(error)),
        };
        if start_lookup(host, look_up) {
            return sender;
        }
        sleep(FRESH / 10).await;
    }
}

async fn answer(host: &str, lookup: mpsc::Sender<Answer>, answer: Answer) {
    let mut name = entry(host).subscribe();
    lookup.send(answer).expect("the lookup waits");
    name.changed().await.expect("the entry exists");
}

#[tokio::test]
async fn a_late_answer_is_kept_through_failures() {
    let host = "late.invalid";
    let first = lookup(host).await;
    let error = connect_within(host, 0, FRESH / 5).await.expect_err("no address");
    assert!(error.to_string().contains("DNS does not resolve late.invalid"), "{error}");
    assert!(!start_lookup(host, |_| Outcome::Failed(io::Error::other("unused"))), "only one lookup may run");
    answer(host, first, Ok(vec![at(1)])).await;
    answer(host, lookup(host).await, Err(io::Error::other("Name or service not known"))).await;
    assert!(!is_withdrawn(host), "the deletion is not confirmed");
    let _hanging = lookup(host).await;
    assert_eq!(resolve(host, 0).await.expect("the last answer"), [at(1)]);
    let error = connect(host, 1).await.expect_err("a closed port");
    assert_ne!(error.kind(), io::ErrorKind::ConnectionRefused, "the server may run at another address");
}

#[tokio::test]
async fn a_silent_address_delays_only_one_connection() {
    let host = "several.invalid";
    answer(host, lookup(host).await, Ok(vec![at(1), at(2), at(3)])).await;
    let next = lookup(host).await;
    let attempt = |address| async move { if address == at(1) { pending().await } else { Ok(address) } };
    assert_eq!(race(host, 0, attempt).await.expect("a connection"), at(2));
    answer(host, next, Ok(vec![at(1), at(3), at(2)])).await;
    assert_eq!(known(host, 0), [at(2), at(3), at(1)]);
    assert_eq!(known(host, 1)[0].ip(), at(1).ip(), "another port has another server");
}

#[tokio::test]
async fn a_new_address_joins_a_running_attempt() {
    let host = "moved.invalid";
    answer(host, lookup(host).await, Ok(vec![at(1)])).await;
    let next = &lookup(host).await;
    let attempt = |address| async move {
        if address == at(1) {
            next.send(Ok(vec![at(2)])).expect("the lookup waits");
            pending::<()>().await;
        }
        Ok(address)
    };
    let found = timeout(FRESH * 30, race(host, 0, attempt)).await.expect("in time");
    assert_eq!(known(host, 0), [found.expect("a connection")]);
}
