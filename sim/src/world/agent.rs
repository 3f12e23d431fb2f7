//! Delivers inputs to the nodes and executes their effects.

use super::event::{Event, Fault, HostId};
use super::host::{Agent, Message, UNAWAITED};
use super::output::StepOutput;
use super::state::World;
use primacy_core::effect::Reply;
use primacy_core::inquiry::Answer;
use primacy_core::instance::{Op, Operation};
use primacy_core::store::{Request, Response, TxnResult, WatchEvent};
use primacy_core::{
    Action, Command, Config, Effect, Input, MachineId, Message as NodeMessage, Node, OpId, Options, Span,
};
use std::sync::Arc;

const CONFIG_LABEL: &str = "configuration";

/// Like [`input_label`], for any message.
pub(crate) fn message_label(message: &NodeMessage) -> &'static str {
    match message {
        NodeMessage::Input(input) => input_label(input),
        NodeMessage::Configure(..) | NodeMessage::Absence(_) => CONFIG_LABEL,
        NodeMessage::SlotCopyAwaitsRestart | NodeMessage::RunningMembers(_) => "operator command",
        NodeMessage::Answer(_, Answer::Unknown) => "no answer",
        NodeMessage::Answer(_, Answer::ReplayBytes(_) | Answer::Inventory(_)) => "crash examined",
        NodeMessage::Answer(_, Answer::Liveness(false)) => "leader unresponsive",
        NodeMessage::Answer(_, Answer::Granted) => "failsafe grant",
        NodeMessage::ReplayBacklog(_) | NodeMessage::Reverted(_) => "probe result",
        NodeMessage::Answer(..) => "peer answered",
        _ => "other message",
    }
}

/// The label of an input's kind, for transition counts and the state machine page.
pub fn input_label(input: &Input) -> &'static str {
    match input {
        Input::Wake => "timer",
        Input::News(WatchEvent::Changed(..)) => "watch event",
        Input::News(WatchEvent::Interrupted) => "watch interrupted",
        Input::Answered(_, Response::Read(Some(_))) => "store read",
        Input::Answered(_, Response::Read(None)) => "store read failed",
        Input::Answered(_, Response::Transact(TxnResult::Committed(_))) => "write committed",
        Input::Answered(_, Response::Transact(TxnResult::Refused(_))) => "write refused",
        Input::Answered(_, Response::Transact(TxnResult::Unknown)) => "write outcome unknown",
        Input::Performed(_, result) if result.failure.is_none() => "operation succeeded",
        Input::Performed(..) => "operation failed",
        Input::Instance(_) => "probe result",
        Input::Guard(_) => "guard status",
        Input::Operator(_, Command::Promise { .. }) => "failsafe request",
        Input::Operator(_, Command::Pause(true)) => "maintenance on",
        Input::Operator(_, Command::Pause(false)) => "maintenance off",
        Input::Operator(..) => "operator command",
    }
}

/// The label of an effect's kind, for the model checker's coverage report.
pub fn effect_label(effect: &Effect) -> &'static str {
    match effect {
        Effect::Store { request: Request::Read, .. } => "read",
        Effect::Store { request: Request::Transact(_), .. } => "write",
        Effect::Postgres(_, operation) => match &operation.op {
            Op::Look => "probe",
            Op::Initdb => "initdb",
            Op::Clone(_) => "clone",
            Op::Rewind(_) => "rewind",
            Op::SetAside => "quarantine",
            Op::StartStandby => "start standby",
            Op::StartInPlace => "start in place",
            Op::Follow(_) => "follow",
            Op::CloseSources => "stop WAL sources",
            Op::Promote => "promote",
            Op::Settle => "finish promotion",
            Op::Require(_) => "set synchronous standbys",
            Op::Checkpoint => "checkpoint",
            Op::Stop => "stop",
            Op::Kill => "kill",
        },
        Effect::Arm { .. } => "arm",
        Effect::Reply(..) => "reply",
        Effect::Tell(_) => "emit event",
        Effect::Exit => "exit",
    }
}

impl World {
    /// Gives an input to a node and executes its effects. Returns false if the agent cannot accept input.
    pub(crate) fn feed_input(&mut self, host: HostId, input: Input, output: &mut StepOutput) -> bool {
        self.feed_message(host, input.into(), output)
    }

    pub(super) fn feed_message(
        &mut self,
        host: HostId,
        message: NodeMessage,
        output: &mut StepOutput,
    ) -> bool {
        if !self.is_reachable(host) {
            return false;
        }
        if self.setup.outside {
            output.inputs.push((host, message));
            return true;
        }
        self.step_node(host, message, output)
    }

