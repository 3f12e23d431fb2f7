//! The driver's view of everybody else: log, journal, board, mirror, operators.

use crate::config::Settings;
use crate::daemon::callbacks::Callbacks;
use crate::host::clock::now;
use crate::patroni;
use crate::peer::failsafe::FailsafeClient;
use crate::peer::leader_probe::DnsCache;
use crate::peer::successor::Peers;
use crate::status::{Commands, StatusHandle};
use crate::store::Published;
use crate::store::directory::Directory;
use crate::telemetry;
use crate::telemetry::journal::Journal;
use crate::telemetry::rate_limit::LogRateLimiter;
use primacy_core::effect::Reply;
use primacy_core::instance::Op;
use primacy_core::{Command, Event, FailsafeGrant, Input, Name, Node, ProbeResult, RequestId, Time};
use primacy_driver::ExternalIo;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::{oneshot, watch};

/// See the [module](self).
pub struct AgentIo {
    board: StatusHandle,
    directory: Directory,
    places: Rc<DnsCache>,
    pleas: FailsafeClient,
    peers: Peers,
    commands: RefCell<Commands>,
    waiting: RefCell<BTreeMap<RequestId, oneshot::Sender<Reply>>>,
    last_request: Cell<u64>,
    journal: Option<Journal>,
    published: watch::Sender<Published>,
    callbacks: Callbacks,
    settings: Arc<Settings>,
    /// Orders that fail are given again for as long as it takes.
    failures: LogRateLimiter,
    /// With a slow etcd, failsafe mode bridges every heartbeat.
    failsafe_entries: LogRateLimiter,
}

impl AgentIo {
    /// The desk of an agent.
    pub fn new(
        board: StatusHandle,
        directory: Directory,
        commands: Commands,
        journal: Option<Journal>,
        published: watch::Sender<Published>,
        settings: Arc<Settings>,
    ) -> AgentIo {
        let (waiting, last_request) = (RefCell::default(), Cell::new(0));
        let (commands, failures) = (RefCell::new(commands), LogRateLimiter::default());
        let reloaded = board.reloaded.subscribe();
        let places = Rc::new(DnsCache::default());
        let callbacks = Callbacks::start(settings.callbacks.clone(), &settings.scope, reloaded);
        AgentIo {
            peers: Peers::new(board.clone(), directory.clone(), Arc::clone(&settings), Rc::clone(&places)),
            board,
            directory,
            pleas: FailsafeClient::new(&settings.scope, settings.rest.clone(), Rc::clone(&places)),
            places,
            commands,
            waiting,
            last_request,
            journal,
            published,
            callbacks,
            settings,
            failures,
            failsafe_entries: LogRateLimiter::default(),
        }
    }

    /// Tells it if the role is another one.
    fn tell_role(&self, before: Option<&Node>, node: &Node) {
        let (before, role) = (before.map(|node| node.role().label()), node.role().label());
        if before == Some(role) {
            return;
        }
        let sentence = match before {
            Some(before) => format!("is {role}, was {before}"),
            None => format!("is {role}"),
        };
        self.board.events.emit("role", &sentence, &json!({"role": role, "before": before}));
    }

    /// Publishes the member's state, as far as it changed.
    fn publish(&self, node: &Node, now: Time) {
        let seen = self.board.lock();
        let member = patroni::member(&seen, &self.settings, now);
        let notes = seen.notes.clone();
        drop(seen);
        let reign = node.lease().and_then(|_| node.view().reign.as_ref()).map(|reign| reign.revision);
        let wanted = Published::new(member, reign, notes);
        self.published.send_if_modified(|known| {
            let changed = *known != wanted;
            *known = wanted;
            changed
        });
    }

    /// Writes what is still to be written, and ends what others listen to. PostgreSQL `has_stopped`, or another agent goes on
    /// with it.
    pub async fn close(self, has_stopped: bool) {
        self.board.events.close();
        if let Some(journal) = &self.journal {
            journal.flush();
        }
        // Without its sender the mirror says its last words meanwhile.
        drop(self.published);
        self.callbacks.end(has_stopped).await;
    }
}

impl ExternalIo for AgentIo {
    fn tell(&self, now: Time, event: &Event) {
        // Only what is tried for as long as it takes: whoever stops or promotes fails once.
        let known = matches!(event, Event::Failed { op, .. } if op.is_deferrable() || *op == Op::StartInPlace)
            && self.failures.is_due(now, &event.to_string()).is_none();
        let repeated =
            *event == Event::LivesOnPromises && self.failsafe_entries.is_due(now, "failsafe").is_none();
        if !known && !repeated {
            telemetry::log_event(event);
        }
        self.board.events.emit_core(event);
        if let Some(journal) = &self.journal {
            journal.event(now, event);
        }
    }

    fn reply(&self, request: RequestId, reply: Reply) {
        if reply == Reply::Restarted {
            self.callbacks.restarted();
        }
        if let Some(waiting) = self.waiting.borrow_mut().remove(&request) {
            // Whoever asked may have gone.
            let _ = waiting.send(reply);
        }
    }

    async fn next_command(&self) -> (RequestId, Command) {
        let (command, waiting) = poll_fn(|cx| match self.commands.borrow_mut().poll_recv(cx) {
            Poll::Ready(Some(command)) => Poll::Ready(command),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        })
        .await;
        let request = RequestId(self.last_request.get() + 1);
        self.last_request.set(request.0);
        if !waiting.is_closed() {
            self.waiting.borrow_mut().insert(request, waiting);
        }
        (request, command)
    }

    async fn contact(&self) -> ProbeResult {
        let leader = self.places.contact(|| {
            let doubt = self.board.lock().node.as_ref()?.probe_target(now())?;
            let holder = self.directory.lock().last_seen.get(doubt.holder.as_str())?.clone();
            Some((doubt.epoch, holder))
        });
        // A query to a silent leader must not be cancelled: that would delay the failover.
        let successor = async {
            let contact = self.peers.successor().await;
            let doubts =
                self.board.lock().node.as_ref().is_some_and(|node| node.probe_target(now()).is_some());
            (!doubts).then_some(contact)
        };
        tokio::select! {
            contact = leader => contact,
            Some(contact) = successor => contact,
        }
    }

    fn promised(&self) -> impl Future<Output = FailsafeGrant> {
        let plea = || self.board.lock().node.as_ref()?.failsafe_request(now());
        let address = |name: &Name| {
            self.directory
                .lock()
                .last_seen
                .get(name.as_str())?
                .api_endpoint()
                .map(|endpoint| endpoint.to_string())
        };
        self.pleas.promised(plea, address)
    }

    fn handled(&self, now: Time, input: &Input, node: &Node) {
        if let Some(journal) = &self.journal {
            journal.input(now, input, node);
        }
        let mut seen = self.board.lock();
        let before = seen.node.replace(node.clone());
        seen.handled = now;
        drop(seen);
        self.tell_role(before.as_ref(), node);
        self.callbacks.see(node, now);
        self.publish(node, now);
    }
}
