//! `cargo lab check`: tests that the switch drops and delays packets as its rules specify, between two
//! namespaces.
//!
//! No check limits how long a packet takes, because a busy machine can stall any thread. The switch's unit test
//! checks the exact length of a delay.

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

/// How long to wait for a packet that must arrive.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a packet that must not arrive.
const SILENCE: Duration = Duration::from_millis(400);

/// A network of two hosts with a socket on each.
struct TestNetwork {
    switch: Switch,
    sockets: [UdpSocket; 2],
    // Keeps the namespaces alive: they exist only while their files are open.
    _namespaces: [Namespace; 2],
}

/// A check and its name.
type Check = (&'static str, fn(&TestNetwork) -> Result<()>);

const CHECKS: [Check; 6] = [
    ("packets pass without rules", passes),
    ("a cut link drops packets in one direction only", cuts_one_way),
    ("a rule can be limited to a port", cuts_a_port),
    ("a delay is applied and preserves packet order", delays),
    ("a delay applies in one direction only", delays_one_way),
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

    /// Sends one byte from host `from` to the other host, and returns whether it arrived.
    fn delivers(&self, from: usize, number: u8) -> Result<bool> {
        self.transmit(from, number)?;
        Ok(self.receive(1 - from, TIMEOUT)? == Some(number))
    }

    /// Checks that a packet from the first host does not arrive, while a later one from the second host does.
    fn check_blocked_one_way(&self) -> Result<()> {
        self.transmit(0, 1)?;
        // When this packet arrives, the switch has also applied the current rules to the earlier one.
        ensure!(self.delivers(1, 2)?, "the rule affects the other direction, too");
        ensure!(self.receive(1, SILENCE)?.is_none(), "a packet passed despite the rule");
        Ok(())
    }

    fn transmit(&self, from: usize, number: u8) -> Result<()> {
        let to = [FROM, TO][1 - from];
        self.sockets[from].send_to(&[number], (to.address(), PORT)).context("send")?;
        Ok(())
    }

    fn receive(&self, at: usize, timeout: Duration) -> Result<Option<u8>> {
        let mut buffer = [0];
        self.sockets[at].set_read_timeout(Some(timeout))?;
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
        UdpSocket::bind((host.address(), PORT)).context("bind")
    };
    std::thread::spawn(open).join().expect("opening a socket does not panic")
}

fn one_way(action: Action, ports: Vec<u16>) -> Vec<Rule> {
    vec![Rule { from: Peer::Only(FROM), to: Peer::Only(TO), ports, action }]
}

fn passes(network: &TestNetwork) -> Result<()> {
    ensure!(network.delivers(0, 1)? && network.delivers(1, 2)?, "a packet was lost");
    Ok(())
}

fn cuts_one_way(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Drop, Vec::new()));
    network.check_blocked_one_way()
}

fn cuts_a_port(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Drop, vec![PORT + 1]));
    ensure!(network.delivers(0, 1)?, "another port is cut, too");
    network.switch.set_rules(one_way(Action::Drop, vec![PORT]));
    network.check_blocked_one_way()
}

fn delays(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Delay { millis: 200 }, Vec::new()));
    let start = Instant::now();
    for number in 1..=3 {
        network.transmit(0, number)?;
    }
    for number in 1..=3 {
        ensure!(network.receive(1, TIMEOUT)? == Some(number), "packets were reordered or lost");
        let took = start.elapsed().as_millis();
        ensure!(took >= 200, "a delay of 200 ms took only {took} ms");
    }
    Ok(())
}

fn delays_one_way(network: &TestNetwork) -> Result<()> {
    // The delay outlasts the checks, so a packet that arrives was not delayed.
    network.switch.set_rules(one_way(Action::Delay { millis: 3_600_000 }, Vec::new()));
    network.check_blocked_one_way()
}

fn heals(network: &TestNetwork) -> Result<()> {
    network.switch.set_rules(one_way(Action::Drop, Vec::new()));
    network.switch.set_rules(Vec::new());
    passes(network)
}
