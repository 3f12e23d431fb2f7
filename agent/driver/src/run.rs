//! The event loop.

use crate::ports::{Clock, ExternalIo, Postgres, Store};
use crate::tasks::Tasks;
use primacy_core::{Node, Output};

/// The result of a clean shutdown. The node holds no lease, and PostgreSQL has stopped unless maintenance mode is on.
#[derive(Debug)]
pub struct Exit {
    /// The final state of the node.
    pub node: Node,
}

/// Runs a node until it has shut down cleanly. Dropping the future is equivalent to a crash of the agent.
pub async fn run<C, S, P, O>(mut node: Node, clock: &C, store: &S, postgres: &P, io: &O) -> Exit
where
    C: Clock,
    S: Store,
    P: Postgres,
    O: ExternalIo,
{
    let mut tasks = Tasks::new(clock, store, postgres, io);
    let mut now = clock.now();
    loop {
        // `now` is the time of the last input, so that a timer that has expired since then still fires.
        tasks.wake_at(node.deadline(now).map(|(time, _)| time));
        let input = tasks.next().await;
        now = clock.now();
        tracing::trace!(?now, ?input, "input");
        let outputs = node.step(now, input.clone());
        io.stepped(now, &input, &node);
        let mut exit = false;
        for output in outputs {
            match output {
                Output::Store { id, until, request } => tasks.send_request(id, until, request),
                Output::Postgres(id, operation) => tasks.start_operation(id, operation),
                Output::Arm { epoch, until } => tasks.arm(epoch, until),
                Output::Reply(request, reply) => io.reply(request, reply),
                Output::Event(event) => io.tell(now, &event),
                Output::Exit => exit = true,
                Output::Suspend { epoch, until } => tasks.suspend(epoch, until),
                Output::SuspendEarly(is_suspended) => tasks.suspend_early(is_suspended),
                Output::Ask(inquiry) => tasks.ask(inquiry),
            }
        }
        tasks.cancel_closed_inquiries(&node);
        if exit {
            return Exit { node };
        }
    }
}
