//! The same tests on a real server of each store, and those of the settings and the document of the stores other than etcd.

mod access;
mod kubernetes;
mod server;

use self::server::TestServer;
use crate::StoreClient;
use crate::backend::{Backend, Cause, Entry, News, Outcome, Write};
use crate::records::permits::Permit;
use futures_util::future::join_all;
use primacy_core::Span;
use primacy_verify::system::stores::Store;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Generous, because other tests share the machine.
const TIMEOUT: Duration = Duration::from_secs(20);

const LEASE: &str = "primacy/reign";

const HEARTBEAT: &str = "primacy/beat";

const DOCUMENT: &str = "primacy/document";

fn key(name: &str) -> String {
    format!("/s/c/{name}")
}

fn put(name: &str, value: &str) -> Write {
    Write::Put(key(name), value.into())
}

async fn transact(client: &StoreClient, expected: &[(&str, i64)], writes: &[Write]) -> Outcome {
    let expected = expected.iter().map(|(name, revision)| (key(name), *revision)).collect();
    client.transact(expected, writes.to_vec(), TIMEOUT).await.expect("an outcome")
}

async fn commit(client: &StoreClient, expected: &[(&str, i64)], writes: &[Write]) -> i64 {
    match transact(client, expected, writes).await {
        Outcome::Committed(revision) => revision,
        Outcome::Refused(entries, _) => panic!("{writes:?} is refused by {entries:?}"),
    }
}

async fn get(client: &StoreClient, name: &str) -> Option<Entry> {
    client.get(key(name), TIMEOUT).await.expect("a read")
}

async fn transactions_are_atomic_and_ordered(client: &StoreClient) {
    let first =
        commit(client, &[(LEASE, 0), ("initialize", 0)], &[put(LEASE, "a"), put("initialize", "")]).await;
    let same_value = commit(client, &[(LEASE, first)], &[put(LEASE, "a"), put(HEARTBEAT, "1")]).await;
    assert!(same_value > first);
    for stale in [(LEASE, first), (LEASE, 0), ("initialize", 0), ("config", 1)] {
        let Outcome::Refused(entries, revision) =
            transact(client, &[stale], &[put(HEARTBEAT, "2"), put("sync", "{}")]).await
        else {
            panic!("{stale:?} is accepted")
        };
        assert_eq!((entries.len(), revision), (3, same_value), "{stale:?}: {entries:?}");
        assert_eq!((entries, revision), client.get_all(TIMEOUT).await.expect("a read"));
    }
    let mark = commit(client, &[], &[put("primacy/removed/a", "{}")]).await;
    assert!(
        get(client, "primacy/removed/a")
            .await
            .is_some_and(|entry| entry.revision == mark && mark > same_value)
    );
    commit(client, &[("config", 0)], &[put("config", "1")]).await;
    let config = get(client, "config").await.expect("the key").revision;
    commit(client, &[("config", config)], &[put("config", "2")]).await;
    assert!(matches!(
        transact(client, &[("config", config)], &[put("config", "3")]).await,
        Outcome::Refused(..)
    ));
}

/// Writers of different records never refuse each other, and writers of one record lose no update.
async fn only_a_changed_condition_refuses(connect: &impl Fn() -> StoreClient) {
    let write = async |writer: usize| {
        let client = connect();
        let own = format!("primacy/pledge/{writer}");
        let mut revision = 0;
        let mut increments = 0;
        while increments < 5 {
            revision = commit(&client, &[(&own, revision)], &[put(&own, "x")]).await;
            let counter = get(&client, "primacy/rule").await;
            let (length, at) = counter.map_or((0, 0), |entry| (entry.value.len(), entry.revision));
            let outcome =
                transact(&client, &[("primacy/rule", at)], &[put("primacy/rule", &"i".repeat(length + 1))])
                    .await;
            increments += usize::from(matches!(outcome, Outcome::Committed(_)));
        }
    };
    join_all((0..3).map(write)).await;
    assert_eq!(get(&connect(), "primacy/rule").await.expect("the counter").value.len(), 15);
}

