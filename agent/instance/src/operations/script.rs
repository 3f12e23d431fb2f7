//! Runs a restore command in the data directory, and cleans up after one that fails.
//!
//! The marker of a rewind exists meanwhile, so that an agent which finds the directory after a crash quarantines it as
//! incomplete.

use crate::context::Context;
use crate::convert;
use crate::datadir::{space, state_file};
use primacy_core::instance::{Data, Operation, PersistentState};
use primacy_member::host::clock::{calendar_now, instant, now};
use primacy_member::settings::{Method, Settings};
use primacy_postgres::{DataDirState, Error, ForeignData, Instant, QuarantineInfo, RestoreScript};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The delay before a failed command runs again. It doubles with each failure, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// Why a method did not produce a data directory.
#[derive(Clone)]
pub(super) struct MethodError {
    reason: String,
    /// The method is not repeated until the next reload, because each attempt would quarantine another full copy.
    is_final: bool,
}

impl MethodError {
    /// A failure that a repetition would not fix.
    pub(super) fn permanent(reason: impl ToString) -> MethodError {
        MethodError { reason: reason.to_string(), is_final: true }
    }

    fn transient(reason: impl ToString) -> MethodError {
        MethodError { reason: reason.to_string(), is_final: false }
    }
}

impl std::fmt::Display for MethodError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let remedy = if self.is_final { ". Run `primacy reload` to try this method again" } else { "" };
        write!(f, "{}{remedy}", self.reason)
    }
}

struct LastFailure {
    error: MethodError,
    delay: Duration,
    at: Instant,
    /// The number of reloads when it occurred.
    reloads: u64,
}

/// The last failure of each method since the last reload.
#[derive(Default)]
pub(super) struct Failures(RefCell<BTreeMap<String, LastFailure>>);

impl Failures {
    /// The failure that keeps `method` from running now, if there is one.
    pub(super) fn pending(&self, ctx: &Context, method: &str) -> Option<MethodError> {
        let mut failures = self.0.borrow_mut();
        let reloads = *ctx.status.reloads_completed.borrow();
        failures.retain(|_, failure| failure.reloads == reloads);
        let last = failures.get(method).filter(|last| last.error.is_final || last.at.elapsed() < last.delay);
        last.map(|last| last.error.clone())
    }

    /// Records the outcome of an attempt.
    pub(super) fn record(&self, ctx: &Context, method: &str, error: Option<&MethodError>) {
        let earlier = self.0.borrow_mut().remove(method);
        if let Some(error) = error.cloned() {
            let delay = earlier.map_or(RETRY_MIN, |earlier| RETRY_MAX.min(earlier.delay * 2));
            let at = Instant::now();
            let reloads = *ctx.status.reloads_completed.borrow();
            self.0.borrow_mut().insert(method.to_owned(), LastFailure { error, delay, at, reloads });
        }
    }
}

/// Fails if the agent needs a file in the data directory. A restore moves the host's files out of it, and an agent that was
/// interrupted could not start again to put them back.
fn check_own_files(settings: &Settings, data_dir: &Path) -> Result<(), MethodError> {
    let tls =
        [settings.rest.tls.as_ref(), Some(&settings.rest.client_tls), settings.store.tls_files.as_ref()];
    let credentials = tls.into_iter().flatten().flat_map(|it| [&it.trusted, &it.certificate, &it.key]);
    let is_inside = |path: &&PathBuf| {
        path.ancestors().any(|dir| dir.canonicalize().is_ok_and(|dir| dir.starts_with(data_dir)))
    };
    let Some(path) = credentials.chain([&settings.file]).flatten().find(is_inside) else { return Ok(()) };
    Err(MethodError::permanent(format!(
        "the command needs an empty data directory, but the agent needs {}; move that file elsewhere, and restart the agent",
        path.display()
    )))
}

/// Runs `argv`, and then `finish`, which checks the restored data and returns its persistent state. The data directory is
/// vacant after a failure.
pub(super) async fn restore(
    ctx: &Context,
    method: &Method,
    argv: &[String],
    operation: &Operation,
    finish: impl AsyncFnOnce(Data) -> Result<PersistentState, String>,
) -> Result<(), MethodError> {
    let postgres = &ctx.postgres;
    let by = instant(operation.until);
    check_own_files(&ctx.settings(), &ctx.data_dir)?;
    postgres.prepare_restore(by).await.map_err(MethodError::transient)?;
    let existed = ctx.data_dir.exists();
    let unfinished = PersistentState { rewinding: true, ..operation.saved.clone() };
    state_file::begin_rewind(&ctx.data_dir, &unfinished).map_err(MethodError::transient)?;
    if method.keeps_data() {
        reuse_old_data(ctx).map_err(MethodError::transient)?;
    }
    tracing::info!("running the method {}", method.name);
    let script = RestoreScript::new(&method.name, argv, ctx.settings().methods.stall_timeout);
    let result = match postgres.run_restore(script, by).await {
        Ok(()) => match complete(ctx, finish, by).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(MethodError::transient(format!(
                "the command succeeded, but wrote nothing to {}; check where it restores to",
                ctx.data_dir.display()
            ))),
            Err(reason) => Err(quarantine(ctx, MethodError::permanent(reason), None, by).await?),
        },
        Err(error) if method.keeps_data() && ctx.data_dir.join("PG_VERSION").exists() => {
            Err(quarantine(ctx, MethodError::transient(error), Some(&unfinished), by).await?)
        }
        Err(error) if ctx.data_dir.join("global/pg_control").exists() => {
            Err(quarantine(ctx, MethodError::permanent(error), None, by).await?)
        }
        Err(error) => {
            postgres.discard_restored(existed, by).await.map_err(MethodError::transient)?;
            Err(MethodError::transient(error))
        }
    };
    postgres.finish_restore().map_err(MethodError::transient)?;
    state_file::end_rewind(&ctx.data_dir).map_err(MethodError::transient)?;
    result
}

