//! `primacy version`.

use super::args::{Members, Role};
use super::cluster::{members, read_cluster, settings_and_names};
use super::failure::Failure;
use super::terminal::print_line;
use primacy_member::http;

pub(super) async fn run(args: &Members) -> Result<(), Failure> {
    print_line(concat!("primacy ", env!("CARGO_PKG_VERSION")))?;
    if args.cluster.scope.is_none() {
        return Ok(());
    }
    let (settings, names) = settings_and_names(args)?;
    for (name, endpoint) in members(&read_cluster(&settings).await?.contents, &names, Role::Any)? {
        let versions = http::member_status(&settings.rest, &endpoint).await.map(|status| {
            let postgres = status.server_version;
            let postgres =
                postgres.map(|number| format!(" PostgreSQL {}.{}", number / 10_000, number % 10_000));
            format!("primacy {}{}", status.primacy.version.unwrap_or_default(), postgres.unwrap_or_default())
        });
        print_line(&format!("{name}: {}", versions.as_deref().unwrap_or("no answer")))?;
    }
    Ok(())
}
