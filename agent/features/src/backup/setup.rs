//! The first part of `primacy backup setup`: prepares the repository and all members, while the cluster's
//! settings stay unchanged.

use super::Progress;
use super::protocol::{Proposal, Request, Step};
use super::secrets::Secrets;
use crate::backup::jobs::Queue;
use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use primacy_member::settings::backup::Backup;
use primacy_member::settings::{Endpoint, Settings};
use primacy_store::StoreClient;
use primacy_store::records::addresses;
use primacy_store::records::snapshot::Snapshot;
use serde_json::Value;

/// What the operator asks for.
#[derive(Default)]
pub struct Wanted {
    /// The value for `primacy.backup`.
    pub section: Value,
    pub secrets: Secrets,
    /// A change to a stanza that has backups is refused.
    pub is_new_stanza: bool,
    /// The operator has confirmed that no other cluster writes to the stanza.
    pub takes_over: bool,
}

/// Like [`prepare_wanted`], and takes over the stanza of any cluster of the same database.
///
/// # Errors
/// Names each member that has a problem.
pub async fn prepare(
    settings: &Settings,
    snapshot: &Snapshot,
    wanted: (Value, Secrets, bool),
    progress: Progress<'_>,
) -> anyhow::Result<()> {
    let (section, secrets, is_new_stanza) = wanted;
    prepare_wanted(settings, snapshot, Wanted { section, secrets, is_new_stanza, takes_over: true }, progress)
        .await
}

/// Checks the `wanted` section on every member, creates the stanza, and gives the members the secrets. It can
/// be repeated.
///
/// # Errors
/// Names each member that has a problem.
pub async fn prepare_wanted(
    settings: &Settings,
    snapshot: &Snapshot,
    wanted: Wanted,
    progress: Progress<'_>,
) -> anyhow::Result<()> {
    let Wanted { section, secrets, is_new_stanza, takes_over } = wanted;
    let contents = &snapshot.contents;
    ensure!(
        contents.standby_cluster().is_ok_and(|upstream| upstream.is_none()),
        "pgBackRest cannot back up a standby cluster; set up backups on the other site, or after `primacy \
         promote-cluster`"
    );
    let leader = contents.leader_name().context("the cluster has no primary; see `primacy list`")?;
    let mut members = Vec::new();
    for name in addresses::in_store(contents, &snapshot.view).into_keys() {
        let Some(endpoint) = contents.members.get(&name).and_then(|member| member.api_endpoint()) else {
            bail!(
                "{name} is not running, so it cannot be checked; start it, or run `primacy forget {name}` if \
                 it is gone for good"
            );
        };
        ensure!(
            endpoint.tls || secrets.is_empty(),
            "the REST API of {name} has no TLS, so no secret is sent to it; put the secrets into \
             primacy.backup_secrets in each member's file, and repeat the command without the files"
        );
        members.push((name, endpoint));
    }
    let mut rest = settings.rest.clone();
    if !secrets.is_empty() {
        rest.check = primacy_tls::ServerVerification::Names;
    }
    let record = Queue::Backups.find(&contents.notes);
    let location = Backup::parse(&section, &settings.scope).ok().flatten().map(|backup| backup.location());
    let is_own = location.is_some_and(|it| record.location == it || record.earlier_locations.contains(&it));
    let refuses_other_writer = !is_own && !takes_over;
    let probe = primacy_member::host::secret::generate()?;
    let proposal = Proposal { is_new_stanza, refuses_other_writer, section, secrets, probe };
    let (primary, standbys): (Vec<_>, Vec<_>) = members.iter().cloned().partition(|(name, _)| name == leader);
    let ask = async |step, members: &[(String, Endpoint)]| {
        let request = Request::Setup(step, proposal.clone());
        let open_store = || StoreClient::for_command(settings);
        let sent = members.iter().map(|(_, endpoint)| request.send_to_any::<()>(&rest, endpoint, open_store));
        let answers = join_all(sent).await;
        let errors = members
            .iter()
            .zip(answers)
            .filter_map(|((name, _), answer)| Some(format!("{name}: {:#}", answer.err()?)));
        primacy_member::settings::refuse(errors)
    };
    let names: Vec<_> = members.iter().map(|(name, _)| name.as_str()).collect();
    progress(&format!("checking the repository from {}", names.join(", ")));
    ask(Step::Lead, &primary).await?;
    ask(Step::Follow, &standbys).await?;
    ask(Step::Create, &primary).await?;
    ask(Step::Accept, &members).await
}
