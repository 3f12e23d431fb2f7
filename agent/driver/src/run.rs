//! The event loop.

use crate::ports::{Clock, ExternalIo, Postgres, Store};
use crate::tasks::Tasks;
use primacy_core::{Action, Effect, Node};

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
        let message = tasks.next().await;
        now = clock.now();
        tracing::trace!(?now, next = ?message, "input");
        let actions = node.step(now, message.clone());
        io.stepped(now, &message, &node);
        let mut exit = false;
        for effect in actions.into_iter().filter_map(Action::into_effect) {
            match effect {
                Effect::Store { id, until, request } => tasks.send_request(id, until, request),
                Effect::Postgres(id, operation) => tasks.start_operation(id, operation),
                Effect::Arm { epoch, until } => tasks.arm(epoch, until),
                Effect::Reply(request, reply) => io.reply(request, reply),
                Effect::Tell(event) => io.tell(now, &event),
                Effect::Exit => exit = true,
            }
        }
        if exit {
            return Exit { node };
        }
    }
}
