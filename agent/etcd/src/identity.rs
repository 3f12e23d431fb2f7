//! Pins a client to one etcd cluster.
//!
//! An endpoint can belong to the wrong cluster, because a member was reinitialized on its own or the endpoint
//! list has a mistake. Responses from such a cluster must not be trusted, not even empty ones.
//!
//! A client chooses its cluster ID before its first request and keeps it for its lifetime. Every new
//! connection is checked against that ID before any request is sent over it.

use crate::Endpoint;

/// The advice given for an endpoint that belongs to another cluster.
const REMEDY: &str =
    "correct etcd3.hosts, or remove that member's data and add it to the cluster (etcdctl member add)";

/// The endpoints that responded, each with its cluster ID.
pub(crate) type Responses = [(Endpoint, u64)];

/// Chooses the cluster ID from the `responses` of some of the configured endpoints, whose total number is
/// `endpoints`.
///
/// The `earlier` ID wins if any endpoint reports it. Otherwise all answers must agree. Replacing `earlier`
/// also requires more than half of all endpoints: a recreated cluster has that many, because it needs a
/// quorum, but a single misconfigured member does not.
pub(crate) fn choose_cluster(
    earlier: Option<u64>,
    endpoints: usize,
    responses: &Responses,
) -> Result<u64, String> {
    let has = |id: u64| responses.iter().filter(|(_, other)| *other == id).count();
    if let Some(earlier) = earlier.filter(|id| has(*id) > 0) {
        return Ok(earlier);
    }
    let Some((_, id)) = responses.first() else { return Err("no endpoint responded".to_owned()) };
    if has(*id) < responses.len() {
        return Err(format!("the endpoints belong to different clusters ({}); {REMEDY}", list(responses)));
    }
    match earlier {
        Some(earlier) if has(*id) * 2 <= endpoints => Err(format!(
            "expected cluster {earlier:x}, but the responding endpoints belong to another ({}); {REMEDY}; if etcd was \
             recreated, the new cluster is accepted once more than half of the endpoints respond",
            list(responses)
        )),
        Some(_) | None => Ok(*id),
    }
}

/// The error message for an endpoint that belongs to cluster `found` instead of the pinned one.
pub(crate) fn wrong_cluster(endpoint: &Endpoint, found: u64, pinned: u64) -> String {
    format!(
        "{endpoint} belongs to cluster {found:x}, but this agent uses cluster {pinned:x}; {REMEDY}; if etcd was \
         recreated, stop all agents and start them again"
    )
}

fn list(responses: &Responses) -> String {
    let each = responses.iter().map(|(endpoint, id)| format!("{endpoint} is in {id:x}"));
    each.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinned(earlier: Option<u64>, endpoints: usize, ids: &[u64]) -> Option<u64> {
        let endpoint = |number: usize| format!("a:{}", number + 1).parse().expect("an endpoint");
        let responses: Vec<_> = ids.iter().enumerate().map(|(number, id)| (endpoint(number), *id)).collect();
        choose_cluster(earlier, endpoints, &responses).ok()
    }

    #[test]
    fn initial_responses_must_agree() {
        assert_eq!(pinned(None, 3, &[]), None);
        assert_eq!(pinned(None, 3, &[1]), Some(1), "one response suffices if the others are down");
        assert_eq!(pinned(None, 3, &[1, 1, 2]), None);
    }

    #[test]
    fn the_earlier_cluster_counts_as_soon_as_one_belongs_to_it() {
        assert_eq!(pinned(Some(2), 3, &[1, 1, 2]), Some(2));
    }

    #[test]
    fn replacing_cluster_id_requires_majority() {
        assert_eq!(pinned(Some(2), 1, &[1]), Some(1));
        assert_eq!(pinned(Some(2), 2, &[1]), None);
        assert_eq!(pinned(Some(2), 3, &[1, 1]), Some(1));
        assert_eq!(pinned(Some(2), 3, &[1, 1, 3]), None);
    }

    #[test]
    fn error_names_endpoints_clusters_and_remedy() {
        let responses = [("a:1".parse().expect("one"), 0xa), ("b:1".parse().expect("one"), 0xb)];
        let reason = choose_cluster(None, 2, &responses).expect_err("two clusters");
        let expected = "the endpoints belong to different clusters (a:1 is in a, b:1 is in b); correct etcd3.hosts, or remove";
        assert!(reason.starts_with(expected), "{reason}");
    }
}
