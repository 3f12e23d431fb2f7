//! `primacy validate`: checks a configuration and its requirements on this host.

use super::cluster::read_settings;
use super::failure::Failure;
use super::terminal::{notify, print};
use crate::daemon::checks;
use primacy_core::Span;
use primacy_features::pooler;
use primacy_member::host::{directories, service_user};
use primacy_member::settings::{Settings, Source, TTL_SECONDS};
use primacy_store::records::bootstrap_edits;
use std::path::Path;

/// Runs the checks of a starting agent. Root runs them as the agent's user. With `strict`, every unknown key or parameter
/// is an error, and not only a likely misspelling.
pub(super) async fn run(path: Option<&Path>, ignore_ports: bool, strict: bool) -> Result<(), Failure> {
    if let Some(result) = super::proxy::validate(path, ignore_ports, strict).await {
        return result;
    }
    let source = Source::of(path);
    let settings = read_settings(&source)?;
    let mut problems = Vec::new();
    if let Some(user) = service_user::become_owner_of(&settings.postgres.data_dir)? {
        notify(&format!("note: checking as the user {user}, because the agent does not run as root"));
        problems.extend(source.read(None).err().map(|why| format!("as the user {user}: {why}")));
    }
    problems
        .extend(checks::findings(&settings, ignore_ports).await.into_iter().map(|finding| finding.message));
    problems.extend(pooler::configured_keys(&settings).err().map(|error| format!("{error:#}")));
    for warning in checks::ignored(&settings).await.iter().filter(|warning| !warning.is_mistake) {
        if strict {
            problems.push(warning.to_string());
        } else {
            notify(&format!("warning: ignoring {warning}"));
        }
    }
    primacy_member::settings::refuse(problems)?;
    if settings.witness {
        return print(&format!("valid: witness {} of cluster {}", settings.name, settings.scope));
    }
    print_notes(&settings);
    let name = &settings.name;
    let scope = &settings.scope;
    let postgres = &settings.postgres;
    let bin_dir = postgres.find_bin_dir()?;
    print(&format!("valid: member {name} of cluster {scope}, PostgreSQL programs in {}", bin_dir.display()))
}

/// Points out valid settings that may not do what the operator expects.
fn print_notes(settings: &Settings) {
    if let Some(warning) = settings.proxy.ports.on_member_warning() {
        notify(&format!("warning: {warning}"));
    }
    let edits = bootstrap_edits::find(settings);
    if !edits.is_empty() {
        notify(&format!("warning: {}; {}", bootstrap_edits::describe(&edits), bootstrap_edits::REMEDY));
    }
    let is_shadowed = |line: &String| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["local", _, user, ref method @ ..] => {
            ["all", &settings.postgres.superuser.username].contains(&user) && method != ["peer"]
        }
        _ => false,
    };
    if settings.postgres.hba.iter().any(is_shadowed) {
        notify(
            "note: pg_hba: your `local` lines do not apply to the superuser. Over the Unix socket only the agent's \
             operating system user can log in as the superuser; other users must connect over TCP",
        );
    }
    let postgres = &settings.postgres;
    let run_dir = settings.postgres.run_dir();
    if postgres.run_dir.is_none()
        && run_dir.parent() != directories::resolve(&postgres.data_dir).unwrap_or_default().parent()
    {
        notify(&format!(
            "note: the run directory is {}, because it cannot be beside the data directory; primacy.run_dir sets another",
            run_dir.display()
        ));
    }
    if let Some(path) =
        postgres.former_conf.as_ref().filter(|path| !path.exists() && postgres.own_conf().is_none())
    {
        notify(&format!(
            "note: postgresql.config_dir: {} does not exist, so only the configuration in the data directory applies",
            path.display()
        ));
    }
    if postgres.parameters.contains_key("hba_file") && !postgres.hba.is_empty() {
        notify("note: postgresql.parameters.hba_file: the file is not used, because pg_hba is set");
    }
    if settings.store.patroni_uses_v2 {
        notify(
            "note: etcd: with this section Patroni uses etcd's v2 keyspace, but Primacy uses v3. It refuses to bootstrap \
             while the v2 keyspace has a cluster of this name",
        );
    }
    for default in settings.replication_defaults() {
        notify(&format!("note: bootstrap.dcs.{default}; in an existing cluster, use `primacy edit-config`"));
    }
    let ttl = settings.core.ttl;
    if ttl > Span::secs(TTL_SECONDS) {
        notify(&format!(
            "note: bootstrap.dcs.ttl: a failover can take {ttl}; remove this key to use the default of {TTL_SECONDS} s; \
             in an existing cluster, use `primacy edit-config`"
        ));
    }
    if !settings.ignored.is_empty() {
        notify(&format!("note: these keys have no effect in Primacy: {}", settings.ignored.join(", ")));
    }
}
