//! Clears the `xmin` of an idle physical slot and keeps its WAL.
//!
//! SQL can only drop the slot. So this attaches to it as a standby would and sends empty hot standby feedback.

use crate::error::Error;
use crate::handle::Postgres;
use crate::lsn::format_lsn;
use crate::settings::Settings;
use bytes::BytesMut;
use postgres_protocol::message::frontend;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout_at};

const READY_FOR_QUERY: u8 = b'Z';
const COPY_BOTH_RESPONSE: u8 = b'W';
const ERROR_RESPONSE: u8 = b'E';

impl Postgres {
    /// Stops an idle slot from holding back `VACUUM`. `lsn` is a recent WAL position of this server.
    ///
    /// # Errors
    /// If the slot is in use or no WAL sender is free.
    pub async fn clear_slot_xmin(&self, slot: &str, lsn: u64, deadline: Instant) -> Result<(), Error> {
        let sent = timeout_at(deadline, send_empty_feedback(&self.setup(), slot, lsn)).await;
        let sent = sent.map_err(|_| Error::TimedOut("clear the xmin of a slot"))?;
        sent.map_err(Error::io(format!("clear the xmin of slot {slot}")))
    }
}

async fn send_empty_feedback(settings: &Settings, slot: &str, lsn: u64) -> io::Result<()> {
    let mut stream = UnixStream::connect(settings.socket()).await?;
    let mut request = BytesMut::new();
    let user = settings.superuser.name.as_str();
    // The agent's own pg_hba.conf line asks for no password.
    let login = [("user", user), ("replication", "true"), ("application_name", "primacy slot upkeep")];
    frontend::startup_message(login, &mut request)?;
    exchange(&mut stream, &mut request, READY_FOR_QUERY).await?;
    // A standby of PostgreSQL 14 refuses to stream before this command.
    frontend::query("IDENTIFY_SYSTEM", &mut request)?;
    exchange(&mut stream, &mut request, READY_FOR_QUERY).await?;
    let start =
        format!("START_REPLICATION SLOT \"{}\" PHYSICAL {}", slot.replace('"', "\"\""), format_lsn(lsn));
    frontend::query(&start, &mut request)?;
    exchange(&mut stream, &mut request, COPY_BOTH_RESPONSE).await?;
    // The message type, then the time, xmin and catalog_xmin with their epochs, all zero.
    let feedback = [&b"h"[..], &[0; 24]].concat();
    frontend::CopyData::new(&feedback[..])?.write(&mut request);
    frontend::copy_done(&mut request);
    exchange(&mut stream, &mut request, READY_FOR_QUERY).await?;
    frontend::terminate(&mut request);
    stream.write_all(&request).await
}

/// Sends the request and reads up to a message of the expected type. The parser of `postgres-protocol` rejects
/// `CopyBothResponse`.
async fn exchange(stream: &mut UnixStream, request: &mut BytesMut, expected: u8) -> io::Result<()> {
    stream.write_all_buf(request).await?;
    loop {
        let kind = stream.read_u8().await?;
        let length = stream.read_u32().await?;
        let mut body = Vec::new();
        stream.take(length.saturating_sub(4).into()).read_to_end(&mut body).await?;
        if kind == ERROR_RESPONSE {
            let message = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"M"));
            return Err(io::Error::other(String::from_utf8_lossy(message.unwrap_or_default())));
        }
        if kind == expected {
            return Ok(());
        }
    }
}
