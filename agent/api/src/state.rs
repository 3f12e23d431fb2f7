//! The state that request handlers share.

use crate::response::ApiResponse;
use primacy_features::backup::report::OwnReport;
use primacy_features::credentials::rotation::Rotator;
use primacy_features::managed_etcd::report::EtcdReport;
use primacy_features::pooler::drain::Poolers;
use primacy_features::restart::RestartScheduler;
use primacy_features::routing::proxies::Proxies;
use primacy_features::warming::state::Warming;
use primacy_member::settings::Source;
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::Shared;
use primacy_member::status::StatusHandle;
use primacy_postgres::Postgres;
use primacy_store::StoreClient;
use primacy_store::backend::Backend as _;
use primacy_store::records::directory::Directory;
use tokio::runtime::Handle;

/// Handles to the parts of the agent that requests read or control.
#[derive(Clone)]
pub struct Api {
    /// The node's state and its command channel.
    pub status: StatusHandle,
    /// The cached keys of the store.
    pub directory: Directory,
    /// This member's scheduled restart.
    pub restarts: RestartScheduler,
    /// The settings in effect, read again for each request.
    pub settings: LiveSettings,
    /// The configuration file, against which changes of the dynamic configuration are validated.
    pub source: Source,
    /// The event loop's store client. Handlers use [`connect_to_store`](Self::connect_to_store) instead.
    pub store: StoreClient,
    /// This member's PostgreSQL; `None` only in tests.
    pub postgres: Option<Postgres>,
    /// The event loop's runtime, on which PostgreSQL must be queried.
    pub runtime: Handle,
    /// Replaces the CA and the passwords.
    pub rotator: Rotator,
    /// The poolers, and their drain.
    pub poolers: Poolers,
    /// The proxies that use this agent.
    pub proxies: Proxies,
    /// The results of cache warming, and the requests to hurry it.
    pub warming: Warming,
    /// The state of managed backups.
    pub backup: OwnReport,
    /// The state of the local etcd member, if the agent runs one.
    pub etcd: Shared<Option<EtcdReport>>,
}

impl Api {
    /// Opens a separate connection, because the agent's own one belongs to the runtime of the event loop.
    pub(crate) fn connect_to_store(&self) -> Result<StoreClient, ApiResponse> {
        self.store.reconnect().map_err(|error| ApiResponse::unavailable(error.to_string()))
    }
}

/// Returns the state of an idle member `a` of cluster `x`. `restapi` holds further keys of that section.
#[cfg(test)]
pub(crate) fn test_api(restapi: &str) -> Api {
    let key_file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/access/pooler.key");
    let file = format!(
        "scope: x\nname: a\nprimacy: {{pooler_key_file: {key_file:?}}}\n\
         restapi: {{listen: '127.0.0.1:8008', {restapi}}}\netcd3: {{host: '127.0.0.1'}}\n\
         postgresql:\n  listen: 127.0.0.1:5432\n  data_dir: /data\n  authentication:\n    \
         superuser: {{username: p, password: p}}\n    replication: {{username: r, password: r}}\n"
    );
    // The store client spawns tasks when it is created, and some callers have no runtime.
    static RUNTIME: std::sync::LazyLock<tokio::runtime::Runtime> = std::sync::LazyLock::new(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
    });
    let _context = tokio::runtime::Handle::try_current().is_err().then(|| RUNTIME.enter());
    let settings = LiveSettings::new(primacy_member::settings::Settings::parse(&file).expect("a valid file"));
    let status = StatusHandle::new().0;
    Api {
        restarts: RestartScheduler::load(status.clone(), std::path::Path::new("/nowhere")),
        status,
        directory: Directory::default(),
        postgres: None,
        runtime: Handle::current(),
        rotator: Rotator::new(settings.clone(), Source::of(None), None),
        settings,
        source: Source::of(None),
        store: StoreClient::unreachable(),
        poolers: Poolers::default(),
        proxies: Proxies::default(),
        warming: Warming::default(),
        backup: OwnReport::default(),
        etcd: Shared::default(),
    }
}

/// A client on the member's own host.
#[cfg(test)]
pub(crate) fn local_client() -> primacy_member::http::server::ClientInfo {
    let address = Some(std::net::Ipv4Addr::LOCALHOST.into());
    primacy_member::http::server::ClientInfo { address, ..Default::default() }
}
