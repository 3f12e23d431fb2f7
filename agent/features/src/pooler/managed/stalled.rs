//! PgBouncer does not read from a server connection whose client does not read. It then does not notice that the server process
//! has ended, and each drain would wait for that transaction.

use crate::pooler::control::Console;
use anyhow::Result;
use std::collections::BTreeSet;

/// Disconnects the clients of the `ended` processes that do not read. Returns the processes of the other such clients.
pub(super) async fn check(console: &mut Console, ended: &[u32]) -> Result<Vec<u32>> {
    let mut stalled = Vec::new();
    let mut clients = BTreeSet::new();
    // These are the sockets with buffered data.
    let sockets = console.show("ACTIVE_SOCKETS").await?;
    for server in sockets.iter().filter(|socket| socket.text("state") == "sv_active") {
        let pid = server.text("remote_pid").parse()?;
        if ended.contains(&pid) {
            clients.insert(server.text("link"));
        } else {
            stalled.push(pid);
        }
    }
    if clients.is_empty() {
        return Ok(stalled);
    }
    for client in console.show("CLIENTS").await?.iter().filter(|client| clients.contains(client.text("ptr")))
    {
        tracing::warn!(
            user = client.text("user"),
            "pooler: disconnecting a client that does not read its result, because its server process has ended"
        );
        console.run(&[format!("KILL_CLIENT {}", client.number("id"))]).await?;
    }
    Ok(stalled)
}