    /// Gives a message to a node that the world owns, and executes its actions. Returns false if the agent is down or frozen.
    pub(crate) fn step_node(&mut self, host: HostId, message: NodeMessage, output: &mut StepOutput) -> bool {
        let now = self.local(host);
        let Agent::Up(node) = &mut self.host(host).agent else { return false };
        let (before, kind) = (node.role().label(), message_label(&message));
        let health_age = node.config().health_age;
        let actions = node.step(now, message);
        output.moves.push((before, kind, node.role().label()));
        self.note_health_age(host, health_age);
        for action in &actions {
            match action {
                Action::Report(notice) => self.record_notice(host, notice, output),
                Action::Ask(inquiry) => self.start_inquiry(host, inquiry, output),
                Action::Suspend { .. } => self.request_suspension(host, output),
                _ => {}
            }
        }
        self.execute_effects(host, actions.into_iter().filter_map(Action::into_effect).collect(), output);
        output.possible.push(Event::Wake(host));
        true
    }

    /// Whether a message reaches the agent. An externally driven agent also receives while frozen, as a
    /// socket would.
    pub(super) fn is_reachable(&self, host: HostId) -> bool {
        let machine = &self.hosts[usize::from(host)];
        machine.listens() || (self.setup.outside && machine.awake() && !matches!(machine.agent, Agent::Down))
    }

    /// Updates the world's clone of an externally driven node after it has handled `input`.
    pub fn handled(&mut self, host: HostId, input: &Input, node: &Node, output: &mut StepOutput) {
        self.update_clone(host, input_label(input), node, output);
    }

    /// Updates the world's clone of an externally driven node after it has applied a configuration.
    pub(crate) fn reconfigured(&mut self, host: HostId, node: &Node, output: &mut StepOutput) {
        self.update_clone(host, CONFIG_LABEL, node, output);
        self.update_start_mode(host, node.config().acks);
    }

    pub(crate) fn update_clone(
        &mut self,
        host: HostId,
        input: &'static str,
        node: &Node,
        output: &mut StepOutput,
    ) {
        let (Agent::Up(clone) | Agent::Frozen(clone)) = &mut self.host(host).agent else { return };
        output.moves.push((clone.role().label(), input, node.role().label()));
        let health_age = clone.config().health_age;
        **clone = node.clone();
        self.note_health_age(host, health_age);
    }

    /// A `health_age` that differs from the one `before` counts from now.
    fn note_health_age(&mut self, host: HostId, before: Span) {
        if self.hosts[usize::from(host)].node().is_some_and(|node| node.config().health_age != before) {
            self.restart_hang_timer(host);
        }
    }

    /// Lets a running agent apply its configuration file in place, as it does on SIGHUP.
    pub fn reload_config(&mut self, host: HostId, output: &mut StepOutput) {
        let Agent::Up(_) = self.host(host).agent else { return };
        let config = self.config_file(host);
        self.update_start_mode(host, config.acks);
        self.step_node(host, NodeMessage::Configure(config, None), output);
        if self.setup.instant {
            self.settle(output);
        }
    }

    /// Sets the `retry_timeout` of a running agent, which keeps it until it exits, and lets the agent reload its file.
    pub fn set_retry_timeout(&mut self, host: HostId, timeout: Option<Span>, output: &mut StepOutput) {
        let Agent::Up(_) = self.host(host).agent else { return };
        self.set_options(host, |options| options.retry_timeout = timeout);
        self.reload_config(host, output);
    }

    /// Sets whether the agent starts PostgreSQL with commits blocked, given its number of synchronous standbys.
    fn update_start_mode(&mut self, host: HostId, standbys: usize) {
        let machine = self.host(host);
        machine.closed = standbys > 0 || machine.postgres.was_sync_primary();
    }

    /// Executes a node's effects.
    pub fn execute_effects(&mut self, host: HostId, effects: Vec<Effect>, output: &mut StepOutput) {
        let sends_request = effects.iter().any(|effect| matches!(effect, Effect::Store { .. }));
        output.effects.extend(effects.iter().map(effect_label));
        for effect in effects {
            match effect {
                Effect::Store { id, until, request } => {
                    // An externally driven agent enforces the timeout itself.
                    if !self.setup.outside {
                        let until = self.store_timeout(host, until);
                        self.host(host).waiting.push((id, until));
                        output.possible.push(Event::Expire(host, id));
                    }
                    self.send(host, Message::Ask(id, request), output);
                }
                Effect::Postgres(id, operation) => {
                    self.start_operation(host, id, operation, output);
                    if matches!(self.hosts[usize::from(host)].agent, Agent::Down) {
                        return;
                    }
                }
                Effect::Arm { epoch, until } => self.send(host, Message::Arm(epoch, until), output),
                Effect::Reply(request, Reply::Promises(granted)) => {
                    self.answer_failsafe_request(host, request, granted, output)
                }
                Effect::Reply(_, reply) => output.replies.push((host, reply)),
                Effect::Tell(event) => {
                    self.audit_event(host, &event);
                    self.reinit_after_failed_rewind(host, &event, output);
                    output.told.push((host, event));
                }
                Effect::Exit => {
                    self.host(host).agent = Agent::Down;
                    self.drop_agent_state(host);
                    output.exits.push(host);
                    return;
                }
            }
        }
        if sends_request && self.hosts[usize::from(host)].freezes_asking {
            self.agent_freezes(host);
        }
    }

