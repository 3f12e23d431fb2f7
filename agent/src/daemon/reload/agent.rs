//! The first stage of a reload: validates the configuration and applies it to the agent and its node.

use super::job::{Changes, Job, Loaded, Trigger, read};
use super::restart_only::{applied_keys, are_equivalent, keep_restart_only, needs_restart, restart_keys};
use crate::daemon::suspension::limit_suspension;
use primacy_core::Config;
use primacy_member::host::tasks::blocking;
use primacy_member::log;
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::unsupported::Prevents;
use primacy_member::settings::{Rest, Section, Settings, Source, masking};
use primacy_member::status::StatusHandle;
use primacy_os::spawn_blocking;
use primacy_store::peer::client::Credentials;
use primacy_store::records::directory::Directory;
use primacy_tls::Server;
use serde_json::Value;
use std::sync::Arc;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, oneshot, watch};

/// A new configuration for the node.
pub(crate) struct ConfigChange {
    pub config: Arc<Config>,
    /// Signalled once the node has the configuration.
    pub applied: oneshot::Sender<()>,
}

/// The channels through which new settings reach the agent's components.
pub(crate) struct ReloadTargets {
    /// Read by all components that have no channel of their own.
    pub settings: LiveSettings,
    /// Read by the event loop.
    pub core: mpsc::UnboundedSender<ConfigChange>,
    /// The TLS configuration of the REST API. Replacing it closes the open connections.
    pub server_tls: watch::Sender<Option<Server>>,
    /// The credentials for requests to other members.
    pub credentials: watch::Sender<Credentials>,
}

/// Waits for reload triggers and runs the first stage.
pub(crate) struct AgentReloader {
    source: Source,
    /// A copy of the file from the last successful reload.
    last_valid_file: Source,
    /// The configuration that the agent read at startup.
    initial: Loaded,
    /// The configuration of the last successful reload, including values that await a restart.
    latest: Loaded,
    /// The last dynamic configuration that was valid.
    dynamic: Option<Section>,
    /// The last dynamic configuration could not be combined with the current file.
    dynamic_failed: bool,
    targets: ReloadTargets,
    status: StatusHandle,
}

impl AgentReloader {
    /// `initial` is the result of reading `source` with `dynamic` at startup.
    pub(crate) fn new(
        source: Source,
        initial: Loaded,
        dynamic: Option<Section>,
        targets: ReloadTargets,
        status: StatusHandle,
    ) -> AgentReloader {
        let last_valid_file = source.snapshot();
        let latest = initial.clone();
        AgentReloader {
            source,
            last_valid_file,
            initial,
            latest,
            dynamic,
            dynamic_failed: false,
            targets,
            status,
        }
    }

    /// Runs until the agent exits, and passes each reload on to `jobs`.
    pub(crate) async fn run(
        mut self,
        mut hangup: Signal,
        directory: Directory,
        jobs: mpsc::UnboundedSender<Job>,
    ) {
        let mut requests = self.status.reload_requests.subscribe();
        if *requests.borrow() > 0 {
            // A request arrived before this task started.
            requests.mark_changed();
        }
        let mut stored = directory.dynamic_changed.subscribe();
        stored.mark_changed();
        let mut request = 0;
        let mut exposure = None;
        loop {
            let previous = std::mem::replace(&mut exposure, masking::exposure(&self.latest.settings));
            if let Some(warning) = exposure.as_ref().filter(|_| exposure != previous) {
                tracing::warn!("{warning}; {}", masking::REMEDY);
            }
            let is_manual = tokio::select! {
                _ = hangup.recv() => true,
                Ok(()) = requests.changed() => true,
                Ok(()) = stored.changed() => false,
            };
            let (trigger, file, result) = if is_manual {
                request = *requests.borrow_and_update();
                // A dynamic configuration that was rejected may be valid with the new file.
                stored.mark_changed();
                self.renew_certificate().await;
                let file = self.read_file().await;
                let result = self.apply(&file, self.dynamic.clone()).await;
                (Trigger::Manual, file, result)
            } else {
                let Some(stored) = directory.get().dynamic.clone() else { continue };
                let (file, result) = self.apply_dynamic(&stored.section).await;
                self.status.config_revision.send_replace(stored.revision);
                (Trigger::Dynamic(stored.section), file, result)
            };
            let _ = jobs.send(Job {
                trigger,
                request,
                revision: *self.status.config_revision.borrow(),
                file,
                last_valid_file: self.last_valid_file.clone(),
                result,
            });
        }
    }

    async fn read_file(&self) -> Source {
        let source = self.source.clone();
        spawn_blocking(move || source.snapshot()).await.unwrap_or_else(|_| self.source.clone())
    }

