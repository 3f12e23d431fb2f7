//! Runs the core's router on the answers of the store and the agents, and translates its decisions into addresses.

use super::saved_agents::SavedAgents;
use super::sources::{Observation, follow_agent, follow_store};
use crate::routing::proxies::ProxyReport;
use primacy_core::policy::routing::{Route, Router};
use primacy_core::{Epoch, Name, Span, Time};
use primacy_forwarder::Backend;
use primacy_member::host::clock::{instant, now};
use primacy_member::settings::live::LiveSettings;
use primacy_member::settings::{Address, Endpoint, STORE};
use primacy_member::status::routing::{MemberUrls, RoutingReport};
use primacy_store::Sighting;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep_until;

/// How long an agent is still asked after the store and the other agents have stopped listing it.
const UNLISTED_LIMIT: Span = Span::secs(600);

/// The most different errors that are logged while an agent does not answer.
const ERRORS_MAX: usize = 16;

/// A member's PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    /// The member's name.
    pub name: Name,
    /// Its `postgresql.connect_address`.
    pub address: Address,
}

impl Server {
    pub(crate) fn backend(&self) -> Backend {
        Backend::new(self.name.as_str(), &self.address.host, self.address.port)
    }
}

/// A [`Route`] with addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Servers {
    /// The servers that get new sessions before `until`.
    pub open: Vec<Server>,
    /// The end of the agents' confirmation of `open`.
    pub until: Time,
    /// The servers on which sessions continue. All other sessions are cut.
    pub keep: Vec<Server>,
}

/// The current routing decisions, and the state of their sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Destinations {
    /// The epoch of the newest known leader; 0 if there is none.
    pub epoch: Epoch,
    /// The leader. It is in `keep` until it is deposed, and in `open` while it admits clients.
    pub read_write: Servers,
    /// The leader's REST API.
    pub leader_agent: Option<Endpoint>,
    /// The standbys.
    pub read_only: Servers,
    /// An agent that answers reports that a restore or a major upgrade keeps the cluster without a primary.
    pub is_held: bool,
    /// Whether the last request to the store succeeded; `None` if there has been none.
    pub store_reachable: Option<bool>,
    /// Whether each member's agent answered the last request.
    pub agents_reachable: BTreeMap<Name, bool>,
}

/// A port for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    ReadWrite,
    ReadOnly,
}

impl Port {
    pub(crate) const ALL: [Port; 2] = [Port::ReadWrite, Port::ReadOnly];

    /// The port's key in the configuration, and its name in metrics and the log.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Port::ReadWrite => "read_write",
            Port::ReadOnly => "read_only",
        }
    }

    pub(crate) fn servers(self, destinations: &Destinations) -> &Servers {
        match self {
            Port::ReadWrite => &destinations.read_write,
            Port::ReadOnly => &destinations.read_only,
        }
    }
}

/// Starts following the cluster on the current runtime, until the returned receiver and its clones are dropped.
pub(crate) fn start(
    settings: LiveSettings,
    use_store: bool,
    own: watch::Receiver<ProxyReport>,
) -> watch::Receiver<Destinations> {
    let (destinations, receiver) = watch::channel(Destinations::default());
    let (sender, observations) = mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    if use_store {
        tasks.spawn(follow_store(settings.clone(), sender.clone()));
    }
    let saved = SavedAgents::locate(&settings.get()).filter(|_| !use_store);
    let (agents, addresses, endpoints) = Default::default();
    let router = Router::default();
    let mut discovery = Discovery {
        settings,
        own,
        router,
        agents,
        endpoints,
        addresses,
        store_reachable: None,
        tasks,
        sender,
    };
    if let Some(saved) = saved {
        for endpoint in saved.load() {
            discovery.agent(endpoint);
        }
        discovery.tasks.spawn(saved.keep_current(discovery.endpoints.subscribe()));
    }
    tokio::spawn(discovery.run(observations, destinations));
    receiver
}

