//! The traits through which the driver performs I/O, and the timeouts that it enforces on them.

use primacy_core::inquiry::{Answer, Inquiry};
use primacy_core::instance::{Observation, Operation, OperationResult};
use primacy_core::output::Reply;
use primacy_core::store::{Request, Response, WatchEvent};
use primacy_core::{Command, Epoch, Event, Guard, Input, Node, RequestId, Span, Time};
use std::future::{Future, ready};

/// How long the guard may take to acknowledge a kill deadline before it counts as lost.
pub const ARM_TIMEOUT: Span = Span::millis(500);

/// How long after its deadline a PostgreSQL operation is cancelled. Operations normally enforce the deadline themselves,
/// and need this time to report the state in which they left the server.
pub const OPERATION_GRACE: Span = Span::millis(250);

/// A monotonic clock that keeps counting while the host is suspended.
pub trait Clock {
    /// Returns the current time, which never decreases.
    fn now(&self) -> Time;
    /// Completes at `time`, or immediately if `time` has passed.
    fn sleep_until(&self, time: Time) -> impl Future<Output = ()>;
    /// Called when the node's timer for `due` has expired, before the node is woken. If that is late, the runtime can first deliver
    /// the responses that have arrived meanwhile.
    fn catch_up(&self, _due: Time) -> impl Future<Output = ()> {
        ready(())
    }
}

/// The distributed store that holds the cluster's records.
pub trait Store {
    /// Executes a request and responds by `until`. If the future is dropped, the outcome is unknown.
    fn ask(&self, request: Request, until: Time) -> impl Future<Output = Response>;
    /// Waits for the next watch event. Must be cancel safe: dropping the future loses no event.
    fn news(&self) -> impl Future<Output = WatchEvent>;
}

/// The local PostgreSQL server and the guard process that fences it.
pub trait Postgres {
    /// Executes an operation. Dropping the future must cancel it and end its helper processes, such as `pg_basebackup`.
    fn perform(&self, operation: Operation) -> impl Future<Output = OperationResult>;
    /// Waits for the next observation of the server. The future is dropped when an operation starts, and the method is
    /// called again when the operation ends.
    fn report(&self) -> impl Future<Output = Observation>;
    /// Answers a question about PostgreSQL, without changing anything.
    fn examine(&self, _inquiry: Inquiry) -> impl Future<Output = Answer> {
        ready(Answer::Unknown)
    }
    /// Sets the guard's kill deadline to `until` and returns the state that the guard acknowledges. Starts a guard if
    /// none is running.
    fn arm(&self, epoch: Epoch, until: Time) -> impl Future<Output = Guard>;
    /// Makes the guard keep PostgreSQL suspended until `until`, and returns the state that it acknowledges. The default, for a guard
    /// that can only kill, makes the node give up its lease.
    fn suspend(&self, _epoch: Epoch, _until: Time) -> impl Future<Output = Guard> {
        ready(Guard::Idle)
    }
    /// Makes the guard begin or end an early suspension, and completes once it has.
    fn suspend_early(&self, _is_suspended: bool) -> impl Future<Output = ()> {
        ready(())
    }
    /// Called when [`arm`](Postgres::arm) times out. Returns the last acknowledged state if the guard is merely slow, or
    /// `None` if it must count as lost.
    fn busy_guard(&self) -> Option<Guard> {
        None
    }
    /// Waits for an unsolicited change of the guard: its exit, or the state of a guard found running at startup.
    fn guard(&self) -> impl Future<Output = Guard>;
}

/// All other I/O: operator commands, configuration changes, requests to other members and to poolers, the log and the journal.
pub trait ExternalIo {
    /// Records an event of the node.
    fn tell(&self, now: Time, event: &Event);
    /// Puts a question to another member's agent.
    fn ask_peer(&self, inquiry: Inquiry) -> impl Future<Output = Answer>;
    /// Pauses the poolers, and answers [`Question::Drain`](primacy_core::inquiry::Question::Drain).
    fn drain_poolers(&self, inquiry: Inquiry) -> impl Future<Output = Answer>;
    /// Delivers the reply to an operator's command.
    fn reply(&self, request: RequestId, reply: Reply);
    /// Waits for the next operator command. Must be cancel safe.
    fn next_command(&self) -> impl Future<Output = (RequestId, Command)>;
    /// Waits for an input that no other method delivers, such as new settings. It takes precedence over all others.
    fn next_input(&self) -> impl Future<Output = Input>;
    /// Called after each input and before its outputs are executed, to journal it and publish the node's state.
    fn stepped(&self, now: Time, input: &Input, node: &Node);
}