/// A watch that applies its changes arrives at the contents of the store, with ascending revisions of the records.
async fn a_watch_converges(client: &StoreClient) {
    let (entries, revision) = client.get_all(TIMEOUT).await.expect("a read");
    let by_key =
        |entries: Vec<Entry>| BTreeMap::from_iter(entries.into_iter().map(|it| (it.key.clone(), it)));
    let seen = watch::Sender::new(by_key(entries));
    let mut position = Some(revision);
    let mut last = revision;
    commit(client, &[], &[put(LEASE, "before the watch")]).await;
    let report = |news| {
        let News::Changed(at, changes) = news else { return };
        for (name, entry) in changes {
            if name == key(LEASE).as_bytes() || name == key(HEARTBEAT).as_bytes() {
                assert!(
                    at >= std::mem::replace(&mut last, at)
                        && entry.as_ref().is_some_and(|it| it.revision == at)
                );
            }
            seen.send_modify(|seen| {
                drop(entry.map(|it| seen.insert(name.clone(), it)).unwrap_or_else(|| seen.remove(&name)))
            });
        }
    };
    let write = async {
        let is_open = |seen: &BTreeMap<_, Entry>| seen[key(LEASE).as_bytes()].value == b"before the watch";
        timeout(TIMEOUT, seen.subscribe().wait_for(is_open))
            .await
            .expect("the first change")
            .expect("a sender");
        for round in 0..10 {
            commit(client, &[], &[put(LEASE, "b"), put(HEARTBEAT, "1"), put("history", &round.to_string())])
                .await;
            commit(client, &[], &[put(HEARTBEAT, "2"), Write::Delete(key("config"))]).await;
        }
        let stored = by_key(client.get_all(TIMEOUT).await.expect("a read").0);
        timeout(TIMEOUT, seen.subscribe().wait_for(|seen| *seen == stored))
            .await
            .expect("all changes")
            .expect("a sender");
    };
    tokio::select! {
        error = client.watch(&mut position, || Span::millis(200), TIMEOUT, report) => panic!("{error}"),
        () = write => {}
    }
}

async fn keys_move_between_leases(connect: &impl Fn() -> StoreClient) {
    let old = connect();
    let new = connect();
    for client in [&old, &new] {
        let lease = client.grant_lease(Duration::from_secs(30), TIMEOUT).await.expect("a lease");
        let writes = ["leader", "members/a"].map(|name| Write::PutExpiring(key(name), "a".into(), lease));
        commit(client, &[], &writes).await;
        assert_eq!(client.compare_and_swap(Vec::new(), writes[1..].to_vec(), TIMEOUT).await, Ok(true));
        assert_eq!(get(&old, "members/a").await.and_then(|entry| entry.lease), Some(lease));
        assert_eq!(client.renew_lease(lease, TIMEOUT).await, Ok(true));
    }
    assert_eq!(new.renew_lease(1, TIMEOUT).await, Ok(false));
    let writes = vec![put(LEASE, "never"), Write::PutExpiring(key("leader"), "b".into(), 1)];
    let error = new.compare_and_swap(Vec::new(), writes, TIMEOUT).await.expect_err("no such lease");
    assert_eq!(error.cause, Some(Cause::LeaseExpired), "{error}");
    assert_ne!(get(&new, LEASE).await.expect("the record").value, b"never");
}

/// After a deletion, no revision is used again.
async fn a_deleted_cluster_refuses_old_conditions(client: &StoreClient) {
    let old = commit(client, &[], &[put(LEASE, "a")]).await;
    commit(client, &[(LEASE, old)], &[Write::DeletePrefix(key("primacy/"))]).await;
    assert!(get(client, LEASE).await.is_none() && get(client, "history").await.is_some());
    commit(client, &[], &[Write::DeletePrefix(key(""))]).await;
    assert_eq!(client.get_all(TIMEOUT).await.expect("a read").0, []);
    assert!(matches!(transact(client, &[(LEASE, old)], &[put(LEASE, "a")]).await, Outcome::Refused(..)));
    assert!(commit(client, &[(LEASE, 0)], &[put(LEASE, "a")]).await > old);
}

