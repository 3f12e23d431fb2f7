//! `cargo lab tools`: checks that the third-party tools used with Patroni work with a Primacy cluster.

mod commands;
mod routing;

use anyhow::Result;

use self::commands::Tools;
use crate::lab::{Lab, Options};
use crate::patroni;
use crate::tally::Tally;

/// A tool's arguments and a substring of its expected output. `STANDBY` stands for a currently streaming
/// standby.
type Invocation = (&'static str, &'static str);

const PATRONICTL: &[Invocation] = &[
    ("list", "streaming"),
    ("topology", "+ STANDBY"),
    ("version lab", "PostgreSQL"),
    ("show-config", "maximum_lag_on_failover"),
    ("edit-config --force -s maximum_lag_on_failover=2000000", "Configuration changed"),
    ("reload lab --force", "Reload request received for member STANDBY"),
    ("switchover lab --force", "Successfully switched over"),
    ("failover lab --candidate STANDBY --force", "Successfully failed over to \"STANDBY\""),
    ("switchover lab --candidate STANDBY --scheduled 2099-01-01T00:00+00:00 --force", "Switchover scheduled"),
    ("list", "Switchover scheduled at: 2099-01-01"),
    ("flush lab switchover --force", "scheduled switchover deleted"),
    ("reinit lab STANDBY --force --wait", "Reinitialize is completed on: STANDBY"),
    ("restart lab STANDBY --force", "Success: restart on member STANDBY"),
    ("restart lab --role primary --force", "Success: restart on member"),
    (
        "restart lab STANDBY --scheduled 2099-01-01T00:00+00:00 --force",
        "Success: restart scheduled on member STANDBY",
    ),
    ("list", "2099-01-01"),
    ("flush lab restart --force", "Success: flush scheduled restart"),
    ("pause lab --wait", "Success: cluster management is paused"),
    ("list", "Maintenance mode: on"),
    ("restart lab --role primary --force", "Success: restart on member"),
    ("switchover lab --candidate STANDBY --force", "Successfully switched over to \"STANDBY\""),
    ("resume lab --wait", "Success: cluster management is resumed"),
    ("dsn lab -r replica", "port=5432"),
    ("query lab -U postgres -c SELECT(6*7)", "42"),
    ("history", "no recovery target specified"),
    ("flush lab switchover --force", "No pending scheduled switchover"),
];

const CHECK_PATRONI: &[Invocation] = &[
    ("cluster_has_leader", "CLUSTERHASLEADER OK"),
    ("cluster_has_replica --warning 2: --critical 1:", "CLUSTERHASREPLICA OK"),
    ("cluster_node_count --warning 3: --critical 2:", "CLUSTERNODECOUNT OK"),
    ("cluster_is_in_maintenance", "CLUSTERISINMAINTENANCE OK"),
    ("cluster_has_scheduled_action", "CLUSTERHASSCHEDULEDACTION OK"),
    ("node_is_alive", "NODEISALIVE OK"),
    ("node_is_pending_restart", "NODEISPENDINGRESTART OK"),
];

/// Runs every tool against the lab's healthy cluster and prints each result.
///
/// # Errors
/// The tools cannot be installed, or the cluster is not healthy between two groups of checks.
pub fn run(lab: &Lab, options: &Options) -> Result<Tally> {
    let tools = Tools::install(lab)?;
    let mut tally = Tally::default();
    let mut log = |name: &str, result| tally.log(name, result);
    tools.wait_for_all()?;
    for (args, expected) in PATRONICTL {
        log(&format!("patronictl {args}"), tools.patronictl(args, expected));
    }
    log("patronictl switchover in 10 s", tools.scheduled_switchover());
    tools.wait_for_all()?;
    for (args, expected) in CHECK_PATRONI {
        log(&format!("check_patroni {args}"), tools.check_patroni(args, expected));
    }
    log("etcdctl get leader", tools.leader_by_etcdctl());
    log("patronictl remove deletes a stopped cluster", tools.remove_stopped_cluster());
    log("the Prometheus parser reads /metrics", tools.metrics());
    log("primacy query finds the schema that post_bootstrap created", tools.query_bootstrap_schema());
    log("primacy list -w 1 refreshes for 3 s", tools.watch_list());
    log("psql finds the primary with target_session_attrs", tools.multi_host_psql());
    log("migration from Patroni and back", patroni::migrate_and_revert(options));
    log("PgBouncer and HAProxy through a switchover", tools.pgbouncer());
    log("keepalived moves an address with the primary", tools.keepalived());
    log("HAProxy through the loss of the primary's host", tools.haproxy());
    tools.wait_for_all()?;
    Ok(tally)
}
