//! A candidate's part: a thread that fetches the primary's list and loads it. Slow storage blocks only this thread.

use super::loader;
use super::pages::PageList;
use super::policy::{self, INTERVAL, Occasion, READERS_TIMEOUT, Readers, SURVEY_TIMEOUT};
use crate::warming::state::{Report, Warming};
use anyhow::{Context as _, bail, ensure};
use http_body_util::BodyExt as _;
use hyper::Method;
use primacy_core::policy::standby_cluster::is_standby_cluster;
use primacy_core::{Name, Role};
use primacy_member::host::clock::now;
use primacy_member::http::{self, Connection};
use primacy_member::settings::live::LiveSettings;
use primacy_member::status::StatusHandle;
use primacy_os::memory::Room;
use primacy_os::runtime;
use primacy_postgres::Postgres;
use primacy_store::records::directory::Directory;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout};

/// The largest list that is accepted, in bytes.
const LIST_MAX: usize = 8 << 20;

/// How long the last list is worth loading when no new one can be had.
const LIST_LIFETIME: Duration = Duration::from_secs(3600);

/// The pause before the first round under a new leader, which is busy with returning clients.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Starts the thread as soon as warming is enabled.
pub async fn start(
    live: LiveSettings,
    status: StatusHandle,
    directory: Directory,
    postgres: Postgres,
    warming: Warming,
) {
    let _ = live.subscribe().wait_for(|settings| settings.warming_rate.is_some()).await;
    let worker = Worker { live, status, directory, postgres, warming, sessions: Handle::current() };
    let work = async move || {
        let _permanent = primacy_member::host::tasks::Permanent::here();
        worker.run().await;
    };
    if let Err(error) = runtime::spawn_thread("warming", work) {
        tracing::warn!(%error, "could not start warming the cache; restart the agent");
    }
}

/// This member's part in warming. Any change ends the present round, so an election has the storage to itself.
#[derive(Clone, PartialEq, Eq)]
enum Part {
    None,
    Candidate { leader: Name, bytes_per_second: u64 },
    Primary,
}

struct Worker {
    live: LiveSettings,
    status: StatusHandle,
    directory: Directory,
    postgres: Postgres,
    warming: Warming,
    /// The runtime to which the agent's SQL sessions belong.
    sessions: Handle,
}

/// What is kept between rounds.
#[derive(Default)]
struct State {
    list: Option<(Instant, PageList)>,
    readers: Readers,
    /// The error that was logged last, until a round succeeds.
    problem: Option<String>,
}

impl Worker {
    async fn run(self) {
        let mut state = State::default();
        let mut requests = self.warming.request.subscribe();
        loop {
            let part = self.part();
            let request = *requests.borrow_and_update();
            let is_requested = request.number > self.warming.report.borrow().answered;
            let work = async {
                if is_requested && matches!(part, Part::Candidate { .. }) {
                    self.round(&mut state, &part, Occasion::Switchover { is_chosen: request.is_chosen })
                        .await;
                }
                self.report(|report| report.answered = request.number);
                self.play(&mut state, &part).await;
            };
            tokio::select! {
                biased;
                () = self.change_from(&part) => {}
                _ = requests.changed() => {}
                () = work => {}
            }
        }
    }

    /// Never returns.
    async fn play(&self, state: &mut State, part: &Part) {
        let mut pause = SETTLING_TIME;
        while let Part::Candidate { .. } = part {
            tokio::time::sleep(std::mem::replace(&mut pause, INTERVAL)).await;
            self.round(state, part, Occasion::Routine).await;
        }
        if *part == Part::Primary {
            self.round(state, part, Occasion::Promoted).await;
            *state = State::default();
        }
        self.report(|it| {
            it.listed_bytes = 0;
            it.cached_bytes = 0;
            it.serves_reads = false;
            it.is_failing = false;
        });
        std::future::pending().await
    }

    fn part(&self) -> Part {
        let (Some(bytes_per_second), Some(node)) = (self.live.get().warming_rate, self.status.node()) else {
            return Part::None;
        };
        let view = node.view();
        let now = now();
        let is_candidate = matches!(node.role(), Role::Standby)
            && node.instance().is_running()
            && view.members.get(&node.config().me).is_some_and(|me| me.priority > 0);
        let has_leader = node.is_leader_current(now) && node.probe_target(now).is_none();
        match &view.lease {
            _ if node.is_paused() || is_standby_cluster(view) => Part::None,
            _ if node.is_primary(now) => Part::Primary,
            Some(lease) if is_candidate && has_leader && lease.released.is_none() => {
                Part::Candidate { leader: lease.holder.clone(), bytes_per_second }
            }
            _ => Part::None,
        }
    }

    async fn change_from(&self, part: &Part) {
        let mut changes = self.status.node_changed.subscribe();
        while self.part() == *part {
            // This worker holds the sender, so the channel stays open.
            let _ = changes.changed().await;
        }
    }

    fn report(&self, change: impl FnOnce(&mut Report)) {
        self.warming.report.send_modify(change);
    }

