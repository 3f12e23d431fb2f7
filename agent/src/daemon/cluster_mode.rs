//! Tells the node whether the dynamic configuration asks for a standby cluster, the members' sites, and which
//! members count for strict mode.
//!
//! The answer comes from the `config` key itself rather than from the settings, which stay behind if a reload
//! fails on this member. A member with outdated settings would otherwise reverse a promotion or a demotion.

use primacy_core::store::Key;
use primacy_core::{ClusterFacts, Name, Node, Revision};
use primacy_member::settings::Settings;
use primacy_store::records::directory::Directory;
use primacy_store::records::member_key::field;
use primacy_store::records::{addresses, sites};
use primacy_store::scale;
use std::sync::Arc;

/// What a node knows before it has read the store.
pub(super) fn initial_facts(settings: &Settings) -> ClusterFacts {
    ClusterFacts {
        standby_cluster: settings.standby_cluster.is_some(),
        awaits_configuration: true,
        ..ClusterFacts::default()
    }
}

/// The facts for `node`. The directory receives each change of the store before the node, so it is at least
/// as current.
pub(super) fn facts(settings: &Settings, directory: &Directory, node: Option<&Node>) -> ClusterFacts {
    let mut facts = initial_facts(settings);
    let contents = directory.get();
    let stored = match contents.dynamic {
        Some(_) => contents.standby_cluster().ok().map(|cluster| cluster.is_some()),
        // The store was rebuilt. The next leader restores the key from its own settings.
        None => facts.standby_cluster.then_some(true),
    };
    facts.standby_cluster = stored.unwrap_or(facts.standby_cluster);
    let revision = node.filter(|_| stored.is_some()).map(|node| node.view().revision(&Key::Initialize));
    facts.standby_cluster_as_of = revision.unwrap_or(Revision(0));
    facts.sites = sites::known(settings, &contents).map(Arc::new);
    facts.detached_members = addresses::removed(&contents).map(Name::from).collect();
    let without_stream = contents.last_seen.iter().filter(|(_, key)| key.tags().forbid_streaming());
    facts.detached_members.extend(without_stream.map(|(name, _)| Name::from(name.as_str())));
    for name in node.into_iter().flat_map(|node| node.view().members.keys()) {
        if scale::is_removed(&contents, &settings.scope, name.as_str()) {
            facts.detached_members.insert(name.clone());
        }
        if contents.last_seen.get(name.as_str()).is_some_and(|key| key.is_set(field::DELAYED_REPLAY)) {
            facts.delayed_members.insert(name.clone());
        }
        if !contents.members.contains_key(name.as_str()) {
            facts.absent_members.insert(name.clone());
        }
    }
    // The directory has the configuration once the node has a lease record.
    facts.awaits_configuration = node.is_none_or(|node| node.view().lease.is_none());
    facts
}
