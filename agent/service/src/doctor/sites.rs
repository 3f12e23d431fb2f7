//! The records from which `doctor` judges the sites.

use super::facts::Member;
use crate::config::Settings;
use crate::store::sites;
use crate::store::snapshot::Snapshot;
use primacy_core::policy::sites::Sites;
use primacy_core::store::QuorumRecord;
use primacy_core::{Config, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The state of the sites in the store.
#[derive(Serialize, Deserialize)]
pub(super) struct SiteFacts {
    pub sites: Sites,
    pub config: Config,
    /// The dynamic configuration sets `synchronous_cross_site`.
    pub has_mode: bool,
    pub is_strict: bool,
    pub record: Option<QuorumRecord>,
    pub promotable: BTreeSet<Name>,
    pub acknowledging: BTreeSet<Name>,
}

impl SiteFacts {
    /// The diagnostic that has this value. [`Facts`](super::facts::Facts) cannot gain a field, so each member that answers has it.
    pub(super) const FIELD: &str = "sites";

    /// `settings` must include the stored dynamic configuration.
    pub(super) fn new(settings: &Settings, snapshot: &Snapshot) -> SiteFacts {
        let records = || snapshot.view.members.values();
        SiteFacts {
            sites: Sites::new(settings.cross_site, sites::in_store(&snapshot.contents)),
            config: settings.core.clone(),
            has_mode: settings.dynamic.contains_key("synchronous_cross_site"),
            is_strict: snapshot.view.is_strict(&settings.core),
            record: snapshot.view.quorum_record.as_deref().cloned(),
            promotable: records().filter(|it| it.priority > 0).map(|it| it.name.clone()).collect(),
            acknowledging: records().filter(|it| it.may_acknowledge()).map(|it| it.name.clone()).collect(),
        }
    }

    pub(super) fn attach(&self, members: &mut [Member]) {
        for status in members.iter_mut().filter_map(|member| member.status.as_mut().ok()) {
            status.set_diagnostic(SiteFacts::FIELD, serde_json::json!(self));
        }
    }
}
