//! `primacy init --from-backup`: chooses the backup, and derives the new cluster's configuration from it.
//!
//! Nothing proves that the original cluster is gone, so the new one always writes to a stanza of its own.

use super::document::section;
use crate::backup::catalog::Stanza;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::plan::Lineage;
use crate::backup::secrets::Secrets;
use crate::backup::target::{Target, time_text};
use crate::config::backup::Backup;
use crate::config::{Section, patch};
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_postgres::Version;
use serde_json::{Value, json};

/// The backups from which a cluster is created.
pub struct Source {
    /// The keys of `primacy.backup` that the operator has given.
    section: Section,
    secrets: Secrets,
    target: Target,
}

/// The result of reading the repository.
pub(super) struct Choice {
    pub version: Version,
    /// The dynamic configuration, if the backup has one.
    dynamic: Option<Section>,
    /// Further keys of the member's file.
    keys: Section,
}

impl Source {
    /// `section` has the repository, and optionally the stanza to restore.
    pub fn new(section: Section, secrets: Secrets, target: Target) -> Source {
        Source { section, secrets, target }
    }

    /// Reads the repository, as the agent's user. `scope` is the name of the new cluster.
    pub(super) async fn choose(&self, scope: &str) -> anyhow::Result<Choice> {
        let backup = Backup::parse(&json!(self.section), scope).map_err(|lines| anyhow!(lines.join("\n")))?;
        let scratch = tempfile::tempdir()?;
        let config = scratch.path().join("pgbackrest.conf");
        let tool =
            PgBackRest::configure(&config, backup.context("no repository is named")?, &self.secrets, None)?;
        tool.check_version(None).await?;
        let stanza = self.stanza(&tool, scope).await?;
        let version = Version::parse(&stanza.version)?;
        tool.check_version(Some(version)).await?;
        let archive = tool.archive(&stanza).await?;
        let plan = Lineage::choose(&archive, &stanza.backups, None, &self.target).plan(&self.target)?;
        if let Target::Time(time) = &self.target {
            ensure!(
                time.as_second() <= plan.range.to + 60,
                "the archive ends at about {}; choose an earlier time, or omit --to",
                time_text(plan.range.to)
            );
        }
        note!(
            "restoring backup {} of stanza {} up to {}; its WAL was last archived at {}",
            plan.backup.label,
            stanza.name,
            self.target,
            time_text(plan.range.to)
        );
        let origin = stanza.backups.iter().rev().find_map(|backup| backup.origin.clone());
        if origin.is_none() {
            note!(
                "warning: Primacy has not taken these backups, so the cluster gets the default dynamic configuration"
            );
        }
        let mut own = self.section.clone();
        own.insert(
            "stanza".to_owned(),
            json!(format!("{scope}-{}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"))),
        );
        own.entry("encrypted").or_insert(json!(false));
        own.entry("s3_ca_file").or_insert(Value::Null);
        let from_backup =
            json!({"stanza": stanza.name, "label": plan.backup.label, "recovery_conf": plan.parameters});
        let mut keys =
            section(json!({"bootstrap": {"dcs": {"primacy": {"backup": own}}, "from_backup": from_backup}}));
        patch(&mut keys, self.secrets.section());
        if let Some(origin) = &origin {
            patch(
                &mut keys,
                section(
                    json!({"postgresql": {"authentication": {"superuser": {"username": origin.superuser}}}}),
                ),
            );
        }
        Ok(Choice { version, dynamic: origin.map(|origin| origin.dynamic), keys })
    }

    /// The named stanza, or else the only one with backups among those of `scope`, or else the only one at all.
    async fn stanza(&self, tool: &PgBackRest, scope: &str) -> anyhow::Result<Stanza> {
        let mut stanzas = tool.stanzas().await?;
        stanzas.retain(|stanza| !stanza.backups.is_empty());
        let repository = &tool.backup.repository;
        ensure!(
            !stanzas.is_empty(),
            "{repository} has no backups that the agent's user can read; check the path, and that it is mounted"
        );
        let is_related = |stanza: &Stanza| {
            let suffix = stanza.name.strip_prefix(scope);
            suffix.is_some_and(|suffix| suffix.chars().all(|c| c.is_ascii_digit() || c == '-'))
        };
        let describe = |stanza: &Stanza| {
            let newest = stanza.backups.last().map_or(0, |backup| backup.ended);
            format!(
                "\n  {} (PostgreSQL {}, newest backup {})",
                stanza.name,
                stanza.version,
                time_text(newest)
            )
        };
        let (all, has_related) =
            (stanzas.iter().map(describe).collect::<String>(), stanzas.iter().any(is_related));
        let named = self.section.get("stanza").and_then(Value::as_str);
        if named.is_some() && stanzas.len() > 1 {
            note!("{repository} has these stanzas:{all}");
        }
        stanzas.retain(|stanza| named.map_or(is_related(stanza) || !has_related, |name| stanza.name == name));
        match <[Stanza; 1]>::try_from(stanzas) {
            Ok([stanza]) => Ok(stanza),
            Err(_) => bail!("choose one of the stanzas in {repository} with --stanza:{all}"),
        }
    }
}

impl Choice {
    /// Changes the `shared` part of a new cluster's configuration.
    pub(super) fn apply(self, shared: &mut Section) {
        if let Some(mut dynamic) = self.dynamic {
            dynamic.shift_remove("standby_cluster");
            shared["bootstrap"]["dcs"] = Value::Object(dynamic);
        }
        patch(shared, self.keys);
    }
}
