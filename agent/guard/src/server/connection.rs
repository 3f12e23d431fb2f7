//! The connection to the agent.

use super::{Guard, RETRY_DELAY};
use crate::protocol::{AgentMessage, GuardMessage};
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;

/// The maximum length of a request in bytes. A longer line closes the connection.
const LINE_MAX: usize = 1 << 16;

pub(super) struct Agent {
    pub stream: UnixStream,
    pub buffer: Vec<u8>,
    /// The agent may ask for a suspension.
    pub suspends: bool,
}

impl Agent {
    pub(super) fn new(stream: UnixStream, buffer: Vec<u8>) -> Agent {
        Agent { stream, buffer, suspends: false }
    }
}

impl Guard {
    /// Accepts a new agent connection and closes the previous one.
    pub(super) fn accept(&mut self) {
        let stream = match self.listener.accept() {
            Ok((stream, _)) => stream,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
            // The connection stays pending, so without a delay the loop would spin.
            Err(_) => return std::thread::sleep(RETRY_DELAY),
        };
        if stream.set_nonblocking(true).is_ok() {
            self.agent = Some(Agent::new(stream, Vec::new()));
            self.enforce_deadline();
        }
    }

    pub(super) fn read_requests(&mut self) {
        let Some(agent) = &mut self.agent else { return };
        let mut chunk = [0; 4096];
        loop {
            match agent.stream.read(&mut chunk) {
                Ok(0) => {
                    self.agent = None;
                    return;
                }
                Ok(n) => {
                    agent.buffer.extend_from_slice(&chunk[..n]);
                    // `poll` reports any data that remains.
                    if n < chunk.len() {
                        break;
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.agent = None;
                    return;
                }
            }
        }
        for line in self.lines() {
            let Ok(message) = serde_json::from_slice::<AgentMessage>(&line) else {
                self.agent = None;
                return;
            };
            if let Some(budget) = message.kill_budget {
                self.watchdog.set_kill_budget(budget);
            }
            self.watchdog.note_agent(message.margin);
            if let Some(agent) = &mut self.agent {
                agent.suspends = message.suspends;
            }
            if let Some(reply) = self.handle(message.id, message.request) {
                self.send(&GuardMessage::Answer(message.id, reply));
            }
        }
    }

    fn lines(&mut self) -> Vec<Vec<u8>> {
        let Some(agent) = &mut self.agent else { return Vec::new() };
        let mut lines = Vec::new();
        while let Some(end) = agent.buffer.iter().position(|byte| *byte == b'\n') {
            lines.push(agent.buffer.drain(..=end).collect());
        }
        if agent.buffer.len() > LINE_MAX {
            self.agent = None;
        }
        lines
    }

    /// Sends a message without blocking. An agent that has stopped reading is disconnected.
    pub(super) fn send(&mut self, message: &GuardMessage) {
        let Some(agent) = &mut self.agent else { return };
        let Ok(mut line) = serde_json::to_vec(message) else { return };
        line.push(b'\n');
        if agent.stream.write_all(&line).is_err() {
            self.agent = None;
        }
    }
}
