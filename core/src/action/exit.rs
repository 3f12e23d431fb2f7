//! Shuts the agent down, and halts a node that needs an operator.

use super::operation;
use super::outputs::Outputs;
use crate::protocol::event::Event;
use crate::protocol::instance::Instance;
use crate::protocol::operation::Op;
use crate::protocol::output::Output;
use crate::query::maintenance;
use crate::state::State;
use crate::state::operations::Escalation;
use crate::state::role::Role;

/// The next role of a member without a lease that must halt or exit; `None` if it may continue.
pub(crate) fn halt_or_exit(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if let Some(reason) = state.role.halted() {
        out.emit(Event::Halted { why: reason });
        return Some(Role::Frozen(reason));
    }
    if state.requests.is_exiting() && !maintenance::must_start_before_exit(state) {
        return stop_and_exit(state, out);
    }
    None
}

/// Stops the PostgreSQL of a member without a lease, then exits.
pub(crate) fn stop_and_exit(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if maintenance::may_detach(state) {
        return Some(detach(state, out));
    }
    match state.instance() {
        Instance::Primary { .. } => operation::kill(state, out),
        Instance::Standby { .. } => operation::preempt(state, out, Op::Stop),
        Instance::Unknown => match state.operations.escalation() {
            Escalation::Untried => operation::start(state, out, Op::Probe),
            Escalation::Probed => operation::kill(state, out),
            Escalation::Killed => return exit_when_idle(state, out),
        },
        Instance::Absent | Instance::Incomplete | Instance::Foreign(_) | Instance::Stopped { .. } => {
            return exit_when_idle(state, out);
        }
    }
    None
}

/// Exits once no operation is running that could start a process.
fn exit_when_idle(state: &mut State, out: &mut Outputs) -> Option<Role> {
    if !state.operations.is_idle() {
        operation::kill(state, out);
        return None;
    }
    out.emit(Event::Stopped);
    out.push(Output::Exit);
    Some(Role::Stopped)
}

/// Exits and leaves PostgreSQL as it is.
pub(crate) fn detach(state: &mut State, out: &mut Outputs) -> Role {
    state.lease.end();
    out.emit(Event::Detached);
    out.push(Output::Exit);
    Role::Stopped
}
