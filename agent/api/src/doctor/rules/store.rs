//! Rules for the stores other than etcd.

use crate::doctor::facts::Facts;
use crate::doctor::outcome::Outcome;
use primacy_member::settings::STORE;
use primacy_store::backend::Server;

pub(super) fn servers(facts: &Facts) -> Vec<Outcome> {
    if let Err(reason) = &facts.leader {
        let remedy = format!(
            "correct this, or start the {STORE} servers that are down; no failover is possible meanwhile"
        );
        return vec![Outcome::critical(reason, remedy)];
    }
    let judge = |server: &Server| match (server.answers, server.has_leader) {
        (false, _) => Outcome::warning(format!("this {STORE} server is down"), "start it"),
        (true, false) => Outcome::warning(
            format!("this {STORE} server does not follow a leader"),
            "check its log, and that it reaches the other servers",
        ),
        (true, true) => Outcome::ok(if server.is_leader { "leader" } else { "follower" }),
    };
    match facts.servers.as_deref().unwrap_or_default() {
        [] => {
            vec![Outcome::ok(format!("{STORE} has a quorum; it does not list its servers for this client"))]
        }
        servers => servers.iter().map(|server| judge(server).about(&server.name)).collect(),
    }
}
