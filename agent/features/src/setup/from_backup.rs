//! `primacy init --from-backup`: chooses the backup, and derives the new cluster's configuration from it.
//!
//! Nothing proves that the original cluster is gone, so the new one always writes to a stanza of its own.

use super::document::section;
use crate::backup::catalog::{Origin, Stanza};
use crate::backup::pgbackrest::PgBackRest;
use crate::backup::restore_plan::{Lineage, Plan, Selection};
use crate::backup::secrets::Secrets;
use crate::backup::target::{Target, time_text};
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_member::host::machine::or_value;
use primacy_member::settings::backup::Backup;
use primacy_member::settings::{Section, patch};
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
    selection: Selection,
}

/// The recovery that the repository's contents allow.
pub(super) struct Recovery {
    pub stanza: Stanza,
    pub version: Version,
    pub plan: Plan,
    pub origin: Option<Origin>,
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
            selection: Selection { timeline, backup: None },
        }
    }

    /// Restores only the backup with this `label`, if one is given.
    #[must_use]
    pub fn with_backup(mut self, label: Option<String>) -> Source {
        self.selection.backup = label;
        self
    }

    /// Reads the repository, as the agent's user. `scope` is the name of the new cluster.
    pub(super) async fn choose(&self, scope: &str) -> anyhow::Result<Choice> {
        let backup = Backup::parse(&json!(self.section), scope).map_err(|lines| anyhow!(lines.join("\n")))?;
        let scratch = tempfile::tempdir()?;
        let config = scratch.path().join("pgbackrest.conf");
        let tool =
            PgBackRest::configure(&config, backup.context("no repository is named")?, &self.secrets, None)?;
        let Recovery { stanza, version, plan, origin } = self.plan(&tool, scope).await?;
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
        let from_backup = json!({
            "stanza": stanza.name,
            "label": plan.backup.label,
            "fall_back": self.selection.backup.is_none(),
            "timeline": plan.timeline,
            "recovery_conf": plan.parameters,
        });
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
    pub(super) async fn plan(&self, tool: &PgBackRest, scope: &str) -> anyhow::Result<Recovery> {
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
        let lineage = Lineage::select(&archive, &stanza.backups, None, &self.target, &self.selection)?;
        let plan = lineage.plan(&self.target)?;
        // With a chosen timeline, a newer backup may be another cluster's.
        let along = Lineage::of(&archive, &stanza.backups, plan.timeline);
        let own = self
            .selection
            .timeline
            .and_then(|_| along.backups().iter().rev().find_map(|it| it.origin.clone()));
        let origin = own.or_else(|| stanza.backups.iter().rev().find_map(|backup| backup.origin.clone()));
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
        Ok(Recovery { stanza, version, plan, origin })
    }

    /// The named stanza, or else the only one that can belong to `scope`. One without backups counts, because its WAL may be the newest.
    async fn stanza(&self, tool: &PgBackRest, scope: &str) -> anyhow::Result<Stanza> {
        let (mut stanzas, unreadable) = tool.all_stanzas().await?;
        let repository = &tool.backup.repository;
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
        if let Some(name) = named.filter(|_| !self.is_target_given) {
            require_newest(&stanzas, name)?;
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
        let document = primacy_member::settings::Source::of(Some(config)).document().unwrap_or_default();
        let earlier = &document["bootstrap"]["from_backup"];
        let bootstrap = &document["bootstrap"]["dcs"]["primacy"]["backup"];
        let recovery = |name: &str| earlier["recovery_conf"][name].as_str();
        let target = recovery("recovery_target_time").or(recovery("recovery_target_lsn")).unwrap_or("latest");
        ensure!(
            target.parse().as_ref() == Ok(&self.target)
                && self.section.get("repository") == bootstrap.get("repository")
                && self.section.get("stanza").is_none_or(|stanza| *stanza == earlier["stanza"])
                && self.selection.timeline.is_none_or(|timeline| earlier["timeline"] == timeline)
                && self.selection.backup.as_ref().is_none_or(|label| earlier["label"] == *label),
            "{} was written with other options, and is left unchanged. To start again, stop its agent and run `primacy etcd stop`, move that \
             file and the member's directory away, and repeat this command",
            config.display()
        );
        Ok(())
    }
}

/// Fails if the stanza `name` lacks the commits since a recovery or a major upgrade that has continued its database in another one.
fn require_newest(stanzas: &[Stanza], name: &str) -> anyhow::Result<()> {
    let Some(named) = stanzas.iter().find(|stanza| stanza.name == name) else { return Ok(()) };
    let newest = |stanza: &Stanza| stanza.backups.last().map(|backup| backup.ended);
    let is_later = |stanza: &&Stanza| {
        stanza.is_upgrade_of(named) || stanza.system == named.system && newest(stanza) > newest(named)
    };
    let Some(later) = stanzas.iter().filter(is_later).max_by_key(|stanza| newest(stanza)) else {
        return Ok(());
    };
    let stanza_value = or_value("recovery.stanza");
    let target_value = or_value("recovery.to");
    ensure!(
        later.system == named.system,
        "a major upgrade has continued this database in the stanza {}; name that with --stanza{stanza_value}. To restore {name} \
         nevertheless, without the commits since the upgrade, add --to latest{target_value}",
        later.name
    );
    let time = |stanza: &Stanza| newest(stanza).map_or("none".to_owned(), time_text);
    bail!(
        "this database has newer backups in the stanza {}, whose newest is of {}; that of {name} is of {}. If the other stanza is \
         only a test cluster's or a drill's, add --to latest{target_value}. If a recovery has continued production there, name it \
         with --stanza{stanza_value}",
        later.name,
        time(later),
        time(named)
    )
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::catalog::BackupSet;

    fn stanza(name: &str, version: u64, ended: i64) -> Stanza {
        let mut stanza = Stanza::default();
        stanza.name = name.to_owned();
        stanza.version = version.to_string();
        stanza.system = version;
        let mut backup = BackupSet::default();
        backup.ended = ended;
        stanza.backups.push(backup);
        stanza
    }

    #[test]
    fn an_outdated_stanza_is_not_restored_by_default() {
        let stanzas = [
            stanza("shop", 17, 1),
            stanza("shop-2", 17, 2),
            stanza("shop-2-pg18", 18, 3),
            stanza("other", 16, 4),
        ];
        let check =
            |name| require_newest(&stanzas, name).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(check("shop").contains("in the stanza shop-2,"));
        assert!(check("shop-2").contains("in the stanza shop-2-pg18;"));
        assert_eq!(check("shop-2-pg18"), "");
    }
}
