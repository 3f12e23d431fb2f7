//! Examines the sessions of the local server, for `GET /diagnostics`.

use crate::doctor::facts::{Fact, NewSession};
use primacy_postgres::{Error, Instant, Postgres, Workload};
use std::time::Duration;
use tokio::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(3);

/// What a server that accepts sessions has answered.
pub(crate) struct Sessions {
    pub workload: Fact<Workload>,
    pub new_session: NewSession,
}

pub(crate) async fn examine(postgres: Postgres) -> Sessions {
    // Concurrent requests must not use up the server's connections.
    static TURN: Mutex<()> = Mutex::const_new(());
    let deadline = Instant::now() + TIMEOUT;
    let _turn = TURN.lock().await;
    let workload = postgres.workload(deadline).await.map_err(|error| error.to_string());
    if workload.is_err() {
        return Sessions { workload, new_session: NewSession::NotTried };
    }
    let new_session = match postgres.try_new_session(deadline).await {
        Ok(()) => NewSession::Opened,
        Err(Error::TimedOut(_)) => NewSession::TimedOut,
        Err(Error::Sql { why, .. }) => NewSession::Failed(why),
        Err(error) => NewSession::Failed(error.to_string()),
    };
    Sessions { workload, new_session }
}
