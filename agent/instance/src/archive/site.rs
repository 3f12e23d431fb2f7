//! Keeps a site that has been down read-only if the archive shows that another one was promoted meanwhile, as [`Startup`] decides.
//!
//! Each member stays out of elections once it has found the promotion. A primary that finds it later tells the others in its member
//! key, and restarts its agent.
//!
//! [`Startup`]: primacy_core::policy::standby_cluster::Startup

use super::archiver::{Archiver, lookup_deadline, query_deadline};
use super::foreign_use::Foreign;
use crate::fencing::environment;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::{Command, Epoch, Lsn, Node, Position};
use primacy_member::host::clock::{IDLE_TICK, now, tick};
use primacy_member::status::archive::PromotedSite;
use primacy_store::records::member_key::field;
use std::time::Duration;
use tokio::time::sleep;

/// The interval at which the promotion is looked up again. A primary gives its standbys as long to learn of it.
const INTERVAL: Duration = Duration::from_secs(3);

impl Archiver {
    /// Judges what a search of the archive has found.
    pub(super) fn on_search(&self, found: Option<Foreign>) {
        let (Some(Foreign::Site(timeline, fork)), Some(node)) = (found, self.status.node()) else { return };
        let site =
            PromotedSite { timeline, fork: Position { epoch: Epoch(fork.timeline), lsn: Lsn(fork.lsn) } };
        self.state().startup.observe(node.view(), node.lease().is_some());
        if is_other(&node, site) && self.state().startup.yields_to(site.fork) {
            self.set_promoted_site(Some(site));
        }
    }

    pub(super) async fn yield_to_promoted_site(self) {
        let mut reported = None;
        let mut reader = None;
        loop {
            tick(IDLE_TICK).await;
            let Some(node) = self.status.node() else { continue };
            self.state().startup.observe(node.view(), node.lease().is_some());
            reported = self.reported_site().or(reported);
            let Some(site) = reported.or(*self.promoted_site.get()) else { continue };
            let applies =
                is_other(&node, site) && (reported.is_some() || self.state().startup.yields_to(site.fork));
            self.set_promoted_site(applies.then_some(site));
            if !applies || self.is_gone(site, &mut reader).await {
                reported = None;
                reader = None;
                self.set_promoted_site(None);
                continue;
            }
            // The lease in `node` may have ended during the lookup.
            let was_primary = self.status.node_is(|node| node.is_primary(now()));
            sleep(INTERVAL).await;
            if was_primary && self.status.node_is(|node| node.is_primary(now()) && !node.is_paused()) {
                tracing::error!(
                    timeline = site.timeline.0,
                    "another site was promoted while this one was down; stopping the primary and the agent. When the agent \
                     starts again, PostgreSQL is read-only"
                );
                self.state().persistent.promoted_site = Some(site);
                let persistent = self.state().persistent.clone();
                if let Err(error) = persistent.store(&self.postgres).await {
                    tracing::warn!(%error, "could not save the state of the archive");
                }
                self.status.send(Command::Shutdown);
            }
        }
    }

    /// The site that another member has found as the primary.
    fn reported_site(&self) -> Option<PromotedSite> {
        let contents = self.directory.get();
        let mut others = contents.members.iter().filter(|(name, _)| *name != self.me.as_str());
        others.find_map(|(_, member)| member.get(field::PROMOTED_SITE).known())
    }

    /// Whether the archive is known not to show `site`, or is no longer the one that `reader` has found it in. A new one may not be
    /// readable until there is a primary.
    async fn is_gone(&self, site: PromotedSite, reader: &mut Option<String>) -> bool {
        let Ok(archive) = self.postgres.archive(environment(), query_deadline()).await else { return false };
        let Some(command) = archive.location().filter(|_| archive.is_enabled()) else { return true };
        match archive.history(site.timeline.0, lookup_deadline()).await {
            Ok(file) => {
                *reader = Some(command);
                file.is_none()
            }
            Err(_) => *reader.get_or_insert(command.clone()) != command,
        }
    }
}

/// A member that has missed the promotion of its own cluster finds that in the archive too.
fn is_other(node: &Node, site: PromotedSite) -> bool {
    node.view().epoch() < site.timeline && !is_standby_cluster(node.view())
}
