//! Sends and delivers messages, and applies store requests.

use super::event::{Event, HostId, MessageId, Site};
use super::ghost::DataViolation;
use super::host::{Agent, Envelope, Message, UNAWAITED};
use super::output::StepOutput;
use super::state::World;
use primacy_core::store::{Record, Request, Response, Txn, TxnResult, WatchEvent};
use primacy_core::{Command, FailsafeGrant, Input, OpId, RequestId, Revision};

/// The request ID of commands that come from the cluster's settings and get no reply.
const SETTINGS_REQUEST: RequestId = RequestId(2);

impl World {
    /// Puts a message in flight.
    pub(crate) fn send(&mut self, host: HostId, message: Message, output: &mut StepOutput) {
        let id = self.next_flight;
        self.next_flight += 1;
        self.flights.push(Envelope { id, host, message, stalled: false });
        output.possible.push(Event::Deliver(id));
    }

    pub(crate) fn deliver(&mut self, id: MessageId, output: &mut StepOutput) -> bool {
        let Some(at) = self.flights.iter().position(|envelope| envelope.id == id) else { return false };
        let host = self.flights[at].host;
        let listens = self.is_reachable(host);
        let (link, ready) = match self.flights[at].message {
            Message::Ask(..) => (Some((Site::Host(host), Site::Store)), self.store.up),
            Message::Answer(..) | Message::News(_) | Message::Pause(_) => {
                (Some((Site::Store, Site::Host(host))), listens)
            }
            Message::FailsafeRequest { by, .. } => (Some((Site::Host(by), Site::Host(host))), listens),
            // The link was checked when the message was sent.
            Message::Grant(_) | Message::Done(..) | Message::Guard(_) => (None, listens),
            Message::Arm(..) => (None, true),
        };
        // The next agent has a new connection to the guard.
        let has_no_receiver = matches!(self.flights[at].message, Message::Guard(_))
            && self.hosts[usize::from(host)].node().is_none();
        if has_no_receiver || link.is_some_and(|link| self.cuts.contains(&link)) {
            self.flights.remove(at);
            return true;
        }
        if !ready {
            return false;
        }
        let envelope = self.flights.remove(at);
        match envelope.message {
            Message::Ask(op, request) => {
                self.apply_store_request(host, op, &request, output);
                let answer = |other: &&mut Envelope| {
                    other.host == host && matches!(other.message, Message::Answer(id, _) if id == op)
                };
                let answer = self.flights.iter_mut().find(answer);
                answer.into_iter().for_each(|answer| answer.stalled = envelope.stalled);
            }
            Message::Answer(op, response) => {
                self.note_lease_activity(host);
                self.host(host).waiting.retain(|(id, _)| *id != op);
                return self.feed_input(host, Input::Response(op, response), output);
            }
            Message::News(watch_event) => {
                if matches!(&watch_event, WatchEvent::Changed(_, records) if records.iter().any(is_lease_record))
                {
                    self.note_lease_activity(host);
                }
                return self.feed_input(host, Input::Watch(watch_event), output);
            }
            Message::Done(op, result) => return self.feed_input(host, Input::Performed(op, result), output),
            Message::Guard(guard) => return self.feed_input(host, Input::Guard(guard), output),
            Message::Arm(epoch, until) => self.arm(host, epoch, until, output),
            Message::FailsafeRequest { by, asked, command } => {
                let Command::FailsafeRequest { epoch, .. } = command else { return false };
                // Operator requests use IDs below 1,000.
                let request = RequestId(1_000 + u64::from(id));
                let member = self.setup.name(host).clone();
                self.host(host).asked.push((request, by, FailsafeGrant { member, epoch, asked }));
                return self.feed_input(host, Input::Command(request, command), output);
            }
            Message::Grant(grant) => {
                return self.feed_input(host, self.answer_with_grant(host, &grant), output);
            }
            Message::Pause(paused) => {
                self.host(host).paused = paused;
                self.restart_hang_timer(host);
                return self.feed_input(
                    host,
                    Input::Command(SETTINGS_REQUEST, Command::Pause(paused)),
                    output,
                );
            }
        }
        true
    }

    /// Records that the agent has just seen a sign of a live lease. A delayed message carries no timestamp,
    /// so the agent may now believe in a lease that expired long ago.
    pub(super) fn note_lease_activity(&mut self, host: HostId) {
        if !self.setup.instant {
            self.host(host).heard_of_lease = self.now;
        }
    }

    /// Drops a network message. Messages within a host are never lost.
    pub(crate) fn lose(&mut self, id: MessageId) -> bool {
        let before = self.flights.len();
        self.flights.retain(|envelope| {
            envelope.id != id
                || matches!(envelope.message, Message::Done(..) | Message::Arm(..) | Message::Guard(_))
        });
        self.flights.len() < before
    }

    /// Marks a store request or a failsafe request as delayed, in a model where requests are otherwise answered at once.
    pub(crate) fn stall(&mut self, id: MessageId) -> bool {
        let fresh = |envelope: &&mut Envelope| {
            envelope.id == id
                && matches!(envelope.message, Message::Ask(..) | Message::FailsafeRequest { .. })
        };
        let request = self.flights.iter_mut().find(fresh);
        request.is_some_and(|request| !std::mem::replace(&mut request.stalled, true))
    }

