//! Derives the core's [`Config`] from the dynamic configuration, the tags and the `primacy` section.

use super::errors::Errors;
use super::keys;
use super::time::{parse_duration, parse_time};
use super::timing;
use primacy_core::{Config, ConfigError, Name, Span};
use std::time::Duration;

const TTL_SECONDS_MAX: u64 = 3_600;

/// With early failover, how long the leader may go without a heartbeat before standbys probe it. Two heartbeats fit
/// into this time.
const SUSPECT_AFTER: Span = Span::millis(900);

const HEALTH_AGE_MAX: Duration = Duration::from_secs(3_600);

/// The lower bound of `primary_stop_timeout`. With less, every stop would end in a kill and a crash recovery.
const STOP_SECONDS_MIN: u64 = 5;

const SUSPEND_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The lower bound of `retry_timeout`, as in Patroni. It leaves time for several requests.
const RETRY_SECONDS_MIN: u64 = 3;

const SECONDS_PER_DAY: u64 = 86_400;

/// The settings of the failover protocol for the member `name`.
pub fn config(name: &str, file: &keys::File, errors: &mut Errors) -> Config {
    let mut core = from_dynamic(name, &file.bootstrap.dcs, &file.tags, errors);
    core.rewind = file.postgresql.use_pg_rewind.unwrap_or(file.bootstrap.dcs.postgresql.use_pg_rewind());
    if let Some(text) = &file.primacy.health_age {
        core.health_age = health_age(text, errors).unwrap_or(core.health_age);
    }
    if file.primacy.early_failover() {
        core.suspect_after = SUSPECT_AFTER;
    }
    timing::apply(&mut core, file.primacy.kill_budget.as_deref(), errors);
    core.retry_timeout = retry_timeout(&file.bootstrap.dcs);
    core.crash_failover = crash_failover(&file.bootstrap.dcs, file.primacy.early_failover);
    core.suspend_timeout = suspend_timeout(file.primacy.suspend_timeout(), errors);
    core
}

/// The value of [`Config::suspend_timeout`](primacy_core::Config::suspend_timeout), from `primacy.suspend_timeout`.
fn suspend_timeout(text: &str, errors: &mut Errors) -> Option<Span> {
    let Some(given) = parse_duration(text).filter(|given| *given <= SUSPEND_TIMEOUT_MAX) else {
        errors.push(format!(
            "primacy.suspend_timeout: expected a duration of up to 10min, such as 30s, or 0 to kill PostgreSQL at once, found {text:?}"
        ));
        return None;
    };
    (!given.is_zero()).then(|| Span::secs(given.as_secs()))
}

/// The value of [`Config::retry_timeout`](primacy_core::Config::retry_timeout).
fn retry_timeout(dcs: &keys::Dcs) -> Option<Span> {
    dcs.retry_timeout.map(|seconds| Span::secs(seconds.clamp(RETRY_SECONDS_MIN, TTL_SECONDS_MAX)))
}

/// Whether a failover may replace crash recovery. A configured start timeout states how long to wait for the recovery.
fn crash_failover(dcs: &keys::Dcs, early_failover: Option<bool>) -> bool {
    early_failover.unwrap_or(true) && dcs.primary_start_timeout.or(dcs.master_start_timeout).is_none()
}

fn from_dynamic(name: &str, dcs: &keys::Dcs, tags: &keys::Tags, errors: &mut Errors) -> Config {
    let mut ttl = dcs.ttl();
    if ttl > TTL_SECONDS_MAX {
        errors.push(format!(
            "bootstrap.dcs.ttl: must be at most {TTL_SECONDS_MAX} s, because a failover can take that long"
        ));
        ttl = TTL_SECONDS_MAX;
    }
    let mut config = Config::new(Name::from(name), Span::secs(ttl));
    if ttl < 5 {
        config.demote_lead = Span(config.ttl.0 / 5);
    }
    config.lag_bytes_max = dcs.maximum_lag_on_failover();
    match dcs.primary_start_timeout.or(dcs.master_start_timeout) {
        Some(0) => config.restarts_max = 0,
        Some(seconds) => config.start_timeout = Span::secs(seconds.min(SECONDS_PER_DAY)),
        None => {}
    }
    // These default timeouts are so long that, in practice, a stop or a clone runs for as long as it makes
    // progress.
    config.stop_timeout = Span::secs(SECONDS_PER_DAY);
    config.clone_timeout = Span::secs(21 * SECONDS_PER_DAY);
    if let Some(seconds @ 1..) = dcs.primary_stop_timeout.or(dcs.master_stop_timeout) {
        config.stop_timeout = Span::secs(seconds.clamp(STOP_SECONDS_MIN, SECONDS_PER_DAY));
    }
    config.priority = tags.priority();
    config.sync_priority = tags.sync_priority();
    (config.acks, config.chosen) = acks(dcs, errors);
    config.health_age = config.default_health_age();
    config.sync_lag_max = dcs.maximum_lag_on_syncnode().max(0).unsigned_abs();
    config.strict = dcs.synchronous_mode_strict.into();
    config.failsafe = dcs.failsafe_mode();
    config.forget_after = config.ttl.times(12);
    config.paused = dcs.pause.unwrap_or(false);
    if let Some(Err(why)) = dcs.pause_until.as_deref().map(parse_time) {
        errors.push(format!("bootstrap.dcs.pause_until: {why}"));
    }
    if dcs.retry_timeout.is_some_and(|seconds| seconds < 1) {
        errors.push("bootstrap.dcs.retry_timeout: must be at least 1");
    }
    if let Err(error) = config.validate() {
        errors.push(describe_by_key(&error));
    }
    config
}

/// The number of standbys that must confirm a commit, and whether they are a fixed set instead of a quorum.
fn acks(dcs: &keys::Dcs, errors: &mut Errors) -> (usize, bool) {
    let count = dcs.synchronous_node_count();
    if !(1..=100).contains(&count) {
        errors.push("bootstrap.dcs.synchronous_node_count: must be 1 to 100; for asynchronous replication set synchronous_mode: off");
    }
    let mode = dcs.synchronous_mode().to_ascii_lowercase();
    match mode.as_str() {
        "off" | "false" | "no" => (0, false),
        "on" | "true" | "yes" => (count, true),
        "quorum" => (count, false),
        _ => {
            errors
                .push(format!("bootstrap.dcs.synchronous_mode: expected off, on or quorum, found {mode:?}"));
            (0, false)
        }
    }
}

/// Describes an error in a derived setting by the configuration key that it is derived from.
fn describe_by_key(error: &ConfigError) -> String {
    let key = match error.field {
        "ttl" | "stop_budget" | "heartbeat_interval" => "bootstrap.dcs.ttl",
        "store_timeout" | "retry_after" => "bootstrap.dcs.retry_timeout",
        other => other,
    };
    format!("{key}: {}", error.rule)
}

/// Parses the maximum age of the last successful health check of a primary. 0 disables the check.
fn health_age(text: &str, errors: &mut Errors) -> Option<Span> {
    let given = parse_duration(text).filter(|given| given.is_zero() || *given <= HEALTH_AGE_MAX);
    if given.is_none() {
        errors.push(format!(
            "primacy.health_age: expected a duration of up to 1h, such as 10s, or 0 to disable the check, found {text:?}"
        ));
    }
    given.map(|given| Span::secs(given.as_secs()))
}
