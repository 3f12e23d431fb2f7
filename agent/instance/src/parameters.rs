//! Warnings about configured parameters that the installed PostgreSQL does not have.

use crate::adapter;
use crate::timing::probe_deadline;
use primacy_member::settings::{KeyWarning, Settings, similar};
use primacy_postgres::Postgres;
use std::path::PathBuf;

/// A warning for each parameter in `settings` that is skipped. There are none if PostgreSQL's programs cannot be run.
pub async fn skipped_parameters(settings: &Settings) -> Vec<KeyWarning> {
    match adapter::create(settings, PathBuf::new()) {
        Ok(postgres) => skipped_by(&postgres).await,
        Err(_) => Vec::new(),
    }
}

/// A warning for each parameter in the adapter's configuration that is skipped.
pub async fn skipped_by(postgres: &Postgres) -> Vec<KeyWarning> {
    let unknown = postgres.unknown_parameters(&postgres.desired_config()).await;
    if unknown.is_empty() {
        return Vec::new();
    }
    let known = postgres.parameter_names(probe_deadline()).await.unwrap_or_default();
    let warning = |name: &String| {
        let key = format!("postgresql.parameters.{name}");
        match similar(name, known.iter().map(String::as_str)) {
            Some(meant) => KeyWarning::mistake(
                key,
                format!("unrecognized configuration parameter; did you mean {meant:?}?"),
            ),
            None => KeyWarning::harmless(key, "this version of PostgreSQL does not have the parameter"),
        }
    };
    unknown.iter().map(warning).collect()
}
