//! `primacy backup verify --checksums`.

use super::local::Local;
use crate::cli::args::Cluster;
use crate::cli::cluster::store_client;
use crate::cli::failure::Failure;
use crate::cli::terminal::{notify, print_line};
use primacy_features::backup::jobs::Queue;
use primacy_features::backup::pgbackrest::PgBackRest;
use primacy_features::backup::record_check;

pub(super) async fn run(cluster: &Cluster) -> Result<(), Failure> {
    let local = Local::read(cluster).await?;
    let backup = local.backup()?;
    let location = backup.location();
    notify(&format!("reading all files of {location}"));
    let result = PgBackRest::of_member(&local.settings, backup).verify_checksums().await;
    let now = jiff::Timestamp::now().as_second();
    let record = |record: &mut _| {
        record_check(record, &result, &location, now);
        Some(())
    };
    if let Err(error) = Queue::Checks.update(&store_client(&local.settings)?, record).await {
        notify(&format!("warning: could not record the result in the store: {error}"));
    }
    print_line(&result.map_err(|error| Failure::not_done(format!("{error:#}")))?)
}
