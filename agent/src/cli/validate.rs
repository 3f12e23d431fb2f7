//! `primacy validate`: checks a configuration and its requirements on this host.

use super::cluster::read_settings;
use super::failure::Failure;
use super::terminal::print;
use crate::config::{Settings, Source, TTL_SECONDS};
use crate::host::directories;
use crate::instance::preflight;
use primacy_core::Span;
use std::path::Path;

pub async fn run(path: Option<&Path>) -> Result<(), Failure> {
    let settings = read_settings(&Source::of(path))?;
    preflight::check_keys(&settings, !preflight::has_data(&settings))?;
    let bin_dir = preflight::check_data_version(&settings).await?;
    directories::check_existing(&settings.postgres.data_dir, settings.postgres.port)?;
    settings.rest.server()?;
    settings.rest.check_dates()?;
    primacy_guard::kernel::check().map_err(Failure::not_done)?;
    settings.reject_warnings(|_| false).map_err(Failure::not_done)?;
    preflight::check_options(&settings).await?;
    print_notes(&settings);
    let (name, scope) = (&settings.name, &settings.scope);
    print(&format!("valid: member {name} of cluster {scope}, PostgreSQL programs in {}", bin_dir.display()))
}

/// Points out valid settings that may not do what the operator expects.
fn print_notes(settings: &Settings) {
    let is_shadowed = |line: &String| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["local", _, user, ref method @ ..] => {
            ["all", &settings.postgres.superuser.username].contains(&user) && method != ["peer"]
        }
        _ => false,
    };
    if settings.postgres.hba.iter().any(is_shadowed) {
        eprintln!(
            "note: pg_hba: your `local` lines do not apply to the superuser. Over the Unix socket only the agent's \
             operating system user can log in as the superuser; other users must connect over TCP"
        );
    }
    if settings.store.patroni_uses_v2 {
        eprintln!(
            "note: etcd: with this section Patroni uses etcd's v2 keyspace, but Primacy uses v3. It refuses to bootstrap \
             while the v2 keyspace has a cluster of this name"
        );
    }
    let ttl = settings.core.ttl;
    if ttl > Span::secs(TTL_SECONDS) {
        eprintln!(
            "note: bootstrap.dcs.ttl: a failover can take {ttl}; remove this key to use the default of {TTL_SECONDS} s"
        );
    }
    if !settings.ignored.is_empty() {
        eprintln!("note: these keys have no effect in Primacy: {}", settings.ignored.join(", "));
    }
}