    /// The label under which this write is counted if it commits. Only writes specific to synchronous mode
    /// have one.
    fn write_label(&self, request: &Request) -> Option<&'static str> {
        let (Request::Transact(txn), view) = (request, &self.store.view) else { return None };
        let (lease, quorum_record) = (
            view.lease.as_ref()?,
            view.quorum_record.as_ref().filter(|quorum_record| quorum_record.quorum.acks > 0)?,
        );
        // Count a takeover as early only within 90% of the TTL, when not even the fastest clock can show the
        // lease as expired.
        let lasts = || lease.released.is_none() && self.now < self.record.beaten + lease.ttl.0 / 10 * 9;
        txn.put.iter().find_map(|record| match record {
            Record::Lease(next)
                if next.holder != lease.holder && lasts() && !self.has_non_expiring_lease() =>
            {
                Some("early failover")
            }
            Record::WalSeal(seal)
                if !seal.held && view.wal_seals.get(&seal.member).is_some_and(|was| was.held) =>
            {
                Some("WAL seal withdrawn")
            }
            Record::Quorum(next)
                if next.epoch == quorum_record.epoch && next.quorum != quorum_record.quorum =>
            {
                Some("quorum record changed")
            }
            _ => None,
        })
    }

    /// Applies a request to the store and sends the response.
    fn apply_store_request(&mut self, host: HostId, op: OpId, request: &Request, output: &mut StepOutput) {
        let (before, last_heartbeat) = (self.store.view.lease.clone(), self.record.beaten);
        let quorum_record = self.store.view.quorum_record.clone();
        let is_unelected = matches!(request, Request::Transact(txn) if self.is_unelected(host, txn));
        self.audit_claimed_number(request);
        let kind = self.write_label(request);
        let was_standby = self.is_standby_cluster();
        let (response, written) = self.store.answer(request);
        self.audit_site_change(was_standby, host);
        output.written.extend(kind.filter(|_| written.is_some()));
        if is_unelected && written.is_some() {
            self.record.wrong = Some((host, DataViolation::Unelected));
        }
        if !self.setup.instant
            && written.as_ref().is_some_and(|(_, records)| records.iter().any(is_lease_record))
        {
            self.record.beaten = self.now;
        }
        let granted = |record: &Record| matches!(record, Record::Lease(lease) if lease.released.is_none());
        if written.as_ref().is_some_and(|(_, records)| records.iter().any(granted)) {
            self.audit_early_failover(before.as_deref(), last_heartbeat);
            self.audit_forced_failover(before.as_deref(), host);
        }
        if let Some((_, records)) = &written {
            self.audit_activation(quorum_record.as_deref(), records, output);
        }
        if op != UNAWAITED && self.passes(Site::Store, Site::Host(host)) {
            self.send(host, Message::Answer(op, response), output);
        }
        if let Some((revision, records)) = written {
            self.notify_watches(revision, &records, output);
        }
    }

    /// The transactions in flight that the store would commit now, each with its sender.
    pub(crate) fn pending_writes(&self) -> impl Iterator<Item = (HostId, &Txn)> {
        self.flights.iter().filter_map(|envelope| match &envelope.message {
            Message::Ask(_, Request::Transact(txn)) if self.store.would_commit(txn) => {
                Some((envelope.host, txn))
            }
            _ => None,
        })
    }

    /// Sends a write to every agent's watch.
    pub(crate) fn notify_watches(&mut self, revision: Revision, records: &[Record], output: &mut StepOutput) {
        for host in 0..self.hosts.len() as HostId {
            let runs = !matches!(self.hosts[usize::from(host)].agent, Agent::Down);
            if runs && self.passes(Site::Store, Site::Host(host)) {
                let watch_event = WatchEvent::Changed(revision, records.to_vec());
                self.send(host, Message::News(watch_event), output);
            }
        }
    }

    /// Times out a store request. The request may still reach the store.
    pub(crate) fn expire(&mut self, host: HostId, op: OpId, output: &mut StepOutput) -> bool {
        let machine = self.host(host);
        let Some(at) = machine.waiting.iter().position(|(id, _)| *id == op) else { return false };
        if !machine.listens() {
            return false;
        }
        let (_, until) = machine.waiting[at];
        if self.local(host) < until {
            return false;
        }
        self.host(host).waiting.remove(at);
        let reads = self.flights.iter().any(|envelope| {
            envelope.host == host && matches!(&envelope.message, Message::Ask(id, Request::Read) if *id == op)
        });
        // A node matches responses by ID, so the kind of an empty response does not matter to it.
        let response = if reads { Response::Read(None) } else { Response::Transact(TxnResult::Unknown) };
        self.feed_input(host, Input::Response(op, response), output)
    }
}

fn is_lease_record(record: &Record) -> bool {
    matches!(record, Record::Lease(_) | Record::Heartbeat(_))
}
