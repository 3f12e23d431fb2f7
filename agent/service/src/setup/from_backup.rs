//! `primacy init --from-backup`: chooses the backup, and derives the new cluster's configuration from it.
//!
//! Nothing proves that the original cluster is gone, so the new one always writes to a stanza of its own.

use super::document::section;
use crate::backup::catalog::Stanza;
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::plan::{Lineage, Plan};
use crate::backup::secrets::Secrets;
use crate::backup::target::{Target, time_text};
use crate::config::backup::Backup;
use crate::config::{Section, patch};
use crate::host::machine::or_value;
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_postgres::Version;
use serde_json::{Value, json};
use std::path::Path;

/// The backups from which a cluster is created.
pub struct Source {
    /// The keys of `primacy.backup` that the operator has given.
    section: Section,
    secrets: Secrets,
    target: Target,
    is_target_given: bool,
    timeline: Option<u32>,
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
    pub fn new(section: Section, secrets: Secrets, target: Option<Target>, timeline: Option<u32>) -> Source {
        Source {
            section,
            secrets,
            is_target_given: target.is_some(),
            target: target.unwrap_or(Target::Latest),
            timeline,
        }
    }

    /// Reads the repository, as the agent's user. `scope` is the name of the new cluster.
    pub(super) async fn choose(&self, scope: &str) -> anyhow::Result<Choice> {
        let backup = Backup::parse(&json!(self.section), scope).map_err(|lines| anyhow!(lines.join("\n")))?;
        let scratch = tempfile::tempdir()?;
        let config = scratch.path().join("pgbackrest.conf");
        let tool =
            PgBackRest::configure(&config, backup.context("no repository is named")?, &self.secrets, None)?;
        let (stanza, version, plan) = self.plan(&tool, scope).await?;
        let origin = stanza.backups.iter().rev().find_map(|backup| backup.origin.clone());
        if origin.is_none() {
            note!(
                "warning: Primacy has not taken these backups, so the cluster gets the default dynamic configuration"
            );
        }
        let mut own = self.section.clone();
        let own_stanza = format!("{scope}-{}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));
        note!(
            "the new cluster writes to stanza {own_stanza}, and its commits can be restored once `primacy backup list` shows a backup. \
             For another loss of all hosts, keep this command with --stanza {own_stanza}"
        );
        own.insert("stanza".to_owned(), json!(own_stanza));
        own.entry("encrypted").or_insert(json!(false));
        own.entry("s3_ca_file").or_insert(Value::Null);
        let from_backup = json!({"stanza": stanza.name, "label": plan.backup.label, "timeline": plan.timeline, "recovery_conf": plan.parameters});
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

    /// Chooses the stanza, the backup and the timeline.
    pub(super) async fn plan(
        &self,
        tool: &PgBackRest,
        scope: &str,
    ) -> anyhow::Result<(Stanza, Version, Plan)> {
        tool.check_version(None).await?;
        let stanza = self.stanza(tool, scope).await?;
        ensure!(
            !stanza.backups.is_empty(),
            "stanza {} has no backup, so its WAL cannot be restored; choose an earlier stanza",
            stanza.name
        );
        let version = Version::parse(&stanza.version)?;
        tool.check_version(Some(version)).await?;
        let archive = tool.archive(&stanza).await?;
        let choose = async |stanza: &Stanza| match self.timeline {
            Some(timeline) => Lineage::of(&archive, &stanza.backups, timeline).plan(&self.target),
            None => Lineage::choose(&archive, &stanza.backups, None, &self.target).plan(&self.target),
        };
        let plan = tool.plan_with_readable(&stanza, choose, &|warning| note!("{warning}")).await?.plan;
        if let Target::Time(time) = &self.target {
            ensure!(
                time.as_second() <= plan.range.to + 60,
                "the archive ends at about {}; choose an earlier time, or omit --to",
                time_text(plan.range.to)
            );
        }
        note!(
            "restoring backup {} of stanza {} along timeline {} up to {}; its WAL was last archived at {}",
            plan.backup.label,
            stanza.name,
            plan.timeline,
            self.target,
            time_text(plan.range.to)
        );
        note!(
            "any subscriptions will be disabled, because their publishers would not send the changes after the recovery's end again; the \
             agent's log names those to resynchronize"
        );
        Ok((stanza, version, plan))
    }

    /// The named stanza, or else the only one that can belong to `scope`. One without backups counts, because its WAL may be the newest.
    async fn stanza(&self, tool: &PgBackRest, scope: &str) -> anyhow::Result<Stanza> {
        let ((mut stanzas, unreadable), repository) = (tool.all_stanzas().await?, &tool.backup.repository);
        if !unreadable.is_empty() {
            let names = unreadable.join(", ");
            note!(
                "warning: these stanzas cannot be read, and have newer data if this cluster has changed its key since: {names}"
            );
        }
        stanzas.retain(|stanza| !(stanza.backups.is_empty() && stanza.last_segment.is_empty()));
        ensure!(
            !stanzas.is_empty(),
            "{repository} has no backups that the agent's user can read; check the path, and that it is mounted"
        );
        let describe = |stanza: &Stanza| {
            let newest = stanza.backups.last().map_or("WAL, but no backup".to_owned(), |it| {
                format!("newest backup {}", time_text(it.ended))
            });
            format!("\n  {} (PostgreSQL {}, {newest})", stanza.name, stanza.version)
        };
        let named = self.section.get("stanza").and_then(Value::as_str);
        let is_meant =
            |stanza: &&Stanza| named.map_or(stanza.name.starts_with(scope), |name| stanza.name == name);
        if let Some(old) = stanzas.iter().find(|stanza| named == Some(&stanza.name) && !self.is_target_given)
            && let Some(new) = stanzas.iter().rfind(|stanza| stanza.is_upgrade_of(old))
        {
            bail!(
                "a major upgrade has continued this database in the stanza {}; name that with --stanza. To restore {} nevertheless, without \
                 the commits since the upgrade, add --to latest",
                new.name,
                old.name
            );
        }
        let systems: Vec<u64> = stanzas.iter().filter(is_meant).map(|stanza| stanza.system).collect();
        stanzas.retain(|stanza| systems.is_empty() || systems.contains(&stanza.system));
        let all: String = stanzas.iter().map(describe).collect();
        if named.is_some() && !systems.is_empty() && stanzas.len() > 1 {
            note!(
                "warning: several stanzas have this database; check that --stanza names the current one:{all}"
            );
        }
        stanzas.retain(|stanza| named.is_none_or(|name| stanza.name == name));
        match <[Stanza; 1]>::try_from(stanzas) {
            Ok([stanza]) => Ok(stanza),
            Err(_) => bail!(
                "choose one of the stanzas in {repository} with --stanza{}:{all}",
                or_value("recovery.stanza")
            ),
        }
    }

    /// Fails unless an earlier `init` has written the file `config` for the same backups and the same target.
    pub(super) fn check_repeated(&self, config: &Path) -> anyhow::Result<()> {
        let document = crate::config::Source::of(Some(config)).document().unwrap_or_default();
        let (earlier, bootstrap) =
            (&document["bootstrap"]["from_backup"], &document["bootstrap"]["dcs"]["primacy"]["backup"]);
        let recovery = |name: &str| earlier["recovery_conf"][name].as_str();
        let target = recovery("recovery_target_time").or(recovery("recovery_target_lsn")).unwrap_or("latest");
        ensure!(
            target.parse().as_ref() == Ok(&self.target)
                && self.section.get("repository") == bootstrap.get("repository")
                && self.section.get("stanza").is_none_or(|stanza| *stanza == earlier["stanza"])
                && self.timeline.is_none_or(|timeline| earlier["timeline"] == timeline),
            "{} was written with other options, and is left unchanged. To start again, stop its agent and run `primacy etcd stop`, move that \
             file and the member's directory away, and repeat this command",
            config.display()
        );
        Ok(())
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
