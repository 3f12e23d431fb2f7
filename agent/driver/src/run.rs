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
        for action in actions {
            match action {
                Action::Effect(Effect::Store { id, until, request }) => {
                    tasks.send_request(id, until, request)
                }
                Action::Effect(Effect::Postgres(id, operation)) => tasks.start_operation(id, operation),
                Action::Effect(Effect::Arm { epoch, until }) => tasks.arm(epoch, until),
                Action::Effect(Effect::Reply(request, reply)) => io.reply(request, reply),
                Action::Effect(Effect::Tell(event)) => io.tell(now, &event),
                Action::Effect(Effect::Exit) => exit = true,
                Action::Suspend { epoch, until } => tasks.suspend(epoch, until),
                Action::Ask(inquiry) => tasks.ask(inquiry),
                Action::Report(notice) => io.record_notice(now, &notice),
            }
        }
        tasks.cancel_closed_inquiries(&node);
        if exit {
            return Exit { node };
        }
    }
}
