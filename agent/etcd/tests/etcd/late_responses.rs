//! A client that keeps waiting for an overdue response.

use std::time::Duration;

use primacy_etcd::{Client, Config, Instant, Loss, Notice};
use tokio::time::sleep;

use crate::cluster::Cluster;

const TIMEOUT: Duration = Duration::from_millis(200);

fn patient_client(cluster: &Cluster, members: &[usize]) -> Client {
    let client =
        Client::adaptive(Config { try_timeout: TIMEOUT, ..cluster.config(members) }).expect("a client");
    client.limit_timeout(TIMEOUT);
    client.await_late_responses(Duration::from_secs(60));
    client
}

fn much_later() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[tokio::test]
async fn a_response_after_the_timeout_counts() {
    let cluster = Cluster::start(1).await;
    let client = patient_client(&cluster, &[0]).strict();
    client.put("/a", "1", None, much_later()).await.expect("a put");
    cluster.freeze(0);
    let (put, ()) = tokio::join!(client.put("/a", "2", None, much_later()), async {
        sleep(TIMEOUT * 4).await;
        cluster.thaw(0);
    });
    put.expect("the late response");
}

#[tokio::test]
async fn the_next_member_is_used_without_abandoning_the_earlier_request() {
    let cluster = Cluster::start(3).await;
    let [leader, frozen, other] = cluster.by_role().await[..] else { panic!("three members") };
    let client = patient_client(&cluster, &[frozen, other, leader]);
    let strict = client.strict();
    // On a busy machine, the client can leave a member that is not frozen.
    let mut watch = loop {
        client.return_to_first_endpoint(much_later()).await;
        match strict.watch("/unchanged", 0, much_later()).await {
            Ok(watch) if &client.current_endpoint() == cluster.endpoint(frozen) => break watch,
            _ => {}
        }
    };
    cluster.freeze(frozen);
    let (first, ()) = tokio::join!(strict.put("/a", "1", None, much_later()), async {
        assert!(matches!(watch.next().await, Notice::Lost(Loss::Retired(_))));
        assert_ne!(&client.current_endpoint(), cluster.endpoint(frozen));
        strict.put("/b", "1", None, much_later()).await.expect("a put through another member");
        cluster.thaw(frozen);
    });
    first.expect("the late response");
}

#[tokio::test]
async fn a_read_that_is_not_strict_is_repeated_on_the_next_member() {
    let cluster = Cluster::start(3).await;
    let [leader, frozen, other] = cluster.by_role().await[..] else { panic!("three members") };
    let client = patient_client(&cluster, &[frozen, other, leader]);
    client.read("/a", much_later()).await.expect("a read");
    cluster.freeze(frozen);
    client.read("/a", much_later()).await.expect("a read from another member");
    assert_ne!(&client.current_endpoint(), cluster.endpoint(frozen));
}
