//! Hides the [host's files](crate::datadir::host_files) on the source from `pg_rewind`.
//!
//! `pg_rewind` reads every file of the source, and has no option to exclude one. It fails on a socket, an unreadable file or
//! a cycle of links, hangs on a FIFO, and transfers logs and private keys. If the source has files of its host, `pg_rewind`
//! therefore connects to a socket in the run directory. The relay behind it restricts the query that lists the files, and runs
//! all queries in one `psql` session, which connects as `pg_rewind` would. Rows pass unchanged, because those of a binary `COPY`
//! have the layout of the protocol's `DataRow` message.

use crate::datadir::host_files::{CONFIGURATION, HostFiles, WAL_PREFIXES};
use crate::error::Error;
use crate::names::{REWIND_SOCKET_PORT, WORK_PARENT};
use crate::settings::{Settings, Upstream};
use crate::util::child_process::Coprocess;
use crate::util::quoting::{conninfo, literal};
use crate::util::{files, layout};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::Instant;

/// Lists the top-level entries, and `/` for each entry of a tablespace location that is not the server's or the agent's, and for
/// each entry of `pg_wal` that is the host's.
fn entries_query() -> String {
    format!(
        "SELECT translate(name, E'\\n', '?') FROM pg_ls_dir('.', true, false) name UNION ALL \
    SELECT '/' FROM pg_tablespace, pg_ls_dir('pg_tblspc/' || oid, true, false) name \
    WHERE name !~ {VERSION_DIR} AND name <> '.primacy' UNION ALL \
    SELECT '/' FROM pg_ls_dir('pg_wal', true, false) name WHERE name !~ {}",
        wal_pattern()
    )
}

/// The pattern of the server's own subdirectory in a tablespace location.
const VERSION_DIR: &str = "('^PG_' || current_setting('server_version_num')::int / 10000 || '_')";

/// The pattern of the database's entries in `pg_wal`.
fn wal_pattern() -> String {
    format!("'^([0-9A-F]{{24}}|[0-9A-F]{{8}}[.]history|{})'", WAL_PREFIXES.join("|"))
}

/// The parts of `pg_rewind`'s query that list the data directory, and each directory below it.
const TOP_LEVEL: &str = "pg_ls_dir('.', true, false)";
const BELOW: &str = "pg_ls_dir(parent.path || parent.filename, true, false)";

/// The length of the header of a binary `COPY`.
const COPY_HEADER: usize = 19;

/// The OIDs of the types of result columns.
const TEXT: u32 = 25;
const INT8: u32 = 20;
const BYTEA: u32 = 17;

/// A socket on which `pg_rewind` sees only the database of the source.
pub(super) struct Relay {
    listener: UnixListener,
    socket: PathBuf,
    /// The top-level entries to show.
    shown: Vec<String>,
    source: Coprocess,
}

impl Settings {
    /// Opens a relay to `source`, which `login` connects to; `None` if it has nothing to hide.
    pub(super) async fn relay(
        &self,
        source: &Upstream,
        login: &str,
        deadline: Instant,
    ) -> Result<Option<Relay>, Error> {
        let host = HostFiles::of(&self.data_dir);
        let mut shown = Vec::new();
        let mut hides = false;
        for name in self.query(source, &entries_query(), deadline).await?.lines() {
            if host.has(name.as_ref()) || layout::is_reserved(name.as_ref()) || host.is_storage(name.as_ref())
            {
                hides |= !CONFIGURATION.contains(&name) && name != WORK_PARENT;
            } else {
                shown.push(literal(name));
            }
        }
        if !hides {
            return Ok(None);
        }
        let socket = layout::client_socket_dir(&self.run_dir).join(format!(".s.PGSQL.{REWIND_SOCKET_PORT}"));
        files::remove(&socket)?;
        let listener =
            UnixListener::bind(&socket).map_err(Error::io(format!("listen on {}", socket.display())))?;
        let psql =
            self.program("psql").args(["-X", "-q", "--no-password", "-v", "ON_ERROR_STOP=1", "-d", login]);
        Ok(Some(Relay { listener, socket, shown, source: psql.coprocess()? }))
    }
}

impl Relay {
    /// The connection string for `pg_rewind`.
    pub(super) fn login(&self) -> String {
        let dir = self.socket.parent().unwrap_or(&self.socket).to_string_lossy().into_owned();
        let fixed = "user=primacy gssencmode=disable sslmode=disable";
        format!("{fixed} {}", conninfo(&[("host", dir), ("port", REWIND_SOCKET_PORT.to_string())]))
    }

    /// Serves one connection. After an error the connection is closed, which makes `pg_rewind` fail.
    pub(super) async fn serve(&mut self) -> Result<(), Error> {
        let Err(why) = self.answer().await else { return Ok(()) };
        let words = self.source.errors().await;
        Err(if words.is_empty() {
            Error::io("relay pg_rewind's queries")(why)
        } else {
            Error::Program { program: "psql", words }
        })
    }

