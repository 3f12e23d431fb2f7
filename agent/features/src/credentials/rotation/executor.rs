//! The agent's side of a rotation. A stage is recorded only after the agent, etcd and PostgreSQL use its files.

use super::files;
use super::plan::{self, Stage};
use super::protocol::{Report, Request, Signed, Step};
use super::state::{NewAuthority, Secrets, State};
use crate::credentials::pki;
use crate::managed_etcd;
use anyhow::{Context as _, anyhow, ensure};
use jiff::Timestamp;
use primacy_instance::reload_postgres;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Passwords, Pki, Settings, Source};
use primacy_member::status::StatusHandle;
use primacy_os::runtime;
use primacy_postgres::{Instant, Postgres};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// The time limit for a reload of the agent, and for new passwords to reach the catalog.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Carries out the requests of `primacy rotate`. Its methods block.
#[derive(Clone)]
pub struct Rotator {
    settings: LiveSettings,
    source: Source,
    /// `None` on a witness.
    database: Option<(Postgres, StatusHandle)>,
    /// The event loop's runtime, to which the SQL sessions belong.
    runtime: Handle,
    /// Held during a request. A step continues if its client disconnects, and the next request waits for it.
    busy: Arc<Mutex<()>>,
}

impl Rotator {
    /// Call this on the event loop's runtime.
    pub fn new(
        settings: LiveSettings,
        source: Source,
        database: Option<(Postgres, StatusHandle)>,
    ) -> Rotator {
        Rotator { settings, source, database, runtime: Handle::current(), busy: Arc::default() }
    }

    fn pki(&self) -> anyhow::Result<Pki> {
        let settings = self.settings.get();
        settings.pki.clone().filter(|_| settings.rest.tls.is_some()).context("this member has no cluster CA")
    }

    /// Checks the request's signature.
    pub fn authenticate(&self, signed: &Signed) -> anyhow::Result<Request> {
        signed.verify(&self.pki()?.dir, self.settings.get().name.as_str(), Timestamp::now())
    }

    /// Takes the request's step, if it has one. After an error, the same step can be requested again.
    pub fn execute(&self, request: Request) -> anyhow::Result<Report> {
        let _busy = self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        let pki = self.pki()?;
        let mut state = State::load(&pki.dir)?;
        let Some(step) = request.step.filter(|step| Some(step.target) != state.progress) else {
            return Ok(Report { progress: state.progress });
        };
        let stage = step.target.stage;
        ensure!(
            plan::may_enter(state.progress, step.target),
            "it takes part in another rotation. Unless a second `primacy rotate` is running, see \"A host is down\" in \
             /usr/share/primacy/docs/operations/security.md"
        );
        if stage == Stage::Prepared {
            self.configured()?;
            state.secrets = step.secrets.clone();
            state.recipients.clear();
        } else if stage != Stage::Committed {
            runtime::block_on(self.apply(&pki, &state.secrets, &step))??;
        }
        if stage == Stage::Done {
            state.secrets = Secrets::default();
        }
        state.recipients.extend(step.hosts);
        state.progress = Some(step.target);
        state.save(&pki.dir)?;
        tracing::info!(rotation = step.target.id, ?stage, "completed a stage of primacy rotate");
        Ok(Report { progress: state.progress })
    }

    fn configured(&self) -> anyhow::Result<Settings> {
        let read = self.source.read(None).map(|(settings, _)| settings);
        read.map_err(|_| anyhow!("its configuration is invalid; run `primacy validate` there"))
    }

    async fn apply(&self, pki: &Pki, secrets: &Secrets, step: &Step) -> anyhow::Result<()> {
        if let Some(ca) = secrets.ca.as_ref().filter(|_| step.target.stage != Stage::Done) {
            self.apply_authority(pki, ca, step).await?;
        }
        // This reloads the agent, which must not read the key and the certificate while they are replaced.
        if let Some(passwords) = &secrets.passwords {
            self.apply_passwords(pki, passwords, step).await?;
        }
        Ok(())
    }

    async fn apply_authority(&self, pki: &Pki, ca: &NewAuthority, step: &Step) -> anyhow::Result<()> {
        let settings = self.settings.get();
        let stage = step.target.stage;
        pki::change_authority(pki, settings.name.as_str(), || files::write_authority(&pki.dir, ca, stage))?;
        files::check_copies(&settings, &pki.dir, ca, stage)?;
        if let Some((postgres, _)) = &self.database {
            pki::reload_server(postgres).context("could not reload PostgreSQL")?;
        }
        // etcd reads its own certificate at each handshake, but the trusted ones only when it starts.
        if stage != Stage::Switched {
            managed_etcd::restart(&settings, step.tolerates_outage).await?;
        }
        Ok(())
    }

    async fn apply_passwords(&self, pki: &Pki, new: &Passwords, step: &Step) -> anyhow::Result<()> {
        let in_use = self.configured()?.rest.login().map(|(_, password)| password);
        files::write_passwords(&pki.dir, new, in_use, step.target.stage)?;
        let Some((postgres, status)) = self.database.clone() else { return Ok(()) };
        let wanted = passwords(&self.configured()?);
        let mut live = self.settings.subscribe();
        if passwords(&self.settings.get()) != wanted {
            status.request_reload();
        }
        let is_applied = timeout(APPLY_TIMEOUT, live.wait_for(|it| passwords(it) == wanted)).await.is_ok();
        ensure!(is_applied, "its agent has rejected the reload; `primacy reload` shows why");
        if new.roles.is_empty() || step.target.stage == Stage::Trusting {
            return Ok(());
        }
        self.runtime.spawn(update_roles(postgres, self.settings.get(), step.clone())).await?
    }
}

fn passwords(settings: &Settings) -> Vec<Option<String>> {
    let roles = settings.postgres.logins().map(|login| &login.password);
    [&settings.rest.authentication, &settings.rest.alternative].into_iter().chain(roles).cloned().collect()
}

/// Passes the passwords to PostgreSQL. In the last stage, waits until this server refuses the old ones.
async fn update_roles(postgres: Postgres, settings: Arc<Settings>, step: Step) -> anyhow::Result<()> {
    reload_postgres(&postgres, &settings).await?;
    if step.target.stage != Stage::Done {
        return Ok(());
    }
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while !postgres
        .has_configured_passwords(deadline + APPLY_TIMEOUT)
        .await
        .context("could not read the roles from its PostgreSQL")?
    {
        ensure!(
            Instant::now() < deadline,
            "its PostgreSQL still accepts an old password; wait until it has replayed the change, or see the primary's log"
        );
        sleep(POLL_INTERVAL).await;
    }
    Ok(postgres.end_replication_except(&step.hosts, deadline + APPLY_TIMEOUT).await?)
}
