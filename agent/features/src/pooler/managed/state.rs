//! The state that the parts of a pooler share.

use super::directory::Directory;
use super::placement::Placement;
use crate::pooler::control::{Own, Program, Shared};
use crate::pooler::drain::Poolers;
use crate::pooler::protocol::{Pool, Renewal, Roles};
use crate::routing::discovery::Destinations;
use primacy_core::policy::pooler::Announcement;
use primacy_member::host::secret;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{PgBouncer, PoolerSettings};
use primacy_member::status::StatusHandle;
use primacy_os::random;
use primacy_tls::Secret;
use std::sync::Arc;
use tokio::sync::watch;

/// The state of PgBouncer at the last reading.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// PgBouncer accepts clients.
    pub is_running: bool,
    pub is_paused: bool,
    /// Why it does not run, or has outdated files.
    pub problem: Option<String>,
    /// The last request to the leader got no usable answer.
    pub is_ignored: bool,
    /// The pools, that with the most clients first.
    pub pools: Vec<Pool>,
    /// The server processes whose results wait for a client to read them.
    pub stalled: Vec<u32>,
    /// The last of the leader's requests for new server connections that is complete.
    pub reconnected: u64,
}

pub(super) struct State {
    /// Identifies this process to the leader.
    pub id: u64,
    pub settings: watch::Sender<PoolerSettings>,
    pub placement: Placement,
    /// The proxy's other settings.
    pub live: LiveSettings,
    pub destinations: watch::Receiver<Destinations>,
    pub directory: Directory,
    /// The inputs and the results of the task that pauses PgBouncer.
    pub control: Shared,
    /// Also in `control`.
    pub own: Arc<Own>,
    /// The executable that was started last.
    pub program: watch::Sender<Option<Program>>,
    /// The key in use. It changes only after PgBouncer has loaded the CA certificates that came with it.
    pub key: watch::Sender<Option<String>>,
    pub announcement: watch::Sender<Option<Announcement>>,
    /// The leader's latest roles.
    pub roles: watch::Sender<Option<Arc<Roles>>>,
    /// The leader's latest request for new server connections.
    pub renewal: watch::Sender<Renewal>,
    /// Such a request on this host.
    pub local_renewal: watch::Sender<()>,
    /// The [stalled](Health::stalled) processes that the leader does not have.
    pub ended: watch::Sender<Vec<u32>>,
    pub health: watch::Sender<Health>,
    pub is_stopping: watch::Sender<bool>,
}

impl State {
    pub(super) fn new(
        settings: PoolerSettings,
        placement: Placement,
        live: LiveSettings,
        destinations: watch::Receiver<Destinations>,
        directory: Directory,
    ) -> anyhow::Result<State> {
        let mut control = Shared::new(
            admin_login(&settings, &placement)?,
            String::new(),
            StatusHandle::new().0,
            Poolers::default(),
        );
        let own = Arc::new(Own::new(directory.socket(placement.listen.port)));
        control.own = Some(Arc::clone(&own));
        Ok(State {
            id: random::nonzero_u64()?,
            settings: watch::Sender::new(settings),
            placement,
            live,
            destinations,
            directory,
            control,
            own,
            program: watch::Sender::default(),
            renewal: watch::Sender::default(),
            local_renewal: watch::Sender::default(),
            ended: watch::Sender::default(),
            key: watch::Sender::default(),
            announcement: watch::Sender::default(),
            roles: watch::Sender::default(),
            health: watch::Sender::default(),
            is_stopping: watch::Sender::default(),
        })
    }

    /// Publishes the `problem`, and logs a new one.
    pub(crate) fn set_problem(&self, problem: Option<String>) {
        self.health.send_modify(|health| {
            if let Some(text) = problem.as_ref().filter(|_| health.problem != problem) {
                tracing::error!("pooler: {text}");
            }
            health.problem = problem;
        });
    }
}

/// A new login for the admin console.
pub(super) fn admin_login(settings: &PoolerSettings, placement: &Placement) -> anyhow::Result<PgBouncer> {
    Ok(PgBouncer {
        hosts: vec![placement.listen.clone()],
        // No role has this name.
        username: format!("primacy_{}", secret::generate()?),
        password: Some(Secret(secret::generate()?)),
        tls: None,
        config_dir: None,
        databases: Vec::new(),
        options: settings.options,
    })
}
