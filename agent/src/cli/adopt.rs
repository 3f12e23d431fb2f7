//! `primacy adopt`: takes over a cluster from another manager, or a standalone server. The decisions are in
//! [`primacy_core::policy::adopt`].

mod access;
mod dns;
mod first;
mod members;
mod report;
mod revert;
mod running;
mod source;
mod stopped;

use super::adopt_args::AdoptArgs;
use super::args::Cluster;
use super::cluster::settings;
use super::failure::Failure;
use crate::host::service_user::become_owner_of;

pub async fn run(cluster: &Cluster, args: &AdoptArgs) -> Result<(), Failure> {
    become_owner_of(&settings(cluster)?.postgres.data_dir)?;
    if args.hold_dns {
        dns::hold(cluster).await
    } else if args.revert {
        revert::run(cluster, args).await
    } else if args.running {
        running::run(cluster, args).await
    } else {
        stopped::run(cluster, args).await
    }
}