    async fn round(&self, state: &mut State, part: &Part, occasion: Occasion) {
        state.list.take_if(|(fetched, _)| fetched.elapsed() > LIST_LIFETIME);
        let work = async {
            let Part::Candidate { leader, bytes_per_second } = part else {
                return self.load(state, occasion, false, None).await;
            };
            let is_routine = occasion == Occasion::Routine;
            let serves_reads = self.serves_reads(&mut state.readers).await;
            let path = if is_routine { "/warming" } else { "/warming?fresh" };
            // A busy primary can need most of a switchover's wait for a new list, so the old one is loaded meanwhile.
            let meanwhile = async {
                if !is_routine {
                    drop(self.load(state, occasion, serves_reads, None).await);
                }
                std::future::pending().await
            };
            let fetched = tokio::select! {
                fetched = timeout(SURVEY_TIMEOUT + INTERVAL, self.fetch(leader, path)) => fetched,
                never = meanwhile => never,
            };
            let fetched = (fetched.context("no answer").flatten())
                .with_context(|| format!("no list of pages from {leader}"))
                .map(|list| state.list = list.map(|list| (Instant::now(), list)).or(state.list.take()));
            self.report(|report| report.serves_reads = serves_reads);
            self.load(state, occasion, serves_reads, is_routine.then_some(*bytes_per_second))
                .await
                .and(fetched)
        };
        // The next round continues where this one ran out of time, because it skips what is cached.
        let result = timeout(occasion.time_limit(), work).await.unwrap_or(Ok(()));
        let problem = result.err().map(|error| format!("{error:#}"));
        if let Some(error) = problem.as_ref().filter(|_| problem != state.problem) {
            tracing::warn!(%error, "could not warm the cache, so this member may be slow after a promotion; see primacy.warm_standbys");
        }
        self.report(|report| report.is_failing = problem.is_some());
        state.problem = problem;
    }

    async fn serves_reads(&self, readers: &mut Readers) -> bool {
        if self.status.details.get().rejects_connections {
            return false;
        }
        let postgres = self.postgres.clone();
        let deadline = Instant::now() + READERS_TIMEOUT;
        match self.sessions.spawn(async move { postgres.buffer_use(deadline).await }).await {
            Ok(Ok(usage)) => readers.observe(Instant::now(), usage),
            _ => true,
        }
    }

    /// `None` if the leader offers no list at the moment.
    async fn fetch(&self, leader: &Name, path: &str) -> anyhow::Result<Option<PageList>> {
        let endpoint = self.directory.get().members.get(leader.as_str()).and_then(|key| key.api_endpoint());
        let (Some(endpoint), rest) = (endpoint, &self.live.get().rest) else { return Ok(None) };
        let tls = endpoint.tls.then(|| http::tls_client(rest)).transpose()?;
        let connection = Connection::open(tls.as_ref(), &endpoint).await?;
        let mut response =
            connection.send(Method::GET, path, rest.client_authorization.as_deref(), "").await?;
        let mut body = Vec::new();
        while let Some(frame) = response.frame().await {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
            ensure!(body.len() <= LIST_MAX, "the list is too long");
        }
        let text = String::from_utf8(body)?;
        match response.status().as_u16() {
            200 => PageList::parse(text).map(Some).context("its format is unknown; upgrade this agent"),
            204 => Ok(None),
            401 | 403 => bail!("{text:.200}; its REST API must accept this member's credentials and address"),
            _ => bail!("{text:.400}"),
        }
    }

    async fn load(
        &self,
        state: &State,
        occasion: Occasion,
        serves_reads: bool,
        bytes_per_second: Option<u64>,
    ) -> anyhow::Result<()> {
        let Some((_, list)) = &state.list else { return Ok(()) };
        let settings = self.live.get();
        let budget = policy::budget(occasion, serves_reads, Room::measure());
        let began = Instant::now();
        let mut cached_bytes = 0;
        let mut read_bytes = 0;
        let mut step_began = began;
        for step in loader::steps(list, &settings.postgres.data_dir, budget) {
            let step = step?;
            cached_bytes += step.cached;
            read_bytes += step.read;
            self.report(|report| report.read_bytes += step.read);
            if let Some(rate) = bytes_per_second.filter(|_| step.read > 0) {
                // Scattered pages can saturate the storage below the rate, so it also rests for as long as it has worked.
                let share = Duration::from_micros(step.read * 1_000_000 / rate);
                sleep_until(step_began + share.max(2 * step_began.elapsed())).await;
            }
            tokio::task::yield_now().await;
            step_began = Instant::now();
        }
        let listed_bytes = list.size();
        let duration_ms = began.elapsed().as_millis();
        self.report(|report| {
            report.listed_bytes = listed_bytes;
            report.cached_bytes = cached_bytes;
        });
        if occasion != Occasion::Routine && read_bytes > 0 {
            tracing::info!(
                listed_bytes,
                cached_bytes,
                read_bytes,
                duration_ms,
                "loaded the primary's most used pages"
            );
        }
        Ok(())
    }
}
