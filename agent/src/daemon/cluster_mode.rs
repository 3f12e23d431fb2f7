//! Tells the node whether the dynamic configuration asks for a standby cluster.
//!
//! The answer comes from the `config` key itself rather than from the settings, which stay behind if a reload fails on this member.
//! A member with outdated settings would otherwise reverse a promotion or a demotion.

use crate::config::{Settings, StandbyCluster};
use crate::store::directory::Directory;
use primacy_core::store::Key;
use primacy_core::{Node, Options, Revision};
use serde_json::Value;

/// The options for `node`. The directory receives each change of the store before the node, so it is at least as current.
pub(super) fn options(settings: &Settings, directory: &Directory, node: Option<&Node>) -> Options {
    let mut options = settings.options();
    let stored = match &*directory.lock().dynamic.borrow() {
        Some(stored) => {
            let section = stored.section.get("standby_cluster").unwrap_or(&Value::Null);
            StandbyCluster::parse(section).ok().map(|cluster| cluster.is_some())
        }
        // The store was rebuilt. The next leader restores the key from its own settings.
        None => options.standby_cluster.then_some(true),
    };
    options.standby_cluster = stored.unwrap_or(options.standby_cluster);
    let revision = node.filter(|_| stored.is_some()).map(|node| node.view().revision(&Key::Initialize));
    options.standby_cluster_as_of = revision.unwrap_or(Revision(0));
    // The directory has the configuration once the node has a lease record.
    let contents = directory.lock();
    options.awaits_configuration =
        contents.demotion_pending || node.is_none_or(|node| node.view().reign.is_none());
    options.archived_timeline = contents.archived_timeline;
    options
}
