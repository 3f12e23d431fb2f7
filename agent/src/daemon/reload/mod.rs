//! Applies configuration changes while the agent runs. `SIGHUP`, `POST /reload` and each change of the
//! dynamic configuration trigger a reload.
//!
//! A reload has two stages, each in its own task, so that a slow PostgreSQL never delays a change of the
//! failover settings:
//!
//! 1. [`AgentReloader`] validates the configuration and applies it to the agent and its node.
//! 2. [`PostgresReloader`] applies the parameters, `pg_hba` and `pg_ident` to PostgreSQL and reports the
//!    result.
//!
//! Names, addresses and paths change only when the agent is restarted; see `restart_only`.

mod agent;
mod job;
mod postgres;
mod restart_only;

pub(super) use agent::{AgentReloader, ConfigChange, ReloadTargets};
pub(super) use job::Loaded;
pub(super) use postgres::PostgresReloader;
