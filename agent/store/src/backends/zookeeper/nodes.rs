//! The [`Native`] operations on ZooKeeper's nodes. A lease is a session, and its keys are ephemeral nodes.

use super::multi::{Multi, Operation};
use super::servers::Servers;
use super::session::{Session, Sessions};
use crate::backend::{Cause, LeaseId, Server, StoreError, Write};
use crate::backends::document::{self, Listing, Native, Node};
use crate::paths::Paths;
use futures_util::FutureExt as _;
use primacy_member::settings::{Permission, Settings, ZooKeeper};
use primacy_os::random::nonzero_u64;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use zookeeper_client as zk;
use zookeeper_client::{Acl, Acls, CreateMode, Error, EventType, MultiReadResult, MultiWriteError};

/// The nodes of one cluster.
#[derive(Clone, Debug)]
pub struct ZooKeeperNodes {
    sessions: Sessions,
    /// The path of the cluster's top node.
    root: String,
    document: String,
    acl: Arc<[Acl]>,
    /// The paths that the last read has found.
    known: Arc<Mutex<BTreeSet<String>>>,
}

/// A recursive watch, which ends with its session.
pub struct Watch(Session, zk::PersistentWatcher);

fn acl(zookeeper: &ZooKeeper) -> Arc<[Acl]> {
    let add = |all, permission: &Permission| {
        all | match permission {
            Permission::Read => zk::Permission::READ,
            Permission::Write => zk::Permission::WRITE,
            Permission::Create => zk::Permission::CREATE,
            Permission::Delete => zk::Permission::DELETE,
            Permission::Admin => zk::Permission::ADMIN,
            Permission::All => zk::Permission::ALL,
        }
    };
    let entry = |(scheme, id, permissions): &(String, String, Vec<Permission>)| {
        Acl::new(permissions.iter().fold(zk::Permission::NONE, add), zk::AuthId::new(scheme, id))
    };
    if zookeeper.acl.is_empty() {
        Acls::anyone_all().to_vec().into()
    } else {
        zookeeper.acl.iter().map(entry).collect()
    }
}

impl ZooKeeperNodes {
    pub(crate) fn new(settings: &Settings, zookeeper: &ZooKeeper) -> ZooKeeperNodes {
        let servers = Servers { store: settings.store.clone(), zookeeper: zookeeper.clone() };
        ZooKeeperNodes {
            sessions: Sessions::new(Arc::new(servers)),
            root: settings.prefix.trim_end_matches('/').to_owned(),
            document: document::key(&Paths { prefix: settings.prefix.clone() }),
            acl: acl(zookeeper),
            known: Arc::default(),
        }
    }

