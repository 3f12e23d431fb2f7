//! The messages of PostgreSQL's protocol that precede authentication.

/// A complete SSLRequest.
pub(crate) const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// A fatal TLS alert, `internal_error`. It is the only refusal that a client understands after its ClientHello.
pub(crate) const TLS_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];

/// SQLSTATE `cannot_connect_now`, after which libpq tries the next host.
pub(crate) const CANNOT_CONNECT_NOW: &str = "57P03";
/// SQLSTATE `too_many_connections`.
pub(crate) const TOO_MANY_CONNECTIONS: &str = "53300";
/// SQLSTATE `protocol_violation`.
pub(crate) const PROTOCOL_VIOLATION: &str = "08P01";

const CANCEL_CODE: usize = 1234 << 16 | 5678;
const SSL_CODE: usize = 1234 << 16 | 5679;
const GSS_CODE: usize = 1234 << 16 | 5680;
/// PostgreSQL's limit for a startup packet, plus the length field.
const MAX_STARTUP: usize = 10_004;
/// Protocol 3.2 allows keys of up to 256 bytes, which follow the length, the code and the process ID.
const MAX_CANCEL: usize = 12 + 256;
const TLS_HANDSHAKE: u8 = 22;
const TLS_CLIENT_HELLO: u8 = 1;
/// Bounds the memory of a held connection. A ClientHello with post-quantum keys has about 2 kB.
const MAX_HELLO: usize = 16_384;
/// A longer first message is not one of the postmaster's rejections.
const MAX_REJECTION: usize = 2048;

/// The kinds of packet with which a client can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Startup,
    SslRequest,
    GssRequest,
    Cancel,
    /// A TLS ClientHello, after an SSLRequest or as direct SSL negotiation.
    TlsHello,
}

/// Returns the kind and length of the packet at the start of `bytes`, or `None` if it is incomplete.
pub(crate) fn packet(bytes: &[u8]) -> Result<Option<(Kind, usize)>, &'static str> {
    if bytes.first() == Some(&TLS_HANDSHAKE) {
        return Ok(client_hello(bytes)?.map(|length| (Kind::TlsHello, length)));
    }
    let Some(length) = bytes.get(..4).map(number) else { return Ok(None) };
    if !(8..=MAX_STARTUP).contains(&length) {
        return Err("invalid length of startup packet");
    }
    let Some(code) = bytes.get(4..8).map(number) else { return Ok(None) };
    let kind = match (code, length) {
        (SSL_CODE, 8) => Kind::SslRequest,
        (GSS_CODE, 8) => Kind::GssRequest,
        (CANCEL_CODE, 13..=MAX_CANCEL) => Kind::Cancel,
        (SSL_CODE | GSS_CODE | CANCEL_CODE, _) => return Err("invalid length of startup packet"),
        // The server negotiates the minor version.
        _ if code >> 16 == 3 => Kind::Startup,
        _ => return Err("unsupported frontend protocol"),
    };
    Ok((bytes.len() >= length).then_some((kind, length)))
}

/// Returns the length of the TLS records that hold a whole ClientHello.
fn client_hello(bytes: &[u8]) -> Result<Option<usize>, &'static str> {
    let mut end = 0;
    let mut header = Vec::new();
    let mut received = 0;
    while let Some(record) = bytes.get(end..end + 5) {
        let start = end + 5;
        end = start + number(&record[3..]);
        if record[..2] != [TLS_HANDSHAKE, 3] || end == start || end > MAX_HELLO {
            return Err("invalid TLS record");
        }
        let Some(fragment) = bytes.get(start..end) else { break };
        header.extend(fragment.iter().take(4 - header.len()));
        received += fragment.len();
        if header[0] != TLS_CLIENT_HELLO {
            return Err("invalid TLS handshake");
        }
        if header.len() == 4 && received >= 4 + number(&header[1..]) {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

/// The meaning of a server's first bytes after a StartupMessage.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Incomplete,
    /// The server is starting, stopping or recovering from a crash. Holds the server's message.
    Unavailable(String),
    /// Any other message, which is meant for the client.
    Other,
}

/// Classifies a server's first bytes after a StartupMessage.
pub(crate) fn answer(bytes: &[u8]) -> Answer {
    // NegotiateProtocolVersion precedes the rejection if the client asked for a newer protocol.
    let mut rest = bytes;
    for expected in [b'v', b'E'] {
        match rest.first() {
            None => return Answer::Incomplete,
            Some(tag) if *tag != expected => continue,
            Some(_) => {}
        }
        let Some(length) = rest.get(1..5).map(number) else { return Answer::Incomplete };
        if !(4..=MAX_REJECTION).contains(&length) {
            break;
        }
        let Some(body) = rest.get(5..=length).or((length == 4).then_some(&[])) else {
            return Answer::Incomplete;
        };
        let field = |tag| body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[tag]));
        if expected == b'E' && matches!(field(b'C'), Some(b"57P01" | b"57P02" | b"57P03")) {
            return Answer::Unavailable(String::from_utf8_lossy(field(b'M').unwrap_or_default()).into());
        }
        rest = &rest[1 + length..];
    }
    Answer::Other
}

/// Encodes a fatal ErrorResponse.
pub(crate) fn error_response(code: &str, message: &str) -> Vec<u8> {
    let body = format!("SFATAL\0VFATAL\0C{code}\0M{}\0\0", message.replace('\0', " "));
    [b"E", &(body.len() as u32 + 4).to_be_bytes()[..], body.as_bytes()].concat()
}

/// Decodes a big-endian integer of up to four bytes.
fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |value, byte| value << 8 | usize::from(*byte))
}
