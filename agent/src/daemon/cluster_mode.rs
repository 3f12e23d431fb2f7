//! Tells the node whether the dynamic configuration asks for a standby cluster, the members' sites, and which
//! members count for strict mode.
//!
//! The answer comes from the `config` key itself rather than from the settings, which stay behind if a reload
//! fails on this member. A member with outdated settings would otherwise reverse a promotion or a demotion.

use crate::config::Settings;
use crate::store::directory::Directory;
use crate::store::member_key::field;
use crate::store::{addresses, scale, sites};
use primacy_core::store::Key;
use primacy_core::{Name, Node, Options, Revision};
use std::sync::Arc;

/// The options for `node`. The directory receives each change of the store before the node, so it is at least
/// as current.
pub(super) fn options(settings: &Settings, directory: &Directory, node: Option<&Node>) -> Options {
    let mut options = settings.options();
    let contents = directory.get();
    let stored = match contents.dynamic {
        Some(_) => contents.standby_cluster().ok().map(|cluster| cluster.is_some()),
        // The store was rebuilt. The next leader restores the key from its own settings.
        None => options.standby_cluster.then_some(true),
    };
    options.standby_cluster = stored.unwrap_or(options.standby_cluster);
    let revision = node.filter(|_| stored.is_some()).map(|node| node.view().revision(&Key::Initialize));
    options.standby_cluster_as_of = revision.unwrap_or(Revision(0));
    options.sites = sites::known(settings, &contents).map(Arc::new);
    options.detached_members = addresses::removed(&contents).map(Name::from).collect();
    let without_stream = contents.last_seen.iter().filter(|(_, key)| key.tags().forbid_streaming());
    options.detached_members.extend(without_stream.map(|(name, _)| Name::from(name.as_str())));
    for name in node.into_iter().flat_map(|node| node.view().members.keys()) {
        if scale::is_removed(&contents, &settings.scope, name.as_str()) {
            options.detached_members.insert(name.clone());
        }
        if contents.last_seen.get(name.as_str()).is_some_and(|key| key.is_set(field::DELAYED_REPLAY)) {
            options.delayed_members.insert(name.clone());
        }
        if !contents.members.contains_key(name.as_str()) {
            options.absent_members.insert(name.clone());
        }
    }
    // The directory has the configuration once the node has a lease record.
    options.awaits_configuration = node.is_none_or(|node| node.view().lease.is_none());
    options
}
