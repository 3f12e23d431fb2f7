//! Resolves a command's arguments to settings, the cluster's state and its members.

use super::args::{Cluster, Members, Role};
use super::failure::Failure;
pub(super) use primacy_features::command::access::{read_cluster, read_store, store_client};
use primacy_member::host::service_user;
use primacy_member::settings::{ClientOptions, Endpoint, Settings, Source};
use primacy_store::records::directory::{Contents, Member};

/// The configuration named by `-c` or by patronictl's environment variable, or else a default one.
pub(super) fn source(cluster: &Cluster) -> Source {
    let options = ClientOptions {
        scope: cluster.scope.clone(),
        store: cluster.dcs_url.clone(),
        store_variable: std::env::var("DCS_URL").ok().filter(|url| !url.is_empty()),
        insecure: cluster.insecure,
    };
    let path = cluster.config.clone().or_else(super::arguments::ctl_file);
    Source::for_command(path.as_deref(), super::arguments::default_ctl_file(), options)
}

/// Refuses a client configuration. Other errors in the configuration are left to the command.
pub(super) fn check_member(cluster: &Cluster) -> Result<(), Failure> {
    if !settings(cluster).is_ok_and(|settings| settings.client_only) {
        return Ok(());
    }
    Err(Failure::not_done(
        "this command acts on the member that the configuration describes, and this configuration describes none; \
         pass a member's file with -c and without --dcs-url, or name a member if the command takes one",
    ))
}

/// Reads the settings, and checks that they belong to the cluster named on the command line, if any.
pub(super) fn settings(cluster: &Cluster) -> Result<Settings, Failure> {
    let settings = read_settings(&source(cluster))?;
    match cluster.scope.as_ref().filter(|scope| **scope != settings.scope) {
        Some(other) => Err(Failure::not_done(format!(
            "this configuration belongs to cluster {}, not {other}; pass a configuration of {other} with -c",
            settings.scope
        ))),
        None => Ok(settings),
    }
}

/// Reads the settings, and returns them with the member names from the command line. The first positional argument
/// counts as a member name unless it is the cluster's name. With a client configuration it always is, as in patronictl.
pub(super) fn settings_and_names(args: &Members) -> Result<(Settings, Vec<String>), Failure> {
    let settings = read_settings(&source(&args.cluster))?;
    let first = args.cluster.scope.iter().filter(|first| **first != settings.scope);
    let names = first.chain(&args.members).cloned().collect();
    Ok((settings, names))
}

/// Reads the settings without the dynamic configuration.
pub(super) fn read_settings(source: &Source) -> Result<Settings, Failure> {
    let (settings, _) = source.read(None).map_err(Failure::not_done)?;
    service_user::record_configuration(settings.file.as_deref(), &settings.postgres.data_dir);
    Ok(settings)
}

/// Whether the member has `role` according to the store.
pub(super) fn has_role(contents: &Contents, name: &str, role: Role) -> bool {
    role == Role::Any || (contents.leader_name() == Some(name)) == (role == Role::Primary)
}

/// The REST endpoint of a member whose agent is running.
pub(super) fn endpoint(contents: &Contents, name: &str) -> Result<Endpoint, Failure> {
    contents.members.get(name).and_then(Member::api_endpoint).ok_or_else(|| {
        Failure::not_done(format!(
            "{name} is not a running member; check the name with `primacy list`, and start its agent"
        ))
    })
}

/// The named members, or all if `names` is empty, that have `role`, with their REST endpoints. The leader comes last.
pub(super) fn members(
    contents: &Contents,
    names: &[String],
    role: Role,
) -> Result<Vec<(String, Endpoint)>, Failure> {
    let all: Vec<String> = contents.members.keys().cloned().collect();
    let names = if names.is_empty() { &all } else { names };
    let with_endpoint = |name: &String| Ok((name.clone(), endpoint(contents, name)?));
    let mut members = names.iter().map(with_endpoint).collect::<Result<Vec<_>, Failure>>()?;
    members.retain(|(name, _)| has_role(contents, name, role));
    if members.is_empty() {
        return Err(no_matching_member());
    }
    members.sort_by_key(|(name, _)| contents.leader_name() == Some(name));
    Ok(members)
}

/// The failure for a selection of members that is empty.
pub(super) fn no_matching_member() -> Failure {
    Failure::not_done("no running member matches; `primacy list` shows the members and their roles")
}