/// Completes the data directory after the command has succeeded. Returns false if the command has written nothing.
async fn complete(
    ctx: &Context,
    finish: impl AsyncFnOnce(Data) -> Result<PersistentState, String>,
    by: Instant,
) -> Result<bool, String> {
    let postgres = &ctx.postgres;
    let text = |error: Error| error.to_string();
    let unusable =
        |why: &dyn std::fmt::Display| format!("the command did not restore a usable data directory: {why}");
    if ctx.with_node(|node| matches!(node.role(), primacy_core::Role::Bootstrap)) == Some(true) {
        let restored = primacy_postgres::Version::of_data(&ctx.data_dir).ok();
        super::major::match_version(ctx, restored)
            .await
            .map_err(|why| unusable(&format!("it is of another major version, and {why}")))?;
    }
    let found = match postgres.inspect(by).await.map_err(text)? {
        DataDirState::Absent => return Ok(false),
        DataDirState::Present(found) => found,
        DataDirState::Incomplete(why) => return Err(unusable(&why)),
        DataDirState::Foreign(ForeignData::NotPostgres) => {
            return Err(unusable(&"PG_VERSION is missing"));
        }
        DataDirState::Foreign(ForeignData::OtherVersion) => {
            return Err(unusable(&"it is of another major version than the programs in postgresql.bin_dir"));
        }
    };
    postgres.set_custom_conf(ctx.settings().postgres.own_conf());
    postgres.sync_restored(by).await.map_err(text)?;
    let state = finish(convert::data(found.system_id, found.position, &found.forks)).await?;
    postgres.finish_restore().map_err(text)?;
    let identity = state_file::identity(&state).map_err(|error| error.to_string())?;
    postgres.set_identity(&identity).await.map(|()| true).map_err(text)
}

/// Moves the newest quarantined directory back for a delta restore, if the leader is alive and has all its transactions.
fn reuse_old_data(ctx: &Context) -> Result<(), Error> {
    let Some(old) = ctx.postgres.quarantined_dirs()?.pop() else { return Ok(()) };
    let view = ctx.with_node(|node| node.is_leader_current(now()).then(|| node.view().clone()));
    if view.flatten().is_some_and(|view| space::is_redundant(&view, &old))
        && ctx.postgres.unquarantine(&old)?
    {
        tracing::info!(from = %old.path.display(), "reusing the files of the old data directory (keep_data)");
    }
    Ok(())
}

/// Quarantines the result of a failed method, and returns `error` with the place. `unfinished` is the state of a delta
/// restore that the next attempt can continue.
async fn quarantine(
    ctx: &Context,
    error: MethodError,
    unfinished: Option<&PersistentState>,
    by: Instant,
) -> Result<MethodError, MethodError> {
    let lineage = unfinished.iter().flat_map(|state| &state.lineage);
    let aside = QuarantineInfo {
        why: format!("a restore failed: {}", error.reason),
        at: calendar_now(),
        partial: unfinished.is_some(),
        member: ctx.settings().name.to_string(),
        lineage: lineage.map(|(epoch, nonce)| format!("timeline {epoch}, mark {nonce}")).collect(),
        ..QuarantineInfo::default()
    };
    match ctx.postgres.quarantine(&aside, || true, by).await {
        Ok(path) => Ok(MethodError {
            reason: format!("{}. The files are kept in {}", error.reason, path.display()),
            ..error
        }),
        Err(second) => Err(MethodError::permanent(format!("{}; {second}", error.reason))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_is_refused_if_the_agent_needs_a_file_in_the_data_directory() {
        let text = "{scope: s, name: n, restapi: {listen: localhost}, etcd3: {host: localhost}, postgresql: {listen: localhost, \
                    data_dir: /d, authentication: {replication: {username: r, password: p}}}}";
        let (settings, _) = Settings::read(text, None, std::iter::empty()).expect("valid");
        let dir = tempfile::tempdir().expect("a directory");
        let data_dir = dir.path().canonicalize().expect("a path").join("data");
        std::fs::create_dir(&data_dir).expect("created");
        let is_refused =
            |file| check_own_files(&Settings { file: Some(file), ..settings.clone() }, &data_dir).is_err();
        assert!(is_refused(data_dir.join("primacy.yml")) && !is_refused(dir.path().join("primacy.yml")));
    }
}
