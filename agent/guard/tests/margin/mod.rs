//! The watchdog's safety margin.

use super::{Agent, Fixture, in_ms, read_until, skip_probe};
use primacy_guard::watchdog::Margin;
use primacy_guard::wire::{GuardLine, KillReason, Notification, Request};
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

fn send(agent: &mut Agent, request: Request, margin: Margin) {
    writeln!(agent.stream, "{}", json!({"id": 0, "request": request, "margin": margin})).unwrap();
    assert!(matches!(agent.receive().unwrap(), GuardLine::Answer(..)));
}

/// A primary whose early reset is 6 s away, and whose kill deadline is 7 s away. The reset can be postponed after 3 s.
fn primary(margin: Margin) -> (Fixture, File, Agent) {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    send(&mut agent, Request::Arm { epoch: 3, until: in_ms(7_000) }, margin);
    send(&mut agent, fixture.start("sleep 61", Some(3)), margin);
    skip_probe(&mut device);
    assert_eq!(read_until(&mut device, b'1').0, "Ctimeout=6\n");
    (fixture, device, agent)
}

/// Asserts that the device's next input is a shorter timeout and a ping, and that the guard then fences PostgreSQL.
fn assert_postponed(device: &mut File, agent: &mut Agent) {
    let (output, _) = read_until(device, b'V');
    assert!(output.starts_with("Ctimeout=") && output.ends_with('1') && !output.contains('6'), "{output:?}");
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence));
}

#[test]
fn running_guard_postpones_the_early_reset_and_fences() {
    let (_fixture, mut device, mut agent) = primary(Margin::new(6, false));
    assert_postponed(&mut device, &mut agent);
}

#[test]
fn silent_agent_gets_no_ping_if_it_is_monitored() {
    let (_fixture, mut device, mut agent) = primary(Margin::new(6, true));
    assert_eq!(read_until(&mut device, b'V').0, "");
    assert_eq!(agent.notification(), Notification::Killed(KillReason::Fence), "the guard fences regardless");
}

#[test]
fn monitored_agent_that_only_cannot_renew_causes_no_reset() {
    let (_fixture, mut device, mut agent) = primary(Margin::new(6, true));
    for _ in 0..4 {
        std::thread::sleep(Duration::from_secs(1));
        send(&mut agent, Request::Status, Margin::new(6, true));
    }
    assert_postponed(&mut device, &mut agent);
}

#[test]
fn margin_never_moves_the_reset_beyond_the_lease() {
    let (fixture, mut device) = Fixture::with_watchdog();
    let mut agent = fixture.agent();
    let margin = Margin::new(99, true);
    send(&mut agent, Request::Arm { epoch: 3, until: in_ms(9_300) }, margin);
    send(&mut agent, fixture.start("sleep 0.1", Some(3)), margin);
    skip_probe(&mut device);
    let (output, _) = read_until(&mut device, b'\n');
    assert!(output.strip_prefix("Ctimeout=").unwrap().parse::<u8>().unwrap() <= 9, "{output:?}");
}

/// A reader closes the pipe at its end of file and opens it again, so the guard can find it without a reader.
#[test]
fn pipe_is_usable_if_its_reader_returns_at_once() {
    let (fixture, device) = Fixture::with_watchdog();
    let config = super::options(&fixture.dir).watchdog.unwrap();
    drop(device);
    std::thread::scope(|scope| {
        let probe = scope.spawn(|| config.probe());
        std::thread::sleep(Duration::from_millis(5));
        let _reader =
            OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&config.device).unwrap();
        assert_eq!(probe.join().unwrap(), Ok(()));
    });
}
