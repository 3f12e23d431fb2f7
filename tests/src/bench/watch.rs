//! Records when an etcd key changes, through a watch on the JSON gateway.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::client::Etcd;
use crate::network::Host;
use crate::system::time::Timestamp;

/// A write or a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// The time at which the watch reported it.
    pub at: Timestamp,
    /// The new value; `None` for a deletion.
    pub value: Option<String>,
}

/// A running watch.
pub(super) struct Watch {
    stream: TcpStream,
    reader: JoinHandle<Vec<Change>>,
}

impl Watch {
    /// Watches `key` on the etcd member of `host`. Every change after this call is recorded.
    pub(super) fn start(etcd: &Etcd, host: Host, key: &str) -> Result<Watch> {
        let mut stream = etcd.block_on(async { TcpStream::connect((host.address(), 2379)) })??;
        let body = json!({ "create_request": { "key": BASE64_STANDARD.encode(key) } }).to_string();
        // With HTTP/1.0 the response is not chunked, and each message is one line.
        let request = format!("POST /v3/watch HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes())?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        let mut lines = BufReader::new(stream.try_clone()?).lines().map_while(Result::ok);
        ensure!(
            lines.any(|line| line.contains("\"created\"")),
            "etcd on {host} did not start a watch on {key}"
        );
        stream.set_read_timeout(None)?;
        let reader =
            std::thread::spawn(move || lines.flat_map(|line| changes(&line, Timestamp::now())).collect());
        Ok(Watch { stream, reader })
    }

    /// Ends the watch, and returns the changes in order.
    pub(super) fn finish(self) -> Result<Vec<Change>> {
        ensure!(!self.reader.is_finished(), "etcd closed the watch early");
        self.stream.shutdown(Shutdown::Both)?;
        self.reader.join().ok().context("the watch panicked")
    }
}

fn changes(line: &str, at: Timestamp) -> Vec<Change> {
    let message: Value = serde_json::from_str(line).unwrap_or_default();
    let value =
        |event: &Value| String::from_utf8(BASE64_STANDARD.decode(event["kv"]["value"].as_str()?).ok()?).ok();
    let events = message["result"]["events"].as_array().into_iter().flatten();
    events.map(|event| Change { at, value: value(event) }).collect()
}
