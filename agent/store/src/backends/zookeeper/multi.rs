//! Translates conditions and writes into the operations of one ZooKeeper transaction.

use crate::backend::{LeaseId, Write};
use crate::backends::document::Listing;
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Requires a version, or with -1 only that the node exists.
    Check(String, i32),
    Create {
        path: String,
        value: Vec<u8>,
        is_ephemeral: bool,
    },
    Set(String, Vec<u8>),
    Delete(String),
}

/// A transaction under construction.
pub(super) struct Multi<'a> {
    /// The path of the cluster's top node. Its parent exists.
    root: &'a str,
    /// The nodes that exist after the operations so far, with their owners.
    nodes: BTreeMap<String, Option<LeaseId>>,
    pub operations: Vec<Operation>,
}

impl<'a> Multi<'a> {
    pub(super) fn new(root: &'a str, base: &Listing) -> Multi<'a> {
        let nodes = base.iter().map(|(path, node)| (path.clone(), node.lease)).collect();
        Multi { root, nodes, operations: Vec::new() }
    }

    /// Requires that `path` is as in `base`. A version starts again when a node is recreated, so the node's children must exist too.
    pub(crate) fn require_unchanged(&mut self, base: &Listing, path: &str) {
        let Some(node) = base.get(path) else {
            // ZooKeeper has no check for absence.
            self.create(path, &[], None);
            return self.delete_tree(path);
        };
        self.operations.push(Operation::Check(path.to_owned(), node.version as i32));
        let children =
            base.keys().filter(|other| other.strip_prefix(path).is_some_and(|it| it.starts_with('/')));
        self.operations.extend(children.map(|child| Operation::Check(child.clone(), -1)));
    }

    pub(super) fn apply(&mut self, write: &Write) {
        match write {
            Write::Put(path, value) => self.put(path, value, None),
            Write::PutExpiring(path, value, lease) => self.put(path, value, Some(*lease)),
            Write::Delete(path) => self.delete_tree(path),
            Write::DeletePrefix(prefix) => self.delete_tree(prefix.trim_end_matches('/')),
        }
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.nodes.contains_key(path)
    }

    fn put(&mut self, path: &str, value: &[u8], owner: Option<LeaseId>) {
        if self.nodes.get(path) == Some(&owner) {
            return self.operations.push(Operation::Set(path.to_owned(), value.to_vec()));
        }
        // A node cannot change its owner.
        self.delete_tree(path);
        self.create(path, value, owner);
    }

    fn create(&mut self, path: &str, value: &[u8], owner: Option<LeaseId>) {
        if let Some((parent, _)) =
            path.rsplit_once('/').filter(|(parent, _)| path != self.root && !self.has(parent))
        {
            self.create(parent, &[], None);
        }
        self.nodes.insert(path.to_owned(), owner);
        self.operations.push(Operation::Create {
            path: path.to_owned(),
            value: value.to_vec(),
            is_ephemeral: owner.is_some(),
        });
    }

    /// Deletes a node, if it exists, after its descendants.
    fn delete_tree(&mut self, path: &str) {
        let is_inside =
            |other: &&String| other.strip_prefix(path).is_some_and(|it| it.is_empty() || it.starts_with('/'));
        for inside in self.nodes.keys().rev().filter(is_inside).cloned().collect::<Vec<_>>() {
            self.nodes.remove(&inside);
            self.operations.push(Operation::Delete(inside));
        }
    }
}