    /// Picks up certificate files that were replaced under the same names.
    async fn renew_certificate(&self) {
        let Some(server) = self.targets.server_tls.borrow().clone() else { return };
        // `reload` logs its own errors.
        let _ = spawn_blocking(move || server.reload()).await;
    }

    /// Applies the dynamic configuration from the store. Returns the file that was read, and the result for
    /// that file.
    async fn apply_dynamic(&mut self, section: &Section) -> (Source, Result<Changes, String>) {
        if self.dynamic.as_ref() == Some(section) && !self.dynamic_failed {
            return (self.last_valid_file.clone(), Ok(Changes::default()));
        }
        let file = self.read_file().await;
        let result = self.apply(&file, Some(section.clone())).await;
        self.dynamic_failed = result.is_err();
        // An error in this member's file must not leave it with other failover settings than the rest of the
        // cluster.
        if self.dynamic_failed
            && let Ok(changes) = self.apply(&self.last_valid_file.clone(), Some(section.clone())).await
            && !changes.applied.is_empty()
        {
            let keys = changes.applied_names();
            tracing::warn!(
                keys,
                "the configuration file is invalid; applied the dynamic configuration to its last valid \
                 version"
            );
        }
        (file, result)
    }

    /// Applies the configuration and waits until the node has it. On an error, nothing has changed.
    async fn apply(&mut self, file: &Source, dynamic: Option<Section>) -> Result<Changes, String> {
        let new = read(file, dynamic.as_ref()).await?;
        self.validate(&new.settings)?;
        let running = self.targets.settings.get();
        let mut settings = keep_restart_only(&new.settings, &running);
        if *self.status.watchdog_failed.get() {
            settings.core.priority = 0;
        }
        limit_suspension(&mut settings);
        let rest = settings.rest.clone();
        let previous = running.rest.clone();
        let RestFiles { server, credentials } = blocking(move || RestFiles::load(&rest, &previous)).await?;

        // Do not await between here and sending the `ConfigChange`. The event loop then passes the new
        // configuration to the node before it polls anything that uses the new settings.
        let config = Arc::new(settings.core.clone());
        let log = settings.log.clone();
        let (applied, node_has_it) = oneshot::channel();
        if let ServerTls::Changed(server) = server {
            self.targets.server_tls.send_replace(server);
        }
        self.targets.credentials.send_replace(credentials);
        self.targets.settings.replace(settings);
        // Both calls fail only while the agent exits.
        let _ = self.targets.core.send(ConfigChange { config, applied });
        let _ = node_has_it.await;
        if log != running.log {
            let _ = spawn_blocking(move || log::reconfigure(&log)).await;
        }

        let changes = self.compare(&new.settings, &new.document);
        self.latest = new;
        self.dynamic = dynamic;
        self.last_valid_file = file.clone();
        Ok(changes)
    }

    /// Rejects newly introduced mistakes. Those that the agent already runs with stay warnings.
    fn validate(&self, new: &Settings) -> Result<(), String> {
        let initial = &self.initial.settings;
        // Tolerate warnings about the dynamic configuration (`bootstrap.dcs`): it is already in the store, so
        // rejecting it here would not undo it. Contradictory tags have a defined meaning, and refusing them
        // would leave a member eligible that its operator has just tagged `nofailover`.
        new.reject_warnings(|warning| {
            initial.warnings.contains(warning)
                || warning.starts_with("bootstrap.dcs")
                || warning.starts_with("tags: Conflicting")
        })?;
        for warning in &new.warnings {
            tracing::warn!("{warning}");
        }
        for key in new.unknown.iter().filter(|key| !self.latest.settings.unknown.contains(key)) {
            tracing::warn!("ignoring {key}");
        }
        for key in &new.unsupported {
            if key.prevents == Prevents::Joining && !initial.unsupported.contains(key) {
                return Err(key.to_string());
            }
        }
        Ok(())
    }

    fn compare(&self, new: &Settings, document: &Value) -> Changes {
        let mut changes = Changes { any: !are_equivalent(new, &self.latest.settings), ..Changes::default() };
        if changes.any {
            changes.applied = applied_keys(&self.latest.document, document);
        }
        // Compare with the settings at startup, so that every reload reports the keys that still need a
        // restart of the agent.
        if needs_restart(new, &self.initial.settings) {
            changes.need_restart = restart_keys(&self.initial.document, document);
        }
        changes
    }
}

/// What a reload has read from the certificate files of the REST API.
struct RestFiles {
    server: ServerTls,
    credentials: Credentials,
}

enum ServerTls {
    Unchanged,
    /// `None` if TLS has been turned off.
    Changed(Option<Server>),
}