    /// Waits for a request on `session`, and describes its failure.
    async fn call<T>(
        &self,
        session: &Session,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, StoreError> {
        self.sessions.supervise(session, request).await.map_err(|error| {
            let root = &self.root;
            StoreError::lasting(match error {
                Error::NoAuth => format!(
                    "ZooKeeper denies access to {root}; set zookeeper.auth_data or zookeeper.cert to an identity that may read, \
                     write, create and delete there"
                ),
                Error::InvalidAcl => "ZooKeeper rejects the ACL for new nodes; correct zookeeper.set_acls".to_owned(),
                Error::Unimplemented => format!("ZooKeeper at {} is too old; upgrade it to 3.6 or later", session.server),
                Error::QuotaExceeded => format!("the ZooKeeper quota of {root} is used up; raise it with setquota"),
                Error::BadArguments(reason) => format!("ZooKeeper rejects {root}: {reason}; correct scope and namespace"),
                Error::NoNode => format!("ZooKeeper has no node {}; create it", self.sessions.servers.zookeeper.chroot),
                error => return StoreError::new(format!("ZooKeeper at {}: {error}", session.server), true),
            })
        })
    }

    /// Reads all nodes in one request, and repeats that until it has asked for each child that they have.
    async fn list(&self, session: &Session, is_linearizable: bool) -> Result<Listing, Error> {
        if is_linearizable {
            session.catch_up().await?;
        }
        let mut paths = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        paths.insert(self.root.clone());
        loop {
            let mut request = session.client.new_multi_reader();
            for path in &paths {
                request.add_get_data(path)?;
                request.add_get_children(path)?;
            }
            let mut listing = Listing::new();
            let mut children = BTreeSet::new();
            for (path, result) in paths.iter().flat_map(|path| [path, path]).zip(request.commit().await?) {
                match result {
                    MultiReadResult::Data { data, stat } => {
                        let lease = Some(stat.ephemeral_owner).filter(|owner| *owner != 0);
                        listing.insert(
                            path.clone(),
                            Node { value: data, revision: stat.mzxid, version: stat.version.into(), lease },
                        );
                    }
                    MultiReadResult::Children { children: names } => {
                        children.extend(names.iter().map(|name| format!("{path}/{name}")));
                    }
                    MultiReadResult::Error { err } if err != Error::NoNode => return Err(err),
                    _ => {}
                }
            }
            if children.is_subset(&paths) {
                *self.known.lock().unwrap_or_else(PoisonError::into_inner) = children;
                return Ok(listing);
            }
            paths.append(&mut children);
        }
    }

    /// Returns false if a node is not as the operations expect.
    async fn commit(
        &self,
        session: &Session,
        operations: &[Operation],
        has_root: bool,
    ) -> Result<bool, Error> {
        let options = |mode: CreateMode| mode.with_acls(Acls::new(&self.acl));
        let namespace = self.root.rsplit_once('/').map_or("", |(parent, _)| parent);
        if !has_root && !namespace.is_empty() {
            match session.client.check_stat(namespace).await {
                Ok(None) => session.client.mkdir(namespace, &options(CreateMode::Persistent)).await?,
                // Newer servers require READ to see a node, which creating its children does not need.
                Ok(Some(_)) | Err(Error::NoAuth) => {}
                Err(error) => return Err(error),
            }
        }
        let mut transaction = session.client.new_multi_writer();
        for operation in operations {
            match operation {
                Operation::Check(path, version) => transaction.add_check_version(path, *version),
                Operation::Create { path, value, is_ephemeral } => {
                    let mode = if *is_ephemeral { CreateMode::Ephemeral } else { CreateMode::Persistent };
                    transaction.add_create(path, value, &options(mode))
                }
                Operation::Set(path, value) => transaction.add_set_data(path, value, None),
                Operation::Delete(path) => transaction.add_delete(path, None),
            }?;
        }
        match transaction.commit().await {
            Ok(_) => Ok(true),
            Err(MultiWriteError::OperationFailed {
                source: Error::BadVersion | Error::NoNode | Error::NodeExists | Error::NotEmpty,
                ..
            }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Native for ZooKeeperNodes {
    type Watch = Watch;

    fn reconnect(&self) -> ZooKeeperNodes {
        ZooKeeperNodes { sessions: Sessions::new(self.sessions.servers.clone()), ..self.clone() }
    }

    fn endpoint(&self) -> String {
        self.sessions.endpoint()
    }

    async fn servers(&self, _: &Settings) -> Vec<Server> {
        self.sessions.servers.describe().await
    }

    async fn read(&self, is_linearizable: bool) -> Result<Listing, StoreError> {
        let session = self.sessions.current().await?;
        self.call(&session, self.list(&session, is_linearizable)).await
    }

    async fn replace(
        &self,
        base: &Listing,
        unchanged: &[String],
        writes: &[Write],
    ) -> Result<bool, StoreError> {
        let session = self.sessions.current().await?;
        if writes.iter().any(|write| matches!(write, Write::PutExpiring(.., lease) if *lease != session.id()))
        {
            return Err(StoreError::because(
                Cause::LeaseExpired,
                "the ZooKeeper session has been replaced".to_owned(),
            ));
        }
        let mut multi = Multi::new(&self.root, base);
        unchanged.iter().for_each(|path| multi.require_unchanged(base, path));
        writes.iter().for_each(|write| multi.apply(write));
        if multi.has(&self.document) && !base.contains_key(&self.document) {
            // This child distinguishes the document from a deleted one with the same version.
            let id = nonzero_u64().map_err(|error| StoreError::new(error.to_string(), false))?;
            multi.apply(&Write::Put(format!("{}/{id:016x}", self.document), Vec::new()));
        }
        self.call(&session, self.commit(&session, &multi.operations, base.contains_key(&self.root))).await
    }

    async fn watch(&self) -> Result<(Watch, Listing), StoreError> {
        let session = self.sessions.current().await?;
        let watcher = self
            .call(&session, session.client.watch(&self.root, zk::AddWatchMode::PersistentRecursive))
            .await?;
        let listing = self.call(&session, self.list(&session, true)).await?;
        Ok((Watch(session, watcher), listing))
    }

    async fn next(
        &self,
        Watch(session, watcher): &mut Watch,
        quiet: Duration,
    ) -> Result<Listing, StoreError> {
        let ended = || StoreError::new(format!("the session on {} has ended", session.server), false);
        let mut event = tokio::select! {
            event = watcher.changed() => Some(event),
            () = tokio::time::sleep(quiet) => None,
            () = self.sessions.replaced(session) => return Err(ended()),
        };
        let was_quiet = event.is_none();
        // One read covers all events that have arrived.
        while let Some(arrived) = event {
            if arrived.event_type == EventType::Session {
                return Err(ended());
            }
            event = watcher.changed().now_or_never();
        }
        self.call(session, self.list(session, was_quiet)).await
    }

    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        self.sessions.set_ttl(ttl);
        loop {
            let session = self.sessions.current().await?;
            if session.ttl == Some(ttl) {
                return Ok(session.id());
            }
            self.sessions.replaced(&session).await;
        }
    }

    /// The library renews its session by itself.
    async fn renew_lease(&self, lease: LeaseId) -> Result<bool, StoreError> {
        Ok(self.sessions.current().await?.id() == lease)
    }
}
