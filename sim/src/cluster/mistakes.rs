//! Finds the places where a cluster's files may not say what their author meant.

use super::durability;
use super::member::MemberFile;
use primacy_config::core_config;
use primacy_config::errors::Errors;
use primacy_config::parsed::Parsed;
use primacy_config::section::{Section, changed, patch};
use serde_json::Value;
use std::collections::BTreeSet;

/// Describes each mistake once. `changes` is the topology file's `dcs`, `dynamic` the resulting configuration, and `names` are
/// those of the database members.
pub(super) fn find(
    files: &[MemberFile],
    names: &[&str],
    changes: &Section,
    dynamic: &Section,
) -> Vec<String> {
    let mut mistakes: BTreeSet<_> = files.iter().flat_map(|file| file.mistakes(names)).collect();
    let unknown = Parsed::read("", Some(changes)).into_iter().flat_map(|parsed| parsed.unknown);
    mistakes.extend(unknown.map(|key| key.to_string().replacen("bootstrap.dcs", "dcs", 1)));
    let databases = files.iter().filter(|file| !file.is_witness());
    mistakes.extend(databases.filter_map(|file| disagreement(file, changes, dynamic)));
    let separate = files.iter().filter(|file| file.namespace() != files[0].namespace());
    mistakes.extend(separate.map(|file| {
        let (path, first) = (file.path.display(), files[0].path.display());
        format!(
            "{path}: namespace: differs from the one in {first}, which makes two clusters; make them equal"
        )
    }));
    mistakes.into_iter().collect()
}

/// Reports a member that would create a cluster with other failover settings than `dynamic`.
fn disagreement(file: &MemberFile, changes: &Section, dynamic: &Section) -> Option<String> {
    // Without the section, a member that can lead would create the cluster with the defaults.
    let mut own = file.dynamic().cloned().or_else(|| (file.priority() > 0).then(Section::new))?;
    patch(&mut own, changes.clone());
    let effect = |section: &Section| {
        let Parsed { file, document, .. } = Parsed::read("", Some(section)).ok()?;
        let config = core_config::config("member", &file, &mut Errors::default());
        let upstream = document["bootstrap"]["dcs"]["standby_cluster"].clone();
        Some((config, durability::lowered(&file, ""), upstream))
    };
    (effect(&own) != effect(dynamic)).then(|| {
        format!(
            "{}: bootstrap.dcs differs from another member's in {}, and either could create the cluster; make them \
             equal, or give the values in use under dcs in a topology file",
            file.path.display(),
            changed(&Value::Object(own), &Value::Object(dynamic.clone())).join(", ")
        )
    })
}
