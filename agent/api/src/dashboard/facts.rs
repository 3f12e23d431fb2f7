//! Gathers the facts that the dashboard shows.

use super::observe::{self, AGENT_TIMEOUT, Answers, StoreFacts};
use super::sampler::{Sample, Sampler};
use crate::endpoints::status;
use crate::patroni;
use crate::state::Api;
use primacy_core::Lsn;
use primacy_core::store::View;
use primacy_member::host::clock::{duration, now, unix_seconds};
use primacy_member::settings::Settings;
use primacy_store::backend::Health;
use primacy_store::records::directory::Contents;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const AGENTS_INTERVAL: Duration = Duration::from_millis(900);

/// A query of etcd's members takes several requests and possibly a login, so it is repeated less often.
const ETCD_INTERVAL: Duration = Duration::from_secs(5);

/// How long a response waits for etcd. A later response shows a result that takes longer.
const ETCD_WAIT: Duration = Duration::from_millis(500);

/// The ages from which observations are no longer shown. They exceed the time that one takes if every request times out.
const AGENTS_AGE_MAX: Duration = Duration::from_secs(10);
const ETCD_AGE_MAX: Duration = Duration::from_secs(40);

/// The cached keys count as current for `ttl` after etcd's last response, but at least for this long.
const STORE_AGE_MIN: Duration = Duration::from_secs(5);

/// The kind of agent that serves the dashboard.
pub(crate) enum Host {
    Member(Box<Api>),
    Witness(Arc<Settings>),
}

/// Everything that is known about the cluster, at the time of a request.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) contents: Contents,
    pub(super) view: View,
    /// Seconds since etcd last answered; `None` if it never has.
    pub(super) store_age: Option<u64>,
    /// Whether `contents` and `view` are current.
    pub(super) is_store_current: bool,
    /// The holder of a current lease according to etcd.
    pub(super) holder: Option<String>,
    /// The end of the holder's WAL in its last heartbeat.
    pub(super) wal_end: Option<Lsn>,
    pub(super) answers: Answers,
    pub(super) answers_age: Duration,
    pub(super) etcd: Option<(Health, Duration)>,
    pub(super) removed: BTreeSet<String>,
}

pub(super) struct Collector {
    host: Host,
    agents: Sampler<Answers>,
    etcd: Sampler<StoreFacts>,
    keys: Sampler<(Contents, View)>,
}

impl Collector {
    pub(super) fn new(host: Host) -> Collector {
        let agents = Sampler::new(AGENTS_INTERVAL);
        let keys = Sampler::new(AGENTS_INTERVAL);
        Collector { host, agents, keys, etcd: Sampler::new(ETCD_INTERVAL) }
    }

    pub(super) fn settings(&self) -> Arc<Settings> {
        match &self.host {
            Host::Member(api) => api.settings.get(),
            Host::Witness(settings) => settings.clone(),
        }
    }

    pub(super) async fn collect(&self) -> Facts {
        let (mut facts, own) = match &self.host {
            Host::Member(api) => {
                let (facts, own) = cached(api);
                (facts, Some(own))
            }
            Host::Witness(settings) => (self.read(settings.clone()).await, None),
        };
        let limit = duration(self.settings().core.ttl).max(STORE_AGE_MIN);
        let contact = Some(facts.contents.last_contact).filter(|at| *at > 0);
        facts.store_age = contact.map(|at| unix_seconds().saturating_sub(at));
        facts.is_store_current = facts.store_age.is_some_and(|age| age <= limit.as_secs());
        facts.holder.take_if(|_| !facts.is_store_current);

        let (answers, etcd) = tokio::join!(self.ask_agents(&facts, own), self.ask_etcd(&facts));
        if let Some(sample) = answers.filter(|sample| sample.began.elapsed() < AGENTS_AGE_MAX) {
            facts.answers = sample.value.clone();
            facts.answers_age = sample.began.elapsed();
        }
        if let Some(sample) = etcd {
            let age = sample.began.elapsed();
            facts.etcd =
                sample.value.health.clone().filter(|_| age < ETCD_AGE_MAX).map(|health| (health, age));
            facts.removed = sample.value.removed.clone();
        }
        facts
    }

    async fn read(&self, settings: Arc<Settings>) -> Facts {
        let read = async move |previous: Option<Arc<Sample<(Contents, View)>>>| {
            observe::keys(&settings, previous.map(|sample| sample.value.clone()).unwrap_or_default()).await
        };
        let sample = self.keys.get(AGENT_TIMEOUT, read).await;
        let (contents, view) = sample.map(|sample| sample.value.clone()).unwrap_or_default();
        let holder = contents.leader.as_ref().map(|(name, _)| name.clone());
        Facts {
            wal_end: view.heartbeat.as_ref().map(|beat| beat.end),
            holder,
            contents,
            view,
            ..Facts::default()
        }
    }

    /// `own` is this member's status. It joins the sample, so that lag is computed from positions of the same moment.
    async fn ask_agents(&self, facts: &Facts, own: Option<Value>) -> Option<Arc<Sample<Answers>>> {
        let settings = self.settings();
        let others = facts.contents.last_seen.iter().filter(|(name, _)| *name != settings.name.as_str());
        let others =
            others.filter_map(|(name, member)| Some((name.clone(), member.api_endpoint()?))).collect();
        let ask = async move |_| {
            let mut answers = observe::agents(&settings, others).await;
            answers.extend(own.map(|status| (settings.name.to_string(), status)));
            answers
        };
        self.agents.get(AGENT_TIMEOUT + ETCD_WAIT, ask).await
    }

    async fn ask_etcd(&self, facts: &Facts) -> Option<Arc<Sample<StoreFacts>>> {
        let settings = self.settings();
        let view = facts.view.clone();
        let names = view.members.keys().map(ToString::to_string);
        let absent = names.filter(|name| !facts.contents.members.contains_key(name)).collect();
        let ask = async move |previous: Option<Arc<Sample<StoreFacts>>>| {
            let removed = previous.map(|sample| sample.value.removed.clone()).unwrap_or_default();
            observe::etcd(&settings, &view, absent, removed).await
        };
        self.etcd.get(ETCD_WAIT, ask).await
    }
}

/// The facts in a member's memory, and its own status document.
fn cached(api: &Api) -> (Facts, Value) {
    let now = now();
    let snapshot = status::snapshot(api);
    let settings = api.settings.get();
    let contents = Arc::unwrap_or_clone(api.directory.get());
    let me = settings.name.as_str();
    let node = snapshot.status(now);
    let holder =
        node.as_ref().and_then(|node| node.is_leader.then_some(me).or(patroni::leader(me, node, &contents)));
    let facts = Facts {
        holder: holder.map(str::to_owned),
        wal_end: node.and_then(|node| node.leader_wal_end),
        view: snapshot.node.as_deref().map(|node| node.view().clone()).unwrap_or_default(),
        contents,
        ..Facts::default()
    };
    (facts, status::document(api, &snapshot, now))
}
