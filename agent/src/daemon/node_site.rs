//! Takes the member's site from a label of its Kubernetes node, if `kubernetes.site_label` names one.

use super::reload::Loaded;
use primacy_member::host::tasks::spawn_permanent;
use primacy_member::log::rate_limit;
use primacy_member::settings::{Settings, Source, StoreKind};
use primacy_member::status::StatusHandle;
use primacy_store::node;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The longest delay of the agent's start. The API may be down while PostgreSQL runs in failsafe mode.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A site that has yet to be read.
pub(super) struct NodeSite {
    settings: Settings,
    label: String,
    source: Source,
}

impl NodeSite {
    /// Returns `None` unless `file` asks for the node's site, and has none of its own.
    pub(super) fn wanted_by(file: &Loaded, source: &Source) -> Option<NodeSite> {
        let StoreKind::Kubernetes(kubernetes) = &file.settings.store.kind else { return None };
        if file.settings.site.is_some() {
            return None;
        }
        let label = kubernetes.site_label.clone()?;
        Some(NodeSite { settings: file.settings.clone(), label, source: source.clone() })
    }

    /// Makes one attempt, and returns whether the source has the site now.
    pub(super) async fn read(&self) -> bool {
        let error = match timeout(REQUEST_TIMEOUT, node::label(&self.settings, &self.label)).await {
            Ok(Ok(site)) => {
                tracing::info!(site, "took the site from the node's label {}", self.label);
                self.source.set_default_site(site);
                return true;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        if rate_limit::is_due("node site") {
            tracing::warn!(
                "kubernetes.site_label: this member has no site until the label is readable: {error}"
            );
        }
        false
    }

    /// Repeats the attempt until it succeeds, and then reloads the configuration.
    pub(super) fn keep_trying(self, status: &StatusHandle) {
        let status = status.clone();
        spawn_permanent(async move {
            while !self.read().await {
                sleep(RETRY_DELAY).await;
            }
            status.request_reload();
        });
    }
}
