//! `cargo lab watchdog`: runs the agent, the guard and PostgreSQL against the kernel's `softdog` in a QEMU guest.
//!
//! `init.sh` injects the faults. This module judges the guest's kernel log.

mod image;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::lab::shell::wait_until;
use crate::system::command::ChildGuard;
use crate::system::packages::{self, Requirement};
use crate::system::paths;
use crate::tally::Tally;

const PACKAGES: &[Requirement] = &[
    Requirement { package: "qemu-system-x86", program: "qemu-system-x86_64" },
    Requirement { package: "busybox-static", program: "busybox" },
    Requirement { package: "cpio", program: "cpio" },
];

/// The guest's `ttl` in seconds, as in `init.sh`.
const TTL: f64 = 5.0;

/// The time limit for the guest, in seconds of the host.
const TIMEOUT: u64 = 1_500;

/// The trials in which the guest must not be reset, each with its meaning.
const SURVIVALS: [(&str, &str); 6] = [
    ("nowayout", "a device that cannot be disabled is refused and never opened"),
    ("renewal", "no reset while the lease is renewed"),
    ("fencing", "no reset after the guard has fenced the primary of a frozen agent"),
    ("maintenance", "no reset in maintenance mode, with a frozen agent"),
    ("shutdown", "no reset after the agent has stopped"),
    ("upgrade", "no reset during or after a live upgrade"),
];

/// Boots the guest and judges its trials. Its console is saved beside the lab's other reports.
pub fn run() -> Result<Tally> {
    ensure!(cfg!(target_arch = "x86_64"), "the guest runs this host's programs, which must be for x86-64");
    packages::check()?;
    packages::install_for(PACKAGES)?;
    let work = paths::reports().join("watchdog");
    let _ = fs::remove_dir_all(&work);
    fs::create_dir_all(&work)?;
    let kernel = image::kernel()?;
    let (initramfs, console) = (image::initramfs(&work, &kernel)?, work.join("console.log"));
    let booted = boot(&kernel.join("vmlinuz"), &initramfs, &console);
    fs::remove_file(initramfs)?;
    paths::chown_to_target_owner(&paths::reports());
    println!("The guest's console is in {}", console.display());
    booted?;
    Ok(judge(&String::from_utf8_lossy(&fs::read(console)?)))
}

/// Runs the guest until it is reset or powered off.
fn boot(kernel: &Path, initramfs: &Path, console: &Path) -> Result<()> {
    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args([
        "-accel",
        "tcg",
        "-smp",
        "1",
        "-m",
        "1024",
        "-nodefaults",
        "-nic",
        "none",
        "-display",
        "none",
    ]);
    // The guest's clock counts instructions and skips idle time, so the host's load cannot change any result.
    qemu.args(["-icount", "shift=0,sleep=off", "-rtc", "clock=vm", "-no-reboot"]);
    qemu.arg("-kernel").arg(kernel).arg("-initrd").arg(initramfs).args(["-serial", "stdio"]);
    qemu.args(["-append", "console=ttyS0 quiet panic=-1 printk.time=1 printk.devkmsg=on mitigations=off"]);
    let mut qemu = ChildGuard(qemu.stdin(Stdio::null()).stdout(fs::File::create(console)?).spawn()?);
    wait_until("the guest ends", TIMEOUT, || Ok(qemu.0.try_wait()?.is_some()))?;
    ensure!(qemu.0.wait()?.success(), "QEMU failed");
    Ok(())
}

fn judge(console: &str) -> Tally {
    let lines = console.lines().filter_map(|line| {
        let (time, text) = line.strip_prefix('[')?.split_once("] ")?;
        Some((time.trim().parse().ok()?, text.trim()))
    });
    let log: Vec<(f64, &str)> = lines.collect();
    let find = |prefix: &str| log.iter().find_map(|(_, text)| text.strip_prefix(prefix));
    let mut tally = Tally::default();
    let script = match find("lab: FAILED ") {
        Some(reason) => Err(anyhow::anyhow!("{reason}")),
        None => find("lab: kernel ").map(|version| format!("Linux {version}")).context("it did not start"),
    };
    tally.log("guest", script);
    for (name, meaning) in SURVIVALS {
        let survived = find(&format!("lab: survived {name}"));
        tally.log(name, survived.map(|_| meaning.to_owned()).context("the guest did not get this far"));
    }
    tally.log("killed", killed(&log));
    tally.log("frozen", frozen(&log));
    tally
}

/// The time of the first line with this text.
fn time_of(log: &[(f64, &str)], wanted: &str) -> Result<f64> {
    let line = log.iter().find(|(_, text)| *text == wanted);
    line.map(|(time, _)| *time).with_context(|| format!("the guest did not log {wanted:?}"))
}

/// The time of the last heartbeat before `time`.
fn last_heartbeat(log: &[(f64, &str)], time: f64) -> Result<f64> {
    let line = log.iter().rfind(|(at, text)| *at < time && *text == "lab: heartbeat");
    line.map(|(at, _)| *at).context("no heartbeat was seen")
}

/// The kernel pings the device when it closes it for a dead process, so this expiry counts from the guard's death.
fn killed(log: &[(f64, &str)]) -> Result<String> {
    let expired = time_of(log, "softdog: Triggered - Reboot ignored")?;
    let (delay, lease) =
        (expired - time_of(log, "lab: guard killed")?, expired - last_heartbeat(log, expired)?);
    let text = format!(
        "the watchdog expired {delay:.2} s after the guard's death, {lease:.2} s after the last heartbeat"
    );
    ensure!((0.0..TTL).contains(&delay), "{text}");
    Ok(text)
}

/// A primary that nothing else stops must be reset before a standby could take over.
fn frozen(log: &[(f64, &str)]) -> Result<String> {
    let (frozen, reset) =
        (time_of(log, "lab: guard frozen")?, time_of(log, "softdog: Initiating system reboot")?);
    let delay = reset - last_heartbeat(log, reset)?;
    let text = format!("the guest was reset {delay:.3} s after the last heartbeat, with a ttl of {TTL} s");
    ensure!(frozen < reset && delay < TTL, "{text}");
    let commits = log.iter().filter(|(time, text)| *time > frozen + 1.0 && *text == "lab: committed").count();
    ensure!(commits > 0, "PostgreSQL had stopped before the reset, so the trial shows nothing");
    ensure!(log.iter().all(|(time, _)| *time <= reset), "the guest kept running: {:?}", log.last());
    Ok(text)
}
