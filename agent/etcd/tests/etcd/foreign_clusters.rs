//! Endpoints that belong to different etcd clusters. The client must use only one of those clusters.

use std::time::Duration;

use primacy_etcd::{Client, Config, Error, LeaseId};

use crate::cluster::{Cluster, soon};

/// A client of the single member of each cluster. `earlier` is the cluster ID that a previous client used.
fn client_of(clusters: &[&Cluster], earlier: Option<u64>) -> Client {
    let endpoints = clusters.iter().map(|cluster| cluster.endpoint(0).to_string());
    // Long enough for a busy machine, given that a frozen endpoint uses half of it on the first request.
    let try_timeout = Duration::from_secs(2);
    Client::new(Config { cluster: earlier, try_timeout, ..Config::new(endpoints) }).expect("a client")
}

async fn id_of(cluster: &Cluster) -> u64 {
    cluster.client().cluster(soon()).await.expect("an id")
}

fn assert_wrong_cluster(error: Error, foreign: &Cluster, ids: [u64; 2]) {
    let Error::NotSent { endpoint, reason } = error else { panic!("{error}") };
    assert_eq!(&endpoint, foreign.endpoint(0));
    for part in [endpoint.to_string(), format!("{:x}", ids[0]), format!("{:x}", ids[1])] {
        assert!(reason.contains(&part), "{reason}");
    }
    assert!(reason.contains("correct etcd3.hosts"), "{reason}");
}

#[tokio::test]
async fn nothing_is_sent_to_a_member_of_another_cluster() {
    let ours = Cluster::start(1).await;
    let foreign = Cluster::start(1).await;
    let ids = [id_of(&foreign).await, id_of(&ours).await];
    let client = client_of(&[&ours, &foreign], None);
    foreign.freeze(0);
    assert_eq!(client.cluster(soon()).await, Ok(ids[1]), "only our cluster responds");
    client.put("/a", "ours", None, soon()).await.expect("a put");
    foreign.thaw(0);

    // Each call to the foreign member fails and rotates, so the next call uses our cluster again.
    let lease = LeaseId::new(1).expect("not zero");
    for call in 0..6 {
        client.rotate("one slow answer");
        assert_eq!(&client.current_endpoint(), foreign.endpoint(0));
        let error = match call {
            0 => client.put("/a", "lost", None, soon()).await.err(),
            1 => client.txn(vec![], vec![], vec![], soon()).await.err(),
            2 => client.range("/a", soon()).await.err(),
            3 => client.lease_keepalive(lease, soon()).await.err(),
            4 => client.watch("/a", 1, soon()).await.err(),
            _ => client.delete("/a", soon()).await.err(),
        };
        assert_wrong_cluster(error.expect("the foreign member is rejected"), &foreign, ids);
        assert_eq!(&client.current_endpoint(), ours.endpoint(0));
    }
    client.rotate("one slow answer");
    let read = client.read("/a", soon()).await.expect("a read retries on our cluster");
    assert_eq!(read.entries[0].value, b"ours");
    let theirs = foreign.client().range("/a", soon()).await.expect("a read");
    assert_eq!(theirs.entries, [], "nothing was written there");
}

#[tokio::test]
async fn rejects_member_recreated_as_another_cluster() {
    let mut ours = Cluster::start(1).await;
    let client = ours.client();
    client.put("/a", "1", None, soon()).await.expect("a put");
    let before = id_of(&ours).await;
    ours.replace(0).await;
    assert_ne!(id_of(&ours).await, before, "another cluster at the same address");
    client.put("/a", "2", None, soon()).await.expect_err("the connection is broken");
    let error = client.put("/a", "2", None, soon()).await.expect_err("the foreign member is rejected");
    assert_wrong_cluster(error, &ours, [id_of(&ours).await, before]);
    assert_eq!(ours.client().range("/a", soon()).await.expect("a read").entries, []);
}

#[tokio::test]
async fn endpoints_that_disagree_at_the_start_are_not_used() {
    let a = Cluster::start(1).await;
    let b = Cluster::start(1).await;
    let ids = [id_of(&a).await, id_of(&b).await];
    let client = client_of(&[&a, &b], None);
    for _ in 0..4 {
        let error = client.put("/a", "1", None, soon()).await.expect_err("the cluster ID is ambiguous");
        let Error::NotSent { reason, .. } = error else { panic!("{error}") };
        let [a_is, b_is] =
            [(&a, ids[0]), (&b, ids[1])].map(|(c, id)| format!("{} is in {id:x}", c.endpoint(0)));
        assert!(reason.contains(&a_is) && reason.contains(&b_is), "{reason}");
    }
    for cluster in [&a, &b] {
        assert_eq!(cluster.client().range("/a", soon()).await.expect("a read").entries, []);
    }
    b.freeze(0);
    client.put("/a", "1", None, soon()).await.err();
    client.read("/a", soon()).await.expect("the responding endpoints now agree");
    assert_eq!(client.cluster(soon()).await, Ok(ids[0]));
}

#[tokio::test]
async fn keeps_earlier_cluster_despite_foreign_endpoint() {
    let ours = Cluster::start(1).await;
    let foreign = Cluster::start(1).await;
    let id = id_of(&ours).await;
    let client = client_of(&[&foreign, &ours], Some(id));
    assert_eq!(client.cluster(soon()).await, Ok(id));
    client.read("/a", soon()).await.expect("a read");

    ours.freeze(0);
    let client = client_of(&[&foreign, &ours], Some(id));
    let error = client.range("/a", soon()).await;
    let Err(Error::NotSent { reason, .. }) = error else { panic!("{error:?}") };
    assert!(reason.contains(&format!("expected cluster {id:x}")), "{reason}");
    ours.thaw(0);
    client.read("/a", soon()).await.expect("it is back");
    assert_eq!(client.cluster(soon()).await, Ok(id));
}

#[tokio::test]
async fn recreated_cluster_replaces_earlier_one() {
    let recreated = Cluster::start(1).await;
    let client = client_of(&[&recreated], Some(7));
    client.read("/a", soon()).await.expect("a read");
    assert_eq!(client.cluster(soon()).await, Ok(id_of(&recreated).await));
}

#[tokio::test]
async fn known_member_outvotes_a_foreign_cluster_at_the_only_configured_endpoint() {
    let (ours, foreign) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let id = ours.client().cluster(soon()).await.expect("the ID");
    let others = Some(vec![ours.endpoint(0).clone()]);
    let client =
        Client::adaptive(Config { others, cluster: Some(id), ..foreign.config(&[0]) }).expect("a client");
    assert_eq!(client.read("/a", soon()).await.expect("the known member answers").header.cluster_id, id);
}
