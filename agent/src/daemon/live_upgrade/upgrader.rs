//! The steps of a live upgrade.
//!
//! The old agent checks the new executable, waits for a quiet moment and executes it. The new agent then
//! upgrades the guard, whose failure would end all sessions, so that step comes only after the executable has
//! run as an agent.

use super::children;
use super::handover::Held;
use super::member::Member;
use super::preflight::{self, FixedSettings};
use super::socket::{Report, Request, Requester};
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_core::{Input, Span, Time};
use primacy_guard::client::check_executable;
use primacy_guard::exec::{self, Executable, FileId, HeldSignals};
use primacy_member::host::clock::{now, sleep};
use primacy_member::http::server::AcceptGate;
use primacy_member::log;
use primacy_member::settings::Settings;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::Instant;

/// The least time that a new program gets to take over. A host on which the checks are slow gets more.
const TIME_NEEDED_MIN: Span = Span::secs(10);
/// How long the new agent waits for a moment at which it can upgrade the guard.
const GUARD_WAIT: Span = Span::secs(30);
const POLL_INTERVAL: Span = Span::millis(100);
/// The time in which the event loop handles a signal that arrived just before signals were held.
const SIGNAL_DELAY: Span = Span::millis(10);
/// A shorter wait is not reported to the operator.
const QUIET_WAIT: Span = Span::secs(2);
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// Serves the requests of `primacy upgrade`.
pub(crate) struct Upgrader<'a> {
    held: Held,
    fixed: FixedSettings,
    gate: AcceptGate,
    member: Option<Member<'a>>,
}

/// One request, and how long it may wait.
struct Attempt {
    requester: Requester,
    until: Time,
}

impl<'a> Upgrader<'a> {
    /// The upgrader opens `gate`. A witness has no `member`.
    pub(crate) fn new(
        held: Held,
        settings: &Settings,
        gate: AcceptGate,
        member: Option<Member<'a>>,
    ) -> Upgrader<'a> {
        Upgrader { held, fixed: preflight::fixed_settings(settings), gate, member }
    }

    /// Finishes the upgrade that started this program, if any, and serves further ones. Poll this on the main
    /// thread.
    pub(crate) async fn run(mut self) -> Infallible {
        let resumed = self.held.requester.take();
        if let (Some(member), Some(before)) = (&self.member, &self.held.predecessor) {
            // Health checks wait meanwhile. Answering now would take this member out of the load balancers.
            member.catch_up(before.lease_needed.unwrap_or(TIME_NEEDED_MIN)).await;
        }
        self.gate.open();
        if let Some(requester) = resumed {
            self.serve(Attempt { requester, until: now() + GUARD_WAIT }, true).await;
        }
        loop {
            let (requester, Request::Upgrade { timeout_s }) = Requester::accept(&self.held.control).await;
            self.serve(Attempt { requester, until: now() + Span::secs(timeout_s.into()) }, false).await;
        }
    }

    async fn serve(&self, attempt: Attempt, agent_upgraded: bool) {
        let result = self.upgrade(&attempt, agent_upgraded).await;
        if let Some(member) = &self.member {
            member.status.tell(Input::Absence(None));
        }
        let report = match result {
            Ok(text) => {
                tracing::info!("{text}");
                Report::Done(text)
            }
            Err(error) => {
                let text =
                    format!("{}{error:#}", if agent_upgraded { "upgraded the agent, but " } else { "" });
                tracing::warn!("{text}");
                Report::Failed(text)
            }
        };
        attempt.requester.send(&report).await;
    }

    async fn upgrade(&self, attempt: &Attempt, agent_upgraded: bool) -> anyhow::Result<String> {
        let path = exec::program().context("could not find the primacy executable")?;
        let new =
            Executable::at(path.clone()).with_context(|| format!("could not find {}", path.display()))?;
        if FileId::of_process(std::process::id())? != new.id {
            let Err(error) = self.replace_agent(attempt, &new).await;
            bail!("did not upgrade to {}: {error:#}. Agent and guard are unchanged", path.display());
        }
        let guard_upgraded = self.replace_guard(attempt, &new).await.context("did not upgrade the guard")?;
        let target = format!("{} (version {})", path.display(), env!("CARGO_PKG_VERSION"));
        Ok(match (agent_upgraded, guard_upgraded) {
            (true, true) => format!("upgraded agent and guard to {target}"),
            (true, false) => format!("upgraded the agent to {target}"),
            (false, true) => format!("upgraded the guard to {target}"),
            (false, false) => format!("nothing to upgrade: this member already runs {target}"),
        })
    }

    async fn replace_agent(&self, attempt: &Attempt, new: &Executable) -> anyhow::Result<Infallible> {
        let began = now();
        preflight::run(new, &self.fixed).await?;
        // The checks resemble the start of an agent, so their duration predicts it.
        let needed = TIME_NEEDED_MIN.max(now().since(began).times(4));
        loop {
            self.wait_until_ready(attempt, needed).await?;
            self.gate.pause().await;
            let signals = HeldSignals::hold();
            sleep(SIGNAL_DELAY).await;
            // Nothing is awaited from this check to the exec, so the node cannot begin an operation in
            // between.
            if self.activity().is_some() {
                self.gate.open();
                continue;
            }
            let executable = new.path.display();
            tracing::info!(%executable, "upgrading the agent; PostgreSQL keeps running");
            let predecessor = self.member.as_ref().map(|member| member.hand_over(needed));
            log::flush(LOG_FLUSH_TIMEOUT);
            let error = self.held.pass_to(new, &attempt.requester, predecessor, &signals);
            self.gate.open();
            return Err(anyhow!(error).context("it cannot be executed"));
        }
    }

    /// Returns whether there was a guard to upgrade.
    async fn replace_guard(&self, attempt: &Attempt, new: &Executable) -> anyhow::Result<bool> {
        let Some(member) = self.member.as_ref().filter(|member| member.guard.is_outdated(new)) else {
            return Ok(false);
        };
        let checked =
            check_executable(new, Instant::now() + preflight::TIMEOUT).await.map_err(anyhow::Error::msg)?;
        self.wait_until_ready(attempt, TIME_NEEDED_MIN).await?;
        member.guard.upgrade(checked).await?;
        Ok(true)
    }

    fn activity(&self) -> Option<String> {
        let program = || children::running_program().map(|name| format!("the agent is running {name}"));
        self.member.as_ref().and_then(Member::activity).or_else(program)
    }

    async fn wait_until_ready(&self, attempt: &Attempt, needed: Span) -> anyhow::Result<()> {
        let began = now();
        let mut reported = String::new();
        loop {
            let mut obstacle = self.activity();
            match &self.member {
                Some(member) if obstacle.is_none() => obstacle = member.prepare(needed).await,
                Some(member) => member.status.tell(Input::Absence(None)),
                None => {}
            }
            let Some(obstacle) = obstacle else { return Ok(()) };
            ensure!(!attempt.requester.is_gone(), "the command was interrupted while {obstacle}");
            ensure!(now() < attempt.until, "{obstacle}; run `primacy upgrade` again later");
            if now() >= began + QUIET_WAIT && obstacle != reported {
                attempt.requester.send(&Report::Progress(format!("waiting: {obstacle}"))).await;
                reported = obstacle;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
