//! The records from which `doctor` judges the sites.

use primacy_core::policy::sites::Sites;
use primacy_core::store::QuorumRecord;
use primacy_core::{Config, Name};
use primacy_member::settings::Settings;
use primacy_store::records::sites;
use primacy_store::records::snapshot::Snapshot;
use std::collections::BTreeSet;

/// The state of the sites in the store.
#[derive(Clone, Debug)]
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
}