    /// If the fault `OperatorImpatient` is pending on this host, an operator requests a reinit as soon as a
    /// rewind fails.
    fn reinit_after_failed_rewind(
        &mut self,
        host: HostId,
        event: &primacy_core::Event,
        output: &mut StepOutput,
    ) {
        let failed = matches!(event, primacy_core::Event::Failed { op: Op::Rewind(_), .. });
        if failed && std::mem::take(&mut self.host(host).impatient) {
            output.possible.push(Event::Operate(host, Command::Reinit { consent: false }));
        }
    }

    /// Starts an operation, cancelling the previous one. If it is a rewind and the fault `AgentDiesRewinding`
    /// is pending on this host, the agent dies during it.
    fn start_operation(&mut self, host: HostId, id: OpId, operation: Operation, output: &mut StepOutput) {
        let rewinds = match &operation.op {
            Op::Rewind(from) => {
                self.setup.host(from).is_some_and(|from| self.is_rewind_source(host, from, operation.epoch))
            }
            _ => false,
        };
        let machine = self.host(host);
        let agent_will_die = machine.dies_rewinding && matches!(operation.op, Op::Rewind(_));
        if let Some((_, before)) = machine.order.replace((id, operation)) {
            self.end_operation(host, &before);
            self.interrupt(host, &before);
        }
        self.host(host).rewinds = rewinds;
        if agent_will_die {
            self.host(host).dies_rewinding = false;
            self.agent_dies(host);
            output.possible.push(Event::Fault(Fault::AgentStarts(host)));
        } else {
            output.possible.push(Event::Perform(host, id));
        }
    }

    /// Drops the state that ends with an agent process: its pending requests, its child processes and its
    /// watch.
    pub(crate) fn drop_agent_state(&mut self, host: HostId) {
        self.kill_abandoned(host);
        let machine = self.host(host);
        machine.waiting.clear();
        machine.asked.clear();
        if let Some((_, operation)) = machine.order.take() {
            self.interrupt(host, &operation);
        }
        self.flights.retain(|envelope| envelope.host != host || matches!(envelope.cargo, Message::Ask(..)));
        // Requests already sent may still be applied, but their responses have no connection to return on.
        for envelope in self.flights.iter_mut().filter(|envelope| envelope.host == host) {
            if let Message::Ask(op, _) = &mut envelope.cargo {
                *op = UNAWAITED;
            }
        }
    }

    /// The configuration that the agent on this host would read now.
    pub(crate) fn config_file(&self, host: HostId) -> Arc<Config> {
        let mut config = Arc::clone(&self.setup.configs[usize::from(host)]);
        let starts = self.hosts[usize::from(host)].starts;
        if starts > 0 {
            Arc::make_mut(&mut config).machine = MachineId(u64::from(starts));
        }
        if self.hosts[usize::from(host)].patient {
            let config = Arc::make_mut(&mut config);
            let doubled = [config.ttl, config.drift, config.beat_every].map(|span| span.times(2));
            [config.ttl, config.drift, config.beat_every] = doubled;
        }
        if self.hosts[usize::from(host)].trusting {
            Arc::make_mut(&mut config).acks = 0;
        }
        if self.hosts[usize::from(host)].paused {
            Arc::make_mut(&mut config).paused = true;
        }
        config
    }

    /// Starts an agent, which reads its configuration and attaches to the guard.
    pub(crate) fn start_agent(&mut self, host: HostId, output: &mut StepOutput) {
        let config = self.config_file(host);
        self.restart_hang_timer(host);
        self.update_start_mode(host, config.acks);
        let crash_failover = self.setup.instant && config.suspect_after > Span::ZERO;
        let setup = Arc::clone(&self.setup);
        let machine = self.host(host);
        machine.boot.0 += 1;
        let node = Node::new(config, machine.boot, machine.saved.clone());
        let node = node.with_options(Options { crash_failover, ..Options::default() });
        machine.agent = Agent::Up(Box::new(setup.with_sites(node)));
        let guard = machine.guard.status();
        if let Agent::Up(node) = &self.hosts[usize::from(host)].agent
            && self.setup.remote_site().is_some()
        {
            self.host(host).agent = Agent::Up(Box::new(self.with_initial_site_options(Node::clone(node))));
        }
        self.feed_input(host, Input::Guard(guard), output);
        self.send_maintenance_setting(host, output);
    }
}
