//! `cargo lab check`: tests that the switch drops and delays packets as its rules specify, between two
//! namespaces.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::hosts::Host;
use super::namespace::{Namespace, enter};
use super::rules::{Action, Peer, Rule};
use super::switch::Switch;

const FROM: Host = Host(1);
const TO: Host = Host(2);
const PORT: u16 = 4_000;

/// A network of two hosts with a socket on each.
struct TestNetwork {
    switch: Switch,
    sockets: [UdpSocket; 2],
    // Keeps the namespaces alive: they exist only while their files are open.
    _namespaces: [Namespace; 2],
}

/// A check and its name.
type Check = (&'static str, fn(&TestNetwork) -> Result<()>);

const CHECKS: [Check; 5] = [
    ("packets pass without rules", passes),
    ("a cut link drops packets in one direction only", cuts_one_way),
    ("a rule can be limited to a port", cuts_a_port),
    ("a delay is applied and preserves packet order", delays),
    ("a cleared rule has no effect", heals),
];

/// Runs all checks, prints their results and returns whether all passed.
pub fn run() -> Result<bool> {
    let network = TestNetwork::new()?;
    let mut failed = 0;
    for (name, check) in CHECKS {
        network.switch.set_rules(Vec::new());
        let result = check(&network);
        failed += usize::from(result.is_err());
        match result {
            Ok(()) => println!("test {name} ... ok"),
            Err(error) => println!("test {name} ... FAILED: {error:#}"),
        }
    }
    println!("test result: {} passed; {failed} failed", CHECKS.len() - failed);
    Ok(failed == 0)
}

impl TestNetwork {
    fn new() -> Result<TestNetwork> {
        let (first, first_tun) = Namespace::create(FROM)?;
        let (second, second_tun) = Namespace::create(TO)?;
        let switch = Switch::start(vec![(FROM, first_tun), (TO, second_tun)]);
        let sockets = [socket(&first, FROM)?, socket(&second, TO)?];
        Ok(TestNetwork { switch, sockets, _namespaces: [first, second] })
    }

    /// Sends one byte from host `from` to the other host. Returns the latency, or `None` if the packet was
    /// lost.
    fn send(&self, from: usize, number: u8) -> Result<Option<Duration>> {
        let start = Instant::now();
        self.transmit(from, number)?;
        Ok(self.receive(1 - from)?.map(|_| start.elapsed()))
    }

    fn transmit(&self, from: usize, number: u8) -> Result<()> {
        let to = [FROM, TO][1 - from];
        self.sockets[from].send_to(&[number], (to.address(), PORT)).context("send")?;
        Ok(())
    }

    fn receive(&self, at: usize) -> Result<Option<u8>> {
        let mut buffer = [0];
        match self.sockets[at].recv(&mut buffer) {
            Ok(_) => Ok(Some(buffer[0])),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Ok(None),
            Err(error) => Err(error).context("receive"),
        }
    }
}

/// Opens a UDP socket in a host's namespace. The socket stays in that namespace, whichever thread uses it.
fn socket(namespace: &Namespace, host: Host) -> Result<UdpSocket> {
    let path = namespace.path();
    let open = move || {
        enter(&path)?;
        let socket = UdpSocket::bind((host.address(), PORT)).context("bind")?;
        socket.set_read_timeout(Some(Duration::from_millis(400)))?;
        Ok(socket)
    };
    std::thread::spawn(open).join().expect("opening a socket does not panic")
}

fn one_way(action: Action, ports: Vec<u16>) -> Vec<Rule> {
    vec![Rule { from: Peer::Only(FROM), to: Peer::Only(TO), ports, action }]
}

fn passes(network: &TestNetwork) -> Result<()> {
    ensure!(network.send(0, 1)?.is_some() && network.send(1, 2)?.is_some(), "a packet was lost");
    Ok(())
}

fn cuts_one_way(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Drop, Vec::new()));
    ensure!(network.send(0, 1)?.is_none(), "a packet passed the cut");
    ensure!(network.send(1, 2)?.is_some(), "the other direction is cut, too");
    Ok(())
}

fn cuts_a_port(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Drop, vec![PORT + 1]));
    ensure!(network.send(0, 1)?.is_some(), "another port is cut, too");
    network.switch.set_rules(one_way(Action::Drop, vec![PORT]));
    ensure!(network.send(0, 1)?.is_none(), "a packet passed the cut");
    Ok(())
}

fn delays(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Delay { millis: 200 }, Vec::new()));
    let start = Instant::now();
    for number in 1..=3 {
        network.transmit(0, number)?;
    }
    for number in 1..=3 {
        ensure!(network.receive(1)? == Some(number), "packets were reordered or lost");
    }
    let took = start.elapsed().as_millis();
    ensure!((200..350).contains(&took), "a delay of 200 ms took {took} ms");
    ensure!(
        network.send(1, 4)?.is_some_and(|took| took < Duration::from_millis(100)),
        "the reverse direction is delayed, too"
    );
    Ok(())
}

fn heals(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Drop, Vec::new()));
    network.switch.set_rules(Vec::new());
    passes(network)
}
