//! Refuses a switchover after which PgBouncer would keep sending clients to the old primary.

use crate::pooler::control::{Members, Trial};
use crate::pooler::drain::Poolers;
use futures_util::future::try_join_all;
use primacy_core::Name;
use primacy_core::store::Target;
use primacy_member::settings::Settings;
use primacy_member::status::StatusHandle;
use primacy_store::records::directory::Directory;
use primacy_store::records::member_key::field;
use primacy_store::records::sites;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time within which all agents notice that a PgBouncer has started or stopped.
const AGREEMENT_TIME: Duration = Duration::from_secs(3);

/// Checks every member that the leader may choose.
///
/// # Errors
/// The reason and the remedy.
pub(crate) async fn check(
    settings: &Settings,
    status: &StatusHandle,
    directory: &Directory,
    poolers: &Poolers,
    to: &Target,
) -> Result<(), String> {
    let Some(pgbouncer) = settings.pgbouncer.clone().filter(|it| it.config_dir.is_some()) else {
        return Ok(());
    };
    let mut members = directory.get().members.clone();
    let Some((primary, _)) = directory.get().leader.clone() else { return Ok(()) };
    // A standby cluster does not repoint PgBouncer.
    if members.remove(&primary).is_some_and(|leader| leader.role == "standby_leader") {
        return Ok(());
    }
    members.retain(|name, key| sites::is_among(to, name, key) && !is_never_promoted(status, name));
    if members.is_empty() {
        return Ok(());
    }
    let agents = members.keys().map(|name| check_agent(poolers, directory, name));
    try_join_all(agents).await?;
    let candidates = members.into_keys().collect();
    let trial = Trial { settings: pgbouncer, members: Members::known_to(directory), primary, candidates };
    trial.run().await.map_err(|error| format!("{error:#}"))
}

fn is_never_promoted(status: &StatusHandle, name: &str) -> bool {
    status
        .node_is(|node| node.view().members.get(&Name::from(name)).is_some_and(|record| record.priority == 0))
}

/// The candidate's agent must control as many instances as this one, because it is the one that repoints them.
async fn check_agent(poolers: &Poolers, directory: &Directory, name: &str) -> Result<(), String> {
    let own = || poolers.pgbouncer.controlled();
    let agreement = async {
        while own() > 0 && controlled_by(directory, name) < Some(own()) {
            sleep(AGREEMENT_TIME / 10).await;
        }
    };
    timeout(AGREEMENT_TIME, agreement).await.map_err(|_| {
        format!(
            "the agent of {name} does not confirm that it controls every PgBouncer; check its log and its \
             primacy.pgbouncer section, or name another candidate"
        )
    })
}

/// The number of instances that the agent of `name` controls; `None` if that is unknown.
fn controlled_by(directory: &Directory, name: &str) -> Option<usize> {
    directory.get().members.get(name)?.get(field::PGBOUNCERS).known()
}
