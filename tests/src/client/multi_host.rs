//! The multi-host writer: finds a writable node and writes to it, as an application would.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_postgres::config::TargetSessionAttrs;

use super::history::{Shared, WRITE_INTERVAL, Writer};
use super::session::{Failure, Session};
use crate::network::{Host, NODES};

/// The interval between connection attempts to one node while searching for a primary.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

/// If an insert is pending for this long, the writer searches for another primary while it keeps waiting.
const SEARCH_DELAY: Duration = Duration::from_millis(250);

/// Writes until stopped.
pub(super) async fn run(shared: Arc<Shared>) {
    let (search, searching) = watch::channel(true);
    let (offer, mut offers) = mpsc::channel(NODES.len());
    for host in NODES {
        tokio::spawn(probe(host, searching.clone(), offer.clone()));
    }
    while !shared.stopped() {
        let _ = search.send(true);
        let Some(mut session) = next(&mut offers, &shared).await else { continue };
        stop_search(&search, &mut offers);
        while let Some(replacement) = write_on(session, &search, &mut offers, &shared).await {
            session = replacement;
            stop_search(&search, &mut offers);
        }
    }
}

/// Stops the search and closes the unused sessions that it found, because they would go stale.
fn stop_search(search: &watch::Sender<bool>, offers: &mut mpsc::Receiver<Session>) {
    search.send_if_modified(std::mem::take);
    while offers.try_recv().is_ok() {}
}

/// Waits briefly for a session to a writable node, and creates the test table through it.
async fn next(offers: &mut mpsc::Receiver<Session>, shared: &Shared) -> Option<Session> {
    let session = timeout(Duration::from_millis(200), offers.recv()).await.ok()??;
    if shared.stopped() || session.is_closed() {
        return None;
    }
    session.create_table().await.ok()?;
    Some(session)
}

/// Writes on one session until an insert fails. If another node becomes writable while an insert is pending,
/// returns a session to that node.
async fn write_on(
    mut session: Session,
    search: &watch::Sender<bool>,
    offers: &mut mpsc::Receiver<Session>,
    shared: &Shared,
) -> Option<Session> {
    let mut due = Instant::now();
    while !shared.stopped() {
        sleep_until(due).await;
        due = (due + WRITE_INTERVAL).max(Instant::now());
        let host = session.host;
        let replacement = tokio::select! {
            outcome = session.write(Writer::MultiHost, shared) => match outcome {
                Ok(ack) => {
                    shared.record_ack(ack);
                    // A slow insert has started a search, in which each attempt forks a backend.
                    stop_search(search, offers);
                    continue;
                }
                Err(Failure::Refused) => return None,
                Err(Failure::Unknown) => None,
            },
            replacement = find_other_primary(host, search, offers) => Some(replacement),
        };
        shared.history.lock().expect("the history lock").unknown += 1;
        return replacement;
    }
    None
}

async fn find_other_primary(
    host: Host,
    search: &watch::Sender<bool>,
    offers: &mut mpsc::Receiver<Session>,
) -> Session {
    sleep(SEARCH_DELAY).await;
    let _ = search.send(true);
    loop {
        match offers.recv().await {
            Some(session) if session.host != host && !session.is_closed() => return session,
            Some(_) => {}
            None => std::future::pending().await,
        }
    }
}

/// Connects to one node repeatedly while a search is active, and offers the session if the node is writable.
async fn probe(host: Host, mut searching: watch::Receiver<bool>, offer: mpsc::Sender<Session>) {
    loop {
        if searching.wait_for(|searching| *searching).await.is_err() {
            return;
        }
        match Session::open(host, TargetSessionAttrs::ReadWrite).await {
            // Discard the session if the search has ended: the node could lose its role before the session is
            // used.
            Ok(session) if *searching.borrow() => drop(offer.try_send(session)),
            Ok(_) | Err(_) => {}
        }
        sleep(SEARCH_INTERVAL).await;
    }
}
