//! The switch: one thread that forwards packets between the hosts' TUN devices.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::hosts::Host;
use super::packet::Packet;
use super::rules::{Rule, Verdict, verdict};

/// A handle to the switch thread, which runs until the process exits.
#[derive(Clone, Debug)]
pub struct Switch {
    rules: Arc<Mutex<Vec<Rule>>>,
}

impl Switch {
    /// Starts forwarding between these TUN devices.
    pub fn start(devices: Vec<(Host, OwnedFd)>) -> Switch {
        let rules = Arc::<Mutex<Vec<Rule>>>::default();
        let forwarder = Forwarder { devices, rules: rules.clone(), delayed: BinaryHeap::new(), sequence: 0 };
        thread::Builder::new()
            .name("switch".into())
            .spawn(|| forwarder.run())
            .expect("start the switch's thread");
        Switch { rules }
    }

    /// Replaces all rules, effective from the next packet.
    pub(crate) fn set_rules(&self, rules: Vec<Rule>) {
        *self.rules.lock().expect("rules") = rules;
    }

    /// The current rules.
    pub fn rules(&self) -> Vec<Rule> {
        self.rules.lock().expect("rules").clone()
    }
}

struct Forwarder {
    devices: Vec<(Host, OwnedFd)>,
    rules: Arc<Mutex<Vec<Rule>>>,
    delayed: BinaryHeap<Reverse<DelayedPacket>>,
    sequence: u64,
}

/// A delayed packet. Packets sort by due time and then by arrival, so a constant delay preserves their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DelayedPacket {
    due: Instant,
    sequence: u64,
    to: Host,
    bytes: Vec<u8>,
}

impl Forwarder {
    fn run(mut self) {
        let mut buffer = vec![0; 65_536];
        loop {
            for index in self.wait() {
                self.drain(index, &mut buffer);
            }
            self.deliver_due(Instant::now());
        }
    }

    /// Waits for packets, at most until a delayed packet is due. Returns the indexes of the readable devices.
    fn wait(&self) -> Vec<usize> {
        let mut polled: Vec<PollFd> =
            self.devices.iter().map(|(_, tun)| PollFd::new(tun, PollFlags::IN)).collect();
        let timeout =
            self.delayed.peek().map(|Reverse(next)| next.due.saturating_duration_since(Instant::now()));
        let timeout = timeout.map(|left| Timespec::try_from(left).expect("a short delay"));
        if poll(&mut polled, timeout.as_ref()).is_err() {
            return Vec::new();
        }
        (0..polled.len()).filter(|index| polled[*index].revents().contains(PollFlags::IN)).collect()
    }

    /// Forwards up to 64 packets from one device. The limit keeps a busy host from starving the others.
    fn drain(&mut self, index: usize, buffer: &mut [u8]) {
        for _ in 0..64 {
            let Ok(length) = rustix::io::read(&self.devices[index].1, &mut *buffer) else { return };
            let bytes = &buffer[..length];
            let Some(packet) = Packet::read(bytes) else { continue };
            // The rules are read for each packet, so that a change takes effect immediately.
            let verdict = verdict(&self.rules.lock().expect("rules"), &packet);
            match verdict {
                Verdict::Pass => self.deliver(packet.to, bytes),
                Verdict::Drop => {}
                Verdict::Delay(delay) => self.postpone(packet.to, bytes, delay),
            }
        }
    }

    fn postpone(&mut self, to: Host, bytes: &[u8], delay: Duration) {
        self.sequence += 1;
        let delayed =
            DelayedPacket { due: Instant::now() + delay, sequence: self.sequence, to, bytes: bytes.to_vec() };
        self.delayed.push(Reverse(delayed));
    }

    fn deliver_due(&mut self, now: Instant) {
        while self.delayed.peek().is_some_and(|Reverse(next)| next.due <= now) {
            let Reverse(packet) = self.delayed.pop().expect("peeked");
            self.deliver(packet.to, &packet.bytes);
        }
    }

    /// Writes a packet to its host. If the host's queue is full, the packet is lost, as on a real network.
    fn deliver(&self, to: Host, bytes: &[u8]) {
        if let Some((_, tun)) = self.devices.iter().find(|(host, _)| *host == to) {
            let _ = rustix::io::write(tun, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::super::rules::{Action, Peer};
    use super::*;

    /// A substitute for a TUN device: the host's end and the switch's end.
    fn device() -> (UnixDatagram, OwnedFd) {
        let (host, switch) = UnixDatagram::pair().unwrap();
        host.set_nonblocking(true).unwrap();
        switch.set_nonblocking(true).unwrap();
        (host, switch.into())
    }

    /// An IPv4 header from host 1 to host 2, followed by `number`.
    fn packet(number: u8) -> [u8; 21] {
        let mut bytes = [0; 21];
        (bytes[0], bytes[20]) = (0x45, number);
        bytes[12..20].copy_from_slice(&[192, 0, 2, 1, 192, 0, 2, 2]);
        bytes
    }

    #[test]
    fn packets_are_due_in_order_one_delay_after_their_arrival() {
        let ((sender, first), (receiver, second)) = (device(), device());
        let (action, delay) = (Action::Delay { millis: 200 }, Duration::from_millis(200));
        let rule = Rule { from: Peer::Any, to: Peer::Any, ports: Vec::new(), action };
        let mut forwarder = Forwarder {
            devices: vec![(Host(1), first), (Host(2), second)],
            rules: Arc::new(Mutex::new(vec![rule])),
            delayed: BinaryHeap::new(),
            sequence: 0,
        };
        let received = || {
            let mut bytes = [0; 21];
            std::iter::from_fn(|| receiver.recv(&mut bytes).ok().map(|_| bytes[20])).collect::<Vec<_>>()
        };
        for number in [3, 1, 2] {
            sender.send(&packet(number)).unwrap();
        }

        let before = Instant::now();
        forwarder.drain(0, &mut [0; 64]);
        let after = Instant::now();
        forwarder.deliver_due(before + delay - Duration::from_nanos(1));
        assert!(received().is_empty(), "a packet was delivered early");
        forwarder.deliver_due(after + delay);
        assert_eq!(received(), [3, 1, 2]);
    }
}
