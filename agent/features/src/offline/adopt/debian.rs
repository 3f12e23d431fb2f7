//! Removes the data directory from the clusters that Debian's tools manage, and could delete.

use super::source::Adoption;
use crate::command::failure::Failure;
use primacy_postgres::adoption::{DebianCluster, Unregistered};

/// `primacy adopt --unregister`. The agent and PostgreSQL may be running.
///
/// # Errors
/// If a registration remains.
pub async fn unregister(args: &Adoption<'_>) -> Result<(), Failure> {
    let clusters = DebianCluster::find(&args.settings.postgres.data_dir);
    if clusters.is_empty() {
        return args.operator.print("Debian's tools do not know the data directory; nothing was changed");
    }
    for cluster in clusters {
        remove(args, &cluster).await?;
    }
    Ok(())
}

/// After an adoption or its dry run: warns about each registration, and removes it if the operator agrees. After an adoption,
/// Debian no longer starts the cluster at boot.
///
/// # Errors
/// If one cannot be removed.
pub async fn offer(args: &Adoption<'_>) -> Result<(), Failure> {
    for cluster in DebianCluster::find(&args.settings.postgres.data_dir) {
        if !args.dry_run {
            disable_start(args, &cluster);
        }
        if cluster.is_ending {
            continue;
        }
        args.operator.notify(&format!("warning: {}.", cluster.danger()));
        let answer = if args.dry_run {
            None
        } else {
            args.operator.prompt("Unregister it, and keep its settings? [y/N]")
        };
        if matches!(answer.as_deref(), Some("y" | "Y" | "yes")) {
            remove(args, &cluster).await?;
        } else {
            args.operator.notify("After the adoption, `primacy adopt --unregister` removes the registration and keeps the settings.");
        }
    }
    Ok(())
}

fn disable_start(args: &Adoption<'_>, cluster: &DebianCluster) {
    match cluster.disable_start() {
        Ok(None) => {}
        Ok(Some(path)) => args.operator.notify(&format!(
            "Wrote `manual` to {}, so that only the agent starts PostgreSQL.",
            path.display()
        )),
        Err(error) => args.operator.notify(&format!(
            "warning: Debian still starts this cluster at boot: {error}. Write `manual` to that file."
        )),
    }
}

async fn remove(args: &Adoption<'_>, cluster: &DebianCluster) -> Result<(), Failure> {
    let postgres = &args.settings.postgres;
    let removed = cluster.unregister(&postgres.data_dir, postgres.own_conf().as_deref()).await;
    let name = format!("{}/{}", cluster.version, cluster.name);
    if removed.map_err(Failure::not_done)? == Unregistered::AtNextStart {
        return args.operator.print(&format!(
            "Debian's cluster {name} is unregistered when the agent next starts PostgreSQL. Until then, pg_dropcluster deletes the data"
        ));
    }
    args.operator.print(&format!(
        "unregistered Debian's cluster {name}. Do not run pg_dropcluster, which would still delete pg_hba.conf and pg_ident.conf in {}",
        cluster.directory.display()
    ))
}