    async fn answer(&mut self) -> io::Result<()> {
        let mut client = BufStream::new(self.listener.accept().await?.0);
        // The startup packet needs no answer other than that the login has succeeded.
        read_body(&mut client).await?;
        send(&mut client, b'R', &[0; 4]).await?;
        let mut statements = Vec::<(String, String)>::new();
        let mut bound = (String::new(), 0);
        let mut is_idle = true;
        loop {
            if is_idle {
                send(&mut client, b'Z', b"I").await?;
                client.flush().await?;
            }
            let kind = match client.read_u8().await {
                Err(end) if end.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                kind => kind?,
            };
            let body = read_body(&mut client).await?;
            let mut fields = body.split(|byte| *byte == 0).map(|it| String::from_utf8_lossy(it).into_owned());
            let first = fields.next().unwrap_or_default();
            let second = fields.next().unwrap_or_default();
            is_idle = matches!(kind, b'Q' | b'S');
            match kind {
                b'Q' => self.simple_query(&mut client, &first).await?,
                b'P' => {
                    statements.insert(0, (first, second));
                    send(&mut client, b'1', b"").await?;
                }
                b'B' => {
                    let sql = statements.iter().find(|(name, _)| *name == second).ok_or_else(unexpected)?;
                    bound =
                        bind(&sql.1, body.get(first.len() + second.len() + 2..).unwrap_or_default()).await?;
                    send(&mut client, b'2', b"").await?;
                }
                b'D' => {
                    // One statement reads a file, and the other a list of ranges with three parameters.
                    let types: &[u32] = if bound.1 == 3 { &[TEXT, INT8, BYTEA] } else { &[BYTEA] };
                    describe(&mut client, types, 1).await?;
                }
                b'E' => self.copy_rows(&mut client, &bound.0).await?,
                b'S' => {}
                b'X' => return Ok(()),
                _ => return Err(unexpected()),
            }
        }
    }

    /// Answers a query whose results are text.
    async fn simple_query(&mut self, client: &mut BufStream<UnixStream>, sql: &str) -> io::Result<()> {
        let sql = sql.trim_end().trim_end_matches(';');
        if sql.starts_with("SET ") {
            self.source.input.write_all(format!("{sql};\n").as_bytes()).await?;
            return send(client, b'C', b"SET\0").await;
        }
        let (sql, columns) = if let Some(name) = sql.strip_prefix("SHOW ") {
            (format!("SELECT current_setting({})", literal(name)), 1)
        } else if sql.contains(TOP_LEVEL) {
            let below = format!(
                "(SELECT fn FROM {BELOW} AS fn WHERE (parent.path <> 'pg_tblspc/' OR fn ~ {VERSION_DIR}) \
                 AND (parent.path || parent.filename <> 'pg_wal' OR fn ~ {}))",
                wal_pattern()
            );
            let sql = sql.replace(&format!("{BELOW} AS fn"), &format!("LATERAL {below} AS entries"));
            let sql = sql.replace(TOP_LEVEL, &format!("unnest(ARRAY[{}])", self.shown.join(", ")));
            (format!("SELECT a, b::text, left(c::text, 1), d FROM ({sql}) AS q(a, b, c, d)"), 4)
        } else {
            (format!("SELECT a::text FROM ({sql}) AS q(a)"), 1)
        };
        describe(client, &vec![TEXT; columns], 0).await?;
        self.copy_rows(client, &sql).await
    }

    /// Runs `sql` on the source, and sends its rows in binary format. For `text` that is the text itself.
    async fn copy_rows(&mut self, client: &mut BufStream<UnixStream>, sql: &str) -> io::Result<()> {
        let Coprocess { input, output, .. } = &mut self.source;
        input.write_all(format!("COPY ({sql}) TO STDOUT (FORMAT binary);\n").as_bytes()).await?;
        output.read_exact(&mut [0; COPY_HEADER]).await?;
        while let columns @ 0.. = output.read_i16().await? {
            let mut row = columns.to_be_bytes().to_vec();
            for _ in 0..columns {
                let length = output.read_i32().await?;
                row.extend(length.to_be_bytes());
                let start = row.len();
                row.resize(start + usize::try_from(length).unwrap_or(0), 0);
                output.read_exact(&mut row[start..]).await?;
            }
            send(client, b'D', &row).await?;
        }
        send(client, b'C', b"SELECT\0").await
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        drop(files::remove(&self.socket));
    }
}

/// Returns `sql` with the text parameters in the rest of a `Bind` message, and their number.
async fn bind(sql: &str, mut message: &[u8]) -> io::Result<(String, u16)> {
    for _ in 0..message.read_u16().await? {
        if message.read_u16().await? != 0 {
            return Err(unexpected());
        }
    }
    let count = message.read_u16().await?;
    let mut values = Vec::new();
    for _ in 0..count {
        let length = usize::try_from(message.read_i32().await?).map_err(|_| unexpected())?;
        let value = message.split_off(..length).ok_or_else(unexpected)?;
        values.push(literal(std::str::from_utf8(value).map_err(|_| unexpected())?));
    }
    let mut pieces = sql.split('$');
    let mut bound = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_at_checked(1).ok_or_else(unexpected)?;
        let value = number.parse::<usize>().ok().and_then(|it| values.get(it.checked_sub(1)?));
        bound.extend([value.ok_or_else(unexpected)?.as_str(), rest]);
    }
    Ok((bound, count))
}

/// Sends a `RowDescription` with unnamed columns of these types.
async fn describe(client: &mut BufStream<UnixStream>, types: &[u32], format: u16) -> io::Result<()> {
    let mut body = u16::try_from(types.len()).map_err(|_| unexpected())?.to_be_bytes().to_vec();
    for oid in types {
        // An empty name, no table and column, the type, no size and modifier, and the format.
        body.extend([&[0; 7][..], &oid.to_be_bytes(), &[0xff; 6], &format.to_be_bytes()].concat());
    }
    send(client, b'T', &body).await
}

async fn send(client: &mut BufStream<UnixStream>, kind: u8, body: &[u8]) -> io::Result<()> {
    client.write_u8(kind).await?;
    client.write_u32(u32::try_from(body.len() + 4).map_err(|_| unexpected())?).await?;
    client.write_all(body).await
}

async fn read_body(client: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = client.read_u32().await?.saturating_sub(4);
    let mut body = Vec::new();
    client.take(length.into()).read_to_end(&mut body).await?;
    Ok(body)
}

fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "pg_rewind sent an unexpected message")
}