/// The core recognizes a restored store by a revision that has fallen.
async fn a_restored_store_has_a_lower_revision(server: &mut TestServer, client: &StoreClient) {
    let saved = commit(client, &[], &[put(LEASE, "saved")]).await;
    server.restart_after("cp -a data backup").await;
    assert_eq!(get(client, LEASE).await.expect("the record").revision, saved);
    let lost = commit(client, &[(LEASE, saved)], &[put(LEASE, "lost")]).await;
    server.restart_after("rm -r data && mv backup data").await;
    assert_eq!(get(client, LEASE).await.expect("the record").value, b"saved");
    let Outcome::Refused(_, revision) = transact(client, &[(LEASE, lost)], &[put(LEASE, "later")]).await
    else {
        panic!("a condition from the lost state holds")
    };
    assert!(revision < lost, "{revision} after {lost}");
}

async fn a_document_is_bounded(client: &StoreClient) {
    let epochs: Vec<_> = (1..=300).map(|epoch| put(&format!("primacy/epochs/{epoch}"), "{}")).collect();
    commit(client, &[], &epochs).await;
    assert!(
        get(client, "primacy/epochs/108").await.is_none()
            && get(client, "primacy/epochs/109").await.is_some()
    );
    let error = client.compare_and_swap(Vec::new(), vec![put(LEASE, &"x".repeat(300 << 10))], TIMEOUT).await;
    assert!(error.is_err_and(|error| error.to_string().contains("would exceed 256 KiB") && !error.may_be_applied()));
}

async fn an_edited_document_is_not_used(server: &TestServer, client: &StoreClient) {
    let text = server.document().await;
    for edited in [text.replace("saved", "other"), text.replace('}', ""), String::new()] {
        assert_eq!(
            client.compare_and_swap(Vec::new(), vec![put(DOCUMENT, &edited)], TIMEOUT).await,
            Ok(true)
        );
        let read = client.get_all(TIMEOUT).await.expect_err("an edited document").to_string();
        assert!(read.contains("has been edited") && read.contains("rebuild-store"), "{read}");
        assert!(client.compare_and_swap(Vec::new(), vec![put(LEASE, "b")], TIMEOUT).await.is_err());
    }
    let reformatted = format!("{:#}\r\n", serde_json::from_str::<serde_json::Value>(&text).expect("JSON"));
    assert_eq!(
        client.compare_and_swap(Vec::new(), vec![put(DOCUMENT, &reformatted)], TIMEOUT).await,
        Ok(true)
    );
    assert_eq!(get(client, LEASE).await.expect("the record").value, b"saved");
}

async fn one_of_concurrent_clients_redeems_a_permit(connect: &impl Fn() -> StoreClient) {
    let permit = Permit::issue(&connect(), "/path", b"body").await.expect("a permit");
    let redeem = async |_| permit.redeem(&connect()).await.expect("an outcome");
    let results = join_all((0..3).map(redeem)).await;
    assert_eq!(results.iter().filter(|is_redeemed| **is_redeemed).count(), 1);
}

async fn shares_the_behavior_of_etcd(client: &StoreClient, connect: impl Fn() -> StoreClient) {
    transactions_are_atomic_and_ordered(client).await;
    only_a_changed_condition_refuses(&connect).await;
    a_watch_converges(client).await;
    keys_move_between_leases(&connect).await;
    one_of_concurrent_clients_redeems_a_permit(&connect).await;
    a_deleted_cluster_refuses_old_conditions(client).await;
}

async fn conforms(store: Store) {
    let Some(mut server) = TestServer::start(store).await else { return };
    let client = server.client("");
    shares_the_behavior_of_etcd(&client, || server.client("")).await;
    a_restored_store_has_a_lower_revision(&mut server, &client).await;
    if store != Store::Etcd {
        a_document_is_bounded(&client).await;
        an_edited_document_is_not_used(&server, &client).await;
    }
}

#[tokio::test]
async fn etcd_conforms() {
    conforms(Store::Etcd).await;
}

#[tokio::test]
async fn consul_conforms() {
    conforms(Store::Consul).await;
}

#[tokio::test]
async fn zookeeper_conforms() {
    conforms(Store::ZooKeeper).await;
}
