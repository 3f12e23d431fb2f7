//! Runs commands that abort the logins to the server, at a moment without any. See [`STOP_LOGINS`].

use crate::pooler::control::{Console, STOP_LOGINS};
use anyhow::Result;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait before and after [`STOP_LOGINS`]. That makes PgBouncer close its idle connections, so it comes second.
const WAITS: [Duration; 2] = [Duration::from_millis(300), Duration::from_millis(700)];

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The command that ends [`STOP_LOGINS`].
pub(super) fn allow_logins(pool_size: &str) -> String {
    format!("SET default_pool_size = '{pool_size}'")
}

/// Runs `commands` while no database that `is_affected` has a login, and returns PgBouncer's errors.
pub(super) async fn run(
    console: &mut Console,
    pool_size: &str,
    is_affected: impl Fn(&str) -> bool,
    commands: Vec<String>,
) -> Result<Vec<String>> {
    let [before, after] = WAITS;
    wait(console, &is_affected, before).await?;
    console.run(&[STOP_LOGINS.to_owned()]).await?;
    wait(console, &is_affected, after).await?;
    console.run(&[vec![allow_logins(pool_size)], commands].concat()).await
}

async fn wait(console: &mut Console, is_affected: impl Fn(&str) -> bool, limit: Duration) -> Result<()> {
    let end = Instant::now() + limit;
    while Instant::now() < end {
        let pools = console.show("POOLS").await?;
        if !pools.iter().any(|pool| pool.number("sv_login") > 0 && is_affected(pool.text("database"))) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
