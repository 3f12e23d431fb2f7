//! Validates a change of the dynamic configuration before it is written to the store.

use primacy_member::settings::{KeyWarning, Section, Source};

/// The unknown keys and parameters that members will ignore in the dynamic configuration `section`.
pub async fn ignored_in_dynamic(source: &Source, section: &Section) -> Vec<KeyWarning> {
    let Ok((settings, _)) = source.read(Some(section)) else { return Vec::new() };
    let keys = settings.unknown.iter().filter_map(|warning| {
        let mut relative = warning.clone();
        relative.key = warning.key.strip_prefix("bootstrap.dcs.")?.to_owned();
        Some(relative)
    });
    keys.chain(primacy_instance::skipped_parameters(&settings).await).collect()
}

/// Checks `after` against this member's configuration file. Changed PostgreSQL parameters are also checked with the
/// `postgres` program, if it is installed on this host.
///
/// # Errors
/// One line for each problem.
pub async fn validate_dynamic(source: &Source, before: Section, after: Section) -> Result<(), String> {
    let Some(settings) = source.validate_dynamic(&before, &after)? else { return Ok(()) };
    // On a client, any installed PostgreSQL may be of another version than the cluster's.
    if settings.client_only || settings.postgres.find_bin_dir().is_err() {
        return Ok(());
    }
    let skipped_before = match source.read(Some(&before)) {
        Ok((old, _)) => primacy_instance::skipped_parameters(&old).await,
        Err(_) => Vec::new(),
    };
    let skipped = primacy_instance::skipped_parameters(&settings).await.into_iter();
    let mistakes = skipped.filter(|parameter| parameter.is_mistake && !skipped_before.contains(parameter));
    primacy_member::settings::refuse(mistakes).map_err(|error| error.to_string())?;
    primacy_instance::try_parameters(&settings).await.map_err(|error| format!("{error:#}"))
}