struct Discovery {
    settings: LiveSettings,
    /// Sent to the agents with each request.
    own: watch::Receiver<ProxyReport>,
    router: Router,
    agents: BTreeMap<Endpoint, Agent>,
    /// The keys of `agents` after the last answer.
    endpoints: watch::Sender<BTreeSet<Endpoint>>,
    /// The address of each member's PostgreSQL, and whether the member itself has reported it.
    addresses: BTreeMap<Name, (Address, bool)>,
    store_reachable: Option<bool>,
    tasks: JoinSet<()>,
    sender: mpsc::UnboundedSender<Observation>,
}

struct Agent {
    task: AbortHandle,
    name: Option<Name>,
    listed_at: Time,
    reachable: Option<bool>,
    is_held: bool,
    /// The site in its last answer.
    site: Option<String>,
    /// The errors that were logged since its last answer.
    errors: BTreeSet<String>,
}

impl Discovery {
    async fn run(
        mut self,
        mut observations: mpsc::UnboundedReceiver<Observation>,
        destinations: watch::Sender<Destinations>,
    ) {
        let mut reloads = self.settings.subscribe();
        loop {
            let settings = reloads.borrow_and_update().clone();
            let now = now();
            for endpoint in settings.proxy.members.iter().cloned().chain(settings.own_endpoint()) {
                self.agent(endpoint);
            }
            let latest = self.destinations(now);
            destinations.send_if_modified(|known| std::mem::replace(known, latest) != *known);
            let deadline = self.router.deadline(now);
            tokio::select! {
                Some(observation) = observations.recv() => self.observe(observation),
                () = sleep_until(instant(deadline.unwrap_or(now))), if deadline.is_some() => {}
                Ok(()) = reloads.changed() => {}
                Some(_) = self.tasks.join_next() => {}
                () = destinations.closed() => return,
            }
        }
    }

    fn observe(&mut self, observation: Observation) {
        match observation {
            Observation::Store(result) => {
                match (self.store_reachable.replace(result.is_ok()), &result) {
                    (Some(false), Ok(_)) => tracing::info!("routing: {STORE} answers again"),
                    (None | Some(true), Err(error)) => {
                        tracing::warn!(
                            error,
                            "routing: {STORE} does not answer; using only the known agents. If this persists, check the section {}",
                            self.settings.get().store.section()
                        );
                    }
                    (None, Ok(found)) if found.is_empty() => tracing::warn!(
                        "routing: {STORE} has no member below {}; check scope and namespace",
                        self.settings.get().prefix
                    ),
                    _ => {}
                }
                for sighting in result.into_iter().flatten() {
                    match sighting {
                        Sighting::Lease(record, asked) => self.router.observe_lease(&record, asked, now()),
                        Sighting::Member(name, member) => self.list(&name, &member.urls()),
                    }
                }
            }
            Observation::Agent(endpoint, result) => {
                let Some(agent) = self.agents.get_mut(&endpoint) else { return };
                match (agent.reachable.replace(result.is_ok()), &result) {
                    (Some(false), Ok(_)) => {
                        agent.errors.clear();
                        tracing::info!("routing: the agent at {endpoint} answers");
                    }
                    (_, Err(error))
                        if agent.errors.len() < ERRORS_MAX && agent.errors.insert(error.clone()) =>
                    {
                        let hint = if endpoint.tls {
                            ""
                        } else {
                            "; if its REST API uses TLS, write https:// before its address"
                        };
                        tracing::warn!(error, "routing: the agent at {endpoint} does not answer{hint}");
                    }
                    _ => {}
                }
                agent.is_held = result.as_ref().is_ok_and(|(document, _)| document.held);
                if let Ok((document, asked)) = result {
                    agent.site.clone_from(&document.site);
                    self.observe_report(endpoint, &document.report, asked);
                }
            }
        }
    }

