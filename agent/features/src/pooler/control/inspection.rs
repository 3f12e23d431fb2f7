//! Finds out for `primacy doctor` whether the clients of PgBouncer reach the primary.

use super::commands::{self, Databases};
use super::console::{Console, Row};
use super::entries::{Members, REVEAL_WILDCARD};
use super::login;
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures_util::future::join_all;
use primacy_core::policy::pooler::Target;
use primacy_member::settings::{Address, PgBouncer};
use std::time::Duration;
use tokio::time::timeout;

/// `GET /diagnostics` must be answered within 5 s.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(4);
const CLIENT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The primary's view of its PgBouncer instances.
pub struct Inspection {
    pub settings: PgBouncer,
    pub members: Members,
    pub primary: String,
    /// Whether the primary's `pg_hba.conf` admits only encrypted connections.
    pub requires_tls: bool,
}

impl Inspection {
    /// For each of the configured hosts, the entries that lead to standbys, or the reason why no client can write.
    pub async fn run(self) -> Vec<Result<Vec<String>, String>> {
        let count = self.settings.hosts.len();
        let problems = login::on_own_thread(async move || {
            let checks = self.settings.hosts.iter().map(async |address| {
                let result = timeout(INSPECTION_TIMEOUT, self.check(address)).await;
                result.unwrap_or_else(|_| Err(anyhow!("it does not answer"))).map_err(|it| format!("{it:#}"))
            });
            join_all(checks).await
        });
        problems.await.unwrap_or_else(|error| vec![Err(format!("{error:#}")); count])
    }

    async fn check(&self, address: &Address) -> Result<Vec<String>> {
        let Inspection { settings, members, primary, .. } = self;
        let mut console = login::open(address, settings).await.context("its admin console is unavailable")?;
        let mut databases = Databases::new(settings, console.show("DATABASES").await?);
        if let Some(file) = settings.member_file(primary) {
            let is_loaded = databases.observation(primary, &[]).target == Target::Here;
            ensure!(is_loaded, "it has not loaded {file}, or that file has no marker with dbname={primary}");
        }
        if members.leading_to(primary, databases.entries()).is_empty() {
            let rows = console.show_between(&[REVEAL_WILDCARD.to_owned()], "DATABASES", &[]).await?;
            databases = Databases::new(settings, rows);
        }
        let entries = members.leading_to(primary, databases.entries());
        let first = entries.first().with_context(|| format!("none of its entries leads to {primary}"))?;
        ensure!(!is_paused(&mut console).await?, "it is paused; RESUME ends that");
        for (state, command) in [("paused", "RESUME"), ("disabled", "ENABLE")] {
            if let Some(entry) = entries.iter().find(|entry| entry.number(state) == 1) {
                bail!("its entry {:?} is {state}; {command} ends that", entry.text("name"));
            }
        }
        let is_connected = |server: &Row| {
            server.text("state") != "new"
                && entries.iter().any(|it| it.text("name") == server.text("database"))
        };
        let mut on_standbys = databases.destinations();
        on_standbys.retain(|_, to| members.at(to).is_some_and(|member| member != primary));
        let on_standbys = on_standbys.into_keys().collect();
        if console.show("SERVERS").await?.iter().any(is_connected) {
            return Ok(on_standbys);
        }
        let config = console.show("CONFIG").await?;
        let uses_tcp = !first.text("host").is_empty() && !first.text("host").starts_with(['/', '@']);
        ensure!(
            !(self.requires_tls && uses_tcp && commands::setting(&config, "server_tls_sslmode") == "disable"),
            "its server_tls_sslmode is disable, but {primary} admits no application without TLS"
        );
        self.connect_as_client(address, first.text("name"), commands::setting(&config, "server_login_retry"))
            .await?;
        Ok(on_standbys)
    }

    /// Tells an idle PgBouncer from one that cannot connect. The admin user rarely has a role, but PgBouncer passes a
    /// server's refusal on at once, whereas it keeps the client waiting if it reaches no server.
    async fn connect_as_client(&self, address: &Address, entry: &str, retry: &str) -> Result<()> {
        let attempt = async {
            let stream = login::connect(address).await?;
            if let Ok(mut session) = login::log_in(stream, address, &self.settings, entry).await {
                let rows = session.show("transaction_read_only").await?;
                ensure!(rows.iter().all(|row| row.text("transaction_read_only") == "off"), "it is read-only");
            }
            Ok(())
        };
        let result = timeout(CLIENT_TIMEOUT, attempt).await.unwrap_or_else(|_| {
            let is_slow = retry.parse::<f64>().is_ok_and(|seconds| seconds > 1.0);
            bail!(
                "it gets no connection{}",
                if is_slow { ", or waits for server_login_retry; set that to 1 or less" } else { "" }
            )
        });
        result.with_context(|| format!("its entry {entry:?} has no writable server"))
    }
}

/// Whether all of PgBouncer is paused. Before version 1.19, only the wording of a refusal shows that.
async fn is_paused(console: &mut Console) -> Result<bool> {
    let version = console.show("VERSION").await?;
    let minor = version
        .first()
        .and_then(|row| row.text("version").strip_prefix("PgBouncer 1.")?.split('.').next()?.parse().ok());
    if minor.is_some_and(|minor: u32| minor < 19) {
        // The admin database can never be paused.
        return Ok(console.run(&["PAUSE pgbouncer".to_owned()]).await?.concat().contains("already"));
    }
    Ok(commands::setting(&console.show("STATE").await?, "active") != "yes")
}
