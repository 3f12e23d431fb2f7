//! The event loop.

use crate::ports::{Clock, ExternalIo, Postgres, Store};
use crate::tasks::{Next, Tasks};
use primacy_core::{Effect, Node};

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
        let next = tasks.next().await;
        now = clock.now();
        tracing::trace!(?now, ?next, "input");
        let effects = match next {
            Next::Input(input) => {
                let effects = node.handle(now, input.clone());
                io.handled(now, &input, &node);
                effects
            }
            Next::Config(config) => {
                let options = io.changed_options().unwrap_or_else(|| node.options().clone());
                let effects = node.reconfigure_with(now, &config, options);
                io.reconfigured(now, &node);
                effects
            }
        };
        let mut exit = false;
        for effect in effects {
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