    fn observe_report(&mut self, endpoint: Endpoint, report: &RoutingReport, asked: Time) {
        let name = Name::from(report.name.as_str());
        let now = now();
        let Ok(Endpoint { address, .. }) = report.address.parse() else { return };
        self.agent(endpoint).name = Some(name.clone());
        self.router.observe_answer(&name, &report.answer, asked, now);
        // DNS may fail together with the primary, before any client has been sent to this member.
        if primacy_net::known(&address.host, address.port).is_empty() {
            primacy_net::refresh(&address.host);
        }
        self.addresses.insert(name, (address, true));
        for (name, urls) in &report.members {
            self.list(name, urls);
        }
        // Agents are dropped only while another one answers, so that a long outage leaves some to ask.
        self.agents.retain(|_, agent| {
            let is_needed = now < agent.listed_at + UNLISTED_LIMIT;
            if !is_needed {
                agent.task.abort();
            }
            is_needed
        });
        if !self.agents.keys().eq(self.endpoints.borrow().iter()) {
            self.endpoints.send_replace(self.agents.keys().cloned().collect());
        }
    }

    /// Notes a member that the store or an agent lists.
    fn list(&mut self, name: &str, urls: &MemberUrls) {
        let name = Name::from(name);
        // A list may be outdated, and a change of the address would cut the member's sessions.
        if let Some(server) = Endpoint::from_url(&urls.conn_url)
            && !self.addresses.get(&name).is_some_and(|(_, is_own)| *is_own)
        {
            self.addresses.insert(name.clone(), (server.address, false));
        }
        if let Some(endpoint) = Endpoint::from_url(&urls.api_url) {
            self.agent(endpoint).name.get_or_insert(name);
        }
    }

    /// Starts or continues asking the agent at `endpoint`.
    fn agent(&mut self, endpoint: Endpoint) -> &mut Agent {
        let agent = self.agents.entry(endpoint).or_insert_with_key(|endpoint| {
            let task =
                follow_agent(endpoint.clone(), self.settings.clone(), self.own.clone(), self.sender.clone());
            Agent {
                task: self.tasks.spawn(task),
                name: None,
                listed_at: Time(0),
                reachable: None,
                is_held: false,
                site: None,
                errors: BTreeSet::new(),
            }
        });
        agent.listed_at = now();
        agent
    }

    fn destinations(&self, now: Time) -> Destinations {
        let settings = self.settings.get();
        let is_local = |name: &Name| {
            let mut agents = self.agents.values().filter(|agent| agent.name.as_ref() == Some(name));
            settings.site.is_some() && agents.any(|agent| agent.site.as_deref() == settings.site.as_deref())
        };
        let routes = self.router.routes(settings.proxy.read_only, now).preferring(is_local);
        let mut agents_reachable = BTreeMap::new();
        for agent in self.agents.values() {
            if let Some(name) = &agent.name {
                *agents_reachable.entry(name.clone()).or_default() |= agent.reachable == Some(true);
            }
        }
        Destinations {
            epoch: routes.epoch,
            read_write: self.servers(&routes.read_write),
            leader_agent: routes.read_write.keep.first().and_then(|leader| self.endpoint_of(leader)),
            read_only: self.servers(&routes.read_only),
            is_held: self.agents.values().any(|agent| agent.is_held),
            store_reachable: self.store_reachable,
            agents_reachable,
        }
    }

    /// An agent can be known under several addresses. One that answers is preferred.
    fn endpoint_of(&self, name: &Name) -> Option<Endpoint> {
        let known = self.agents.iter().filter(|(_, agent)| agent.name.as_ref() == Some(name));
        known.max_by_key(|(_, agent)| agent.reachable == Some(true)).map(|(endpoint, _)| endpoint.clone())
    }

    fn servers(&self, route: &Route) -> Servers {
        let server =
            |name: &Name| Some(Server { name: name.clone(), address: self.addresses.get(name)?.0.clone() });
        let all = |names: &[Name]| names.iter().filter_map(server).collect();
        Servers { open: all(&route.open), until: route.until, keep: all(&route.keep) }
    }
}
