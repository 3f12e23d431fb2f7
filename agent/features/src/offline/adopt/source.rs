//! Reads the cluster that is to be adopted, and makes the checks that all kinds of adoption share.

use super::access;
use super::report::Report;
use crate::command::access::read_store;
use crate::command::failure::Failure;
use crate::offline::Operator;
use crate::offline::former;
use futures_util::future::LocalBoxFuture;
use primacy_core::SystemId;
use primacy_core::policy::adopt::{Refusal, cluster_exists};
use primacy_instance::adoption::{Candidate, step_deadline};
use primacy_instance::{preflight, try_parameters};
use primacy_member::settings::{STORE, Section, Settings, pause};
use primacy_postgres::adoption::RunningServer;
use primacy_postgres::names::{IDENTITY, RECOVERED};
use primacy_store::adoption::FormerKeys;
use primacy_store::records::snapshot::Snapshot;
use std::path::PathBuf;

/// An operator's request.
pub struct Adoption<'a> {
    pub operator: &'a dyn Operator,
    /// The member's configuration.
    pub file: primacy_member::settings::Source,
    /// Its settings without the dynamic configuration.
    pub settings: Settings,
    /// Adds what keeps an agent with these settings from starting, and the keys that it ignores.
    pub check_host: for<'b> fn(&'b Settings, &'b mut Report) -> LocalBoxFuture<'b, ()>,
    pub dry_run: bool,
    pub accept_loss: bool,
    /// The members that are off for good.
    pub exclude: Vec<String>,
}

/// The cluster as the store shows it, and this member's settings in it.
pub(super) struct Source {
    /// The member's file, combined with the dynamic configuration if that is valid.
    pub settings: Settings,
    /// The v3 keyspace.
    pub snapshot: Snapshot,
    /// Patroni's keys.
    pub keys: FormerKeys,
    /// The dynamic configuration.
    pub dynamic: Option<Section>,
}

impl Source {
    /// Reads the store. An invalid dynamic configuration is a blocker.
    pub(super) async fn read(args: &Adoption<'_>, report: &mut Report) -> Result<Source, Failure> {
        let settings = args.settings.clone();
        let snapshot = read_store(&settings).await?;
        let keys = former::read_keys(&settings, &snapshot).await?;
        let invalid =
            |error| format!("the key {}config is invalid ({error}); correct or remove it", settings.prefix);
        let dynamic = report.check(keys.dynamic().map_err(invalid)).flatten();
        let combined = dynamic.as_ref().and_then(|section| report.check(args.file.read(Some(section))));
        Ok(Source { settings: combined.map_or(settings, |(settings, _)| settings), snapshot, keys, dynamic })
    }

    /// Whether the cluster is in maintenance mode.
    pub(super) fn is_paused(&self) -> bool {
        self.dynamic.as_ref().is_some_and(|section| pause::details(section).is_some())
    }

    /// The system identifier in Patroni's `initialize` key.
    pub(super) fn system(&self) -> Option<SystemId> {
        self.keys.text("initialize")?.parse().ok().map(SystemId)
    }

    /// Checks the configuration, and lists how it changes the local instance. `server` is the running server if the
    /// adoption will not restart it. Returns the `pg_hba.conf` that the instance has used.
    pub(super) async fn compare(
        &self,
        args: &Adoption<'_>,
        local: &Candidate,
        server: Option<&RunningServer>,
        report: &mut Report,
    ) -> PathBuf {
        let settings = &self.settings;
        let postgres = &local.postgres;
        report.replication = settings.replication_defaults().into_iter().map(str::to_owned).collect();
        report.check(preflight::check_keys(settings, false));
        report.check(try_parameters(settings).await);
        (args.check_host)(settings, report).await;

        let config_file =
            local.server.as_ref().map_or_else(|| former_config(settings), |it| it.config_file.clone());
        let former = postgres.former_parameters(&config_file);
        let changes = postgres.parameter_changes(&former, server, step_deadline()).await;
        report.parameters = report.check(changes).unwrap_or_default();
        let [hba, ident] = match &local.server {
            Some(server) => [server.hba_file.clone(), server.ident_file.clone()],
            None => {
                [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")].map(|(parameter, name)| {
                    let beside = Some(config_file.with_file_name(name)).filter(|path| path.exists());
                    let named = former.get(parameter).map(|path| local.data_dir().join(path));
                    named.or(beside).unwrap_or_else(|| local.data_dir().join(name))
                })
            }
        };
        access::compare(&settings.postgres, [&hba, &ident], self.dynamic.is_some(), report);
        if local.server.is_some() {
            let roles = report.check(postgres.differing_roles(step_deadline()).await).unwrap_or_default();
            let line = |role| {
                format!(
                    "role {role} is created, or gets the password in the leader's postgresql.authentication"
                )
            };
            report.access.extend(roles.into_iter().map(line));
        }
        hba
    }

    /// The message for a data directory that cannot be adopted.
    pub(super) fn explain(&self, refusal: Refusal, local: &Candidate) -> String {
        match refusal {
            Refusal::OtherSystem(cluster) => format!(
                "the data directory has system identifier {}, but the cluster in {STORE} has {cluster}; correct scope or \
                 postgresql.data_dir",
                local.data.system
            ),
            Refusal::PromotedManually | Refusal::AlreadyManaged
                if self.system().is_none() && !cluster_exists(&self.snapshot.view) =>
            {
                format!(
                    "this data directory belonged to a Primacy cluster, of which {STORE} has no keys. Check scope and namespace. If \
                     {STORE} has lost its data, run `primacy rebuild-store`. To start a new cluster from it, first run: rm -f {0}/{IDENTITY} {0}/{RECOVERED} {1}/{IDENTITY}",
                    local.data_dir().display(),
                    local.run_dir().display()
                )
            }
            Refusal::PromotedManually => format!(
                "this data directory belonged to a Primacy cluster and has since been promoted without Primacy. If you \
                 moved the cluster to another manager on purpose, pause it and run `primacy adopt --revert` on all \
                 members, which deletes their primacy.json and the keys below {}primacy/; then adopt them again",
                self.settings.prefix
            ),
            Refusal::AlreadyManaged => {
                "this data directory already belongs to a Primacy cluster; start its agent or, if \
                 another manager has run it since, run `primacy adopt --revert` first"
                    .to_owned()
            }
        }
    }
}

/// The main configuration file of a stopped server.
pub(crate) fn former_config(settings: &Settings) -> PathBuf {
    let outside = settings.postgres.former_conf.clone().filter(|path| path.exists());
    outside.unwrap_or_else(|| settings.postgres.data_dir.join("postgresql.conf"))
}