impl RestFiles {
    /// This blocks.
    fn load(rest: &Rest, previous: &Rest) -> Result<RestFiles, String> {
        let has_other_files = rest.tls != previous.tls;
        let mut server = ServerTls::Unchanged;
        if has_other_files || rest.clients != previous.clients || rest.ciphers != previous.ciphers {
            server = ServerTls::Changed(rest.server().map_err(|error| format!("{error:#}"))?);
        }
        if has_other_files {
            rest.check_dates().map_err(|error| format!("{error:#}"))?;
        }
        Ok(RestFiles { server, credentials: Credentials::load(rest) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Span;
    use serde_json::json;
    use std::path::PathBuf;

    struct Fixture {
        path: PathBuf,
        reloader: AgentReloader,
        /// The last configuration that the fake event loop received.
        node: watch::Receiver<Option<Arc<Config>>>,
    }

    fn write_file(path: &PathBuf, restapi: &str, more: &str) {
        let text = format!(
            "{{scope: x, name: a, restapi: {{listen: '127.0.0.1:8008', {restapi}}}, etcd3: {{host: \
             127.0.0.1}}, postgresql: {{listen: '127.0.0.1:5432', data_dir: /data}}, {more}}}"
        );
        std::fs::write(path, text).expect("a writable file");
    }

    impl Fixture {
        fn new(name: &str) -> Fixture {
            let path = std::env::temp_dir().join(format!("primacy-reload-{}-{name}.yml", std::process::id()));
            write_file(&path, "", "");
            let source = Source::of(Some(&path));
            let initial = Loaded::read(&source, None).expect("a valid file");
            let (core, mut changes) = mpsc::unbounded_channel();
            let (received, node) = watch::channel(None);
            tokio::spawn(async move {
                while let Some(ConfigChange { config, applied }) = changes.recv().await {
                    received.send_replace(Some(config));
                    applied.send(()).expect("the reloader waits for the node");
                }
            });
            let targets = ReloadTargets {
                settings: LiveSettings::new(initial.settings.clone()),
                core,
                server_tls: watch::Sender::new(None),
                credentials: watch::Sender::new(Credentials::load(&initial.settings.rest)),
            };
            Fixture {
                path,
                reloader: AgentReloader::new(source, initial, None, targets, StatusHandle::new().0),
                node,
            }
        }

        async fn reload(&mut self, restapi: &str, more: &str) -> Result<Changes, String> {
            write_file(&self.path, restapi, more);
            let file = self.reloader.read_file().await;
            self.reloader.apply(&file, None).await
        }

        fn node(&self) -> Arc<Config> {
            self.node.borrow().clone().expect("the node was reconfigured")
        }
    }

    impl Drop for Fixture {
        fn drop(&mut self) {
            let _ = std::fs::remove_file(&self.path);
        }
    }

    #[tokio::test]
    async fn reloadable_keys_apply_even_if_others_need_a_restart() {
        let mut fixture = Fixture::new("mixed");
        let changes =
            fixture.reload("", "namespace: other, tags: {nofailover: true}").await.expect("accepted");
        assert_eq!(
            (changes.applied, changes.need_restart),
            (vec!["tags.nofailover".into()], vec!["namespace".into()])
        );
        assert_eq!(fixture.node().priority, 0);
        assert_eq!(fixture.reloader.targets.settings.get().prefix, "/service/x/");
    }

    #[tokio::test]
    async fn unreadable_certificate_rejects_the_whole_reload() {
        let mut fixture = Fixture::new("certificate");
        let error =
            fixture.reload("certfile: /nowhere.pem", "tags: {nofailover: true}").await.expect_err("rejected");
        assert!(error.contains("/nowhere.pem"), "{error}");
        assert!(fixture.node.borrow().is_none() && fixture.reloader.targets.settings.get().tags.is_empty());
    }

    #[tokio::test]
    async fn dynamic_config_applies_despite_an_invalid_file() {
        let mut fixture = Fixture::new("invalid");
        write_file(&fixture.path, "", "tags: 1");
        let section =
            serde_json::from_value(json!({"ttl": 9, "primary_start_timeout": 0})).expect("an object");
        fixture.reloader.apply_dynamic(&section).await.1.expect_err("the file is reported");
        assert_eq!((fixture.node().ttl, fixture.node().restarts_max), (Span::secs(9), 0));
    }

    #[tokio::test]
    async fn nofailover_applies_although_it_contradicts_the_priority() {
        let mut fixture = Fixture::new("contradiction");
        fixture.reload("", "tags: {failover_priority: 5, nofailover: true}").await.expect("accepted");
        assert_eq!(fixture.node().priority, 0);
    }

    #[tokio::test]
    async fn failed_required_watchdog_keeps_the_member_ineligible() {
        let mut fixture = Fixture::new("watchdog");
        fixture.reloader.status.watchdog_failed.writer().set(true);
        fixture.reload("", "tags: {failover_priority: 5}").await.expect("accepted");
        assert_eq!(fixture.node().priority, 0);
    }
}
