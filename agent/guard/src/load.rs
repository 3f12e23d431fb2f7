//! CPU load, and how much it delays a guard without real-time priority.

use crate::proc::read;
use std::fs::File;
use std::os::fd::OwnedFd;

/// The delay caused by each runnable process on the guard's CPU, in microseconds: two scheduler ticks at 250 Hz.
const DELAY_PER_PROCESS: u64 = 8_000;
/// Delays up to this many microseconds are ignored, because the time reserved for killing covers them.
const NEGLIGIBLE: u64 = 200_000;

/// `/proc/loadavg`, kept open.
pub(crate) struct Load {
    file: Option<OwnedFd>,
    cpus: u64,
}

impl Load {
    pub(crate) fn open() -> Load {
        let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
        Load { file: File::open("/proc/loadavg").ok().map(OwnedFd::from), cpus }
    }

    /// How long before its deadline the guard has to act at the present load, in microseconds.
    pub(crate) fn lead(&self) -> u64 {
        let text = self.file.as_ref().and_then(|file| read(file).ok()).unwrap_or_default();
        lead(&String::from_utf8_lossy(&text), self.cpus).unwrap_or(0)
    }
}

fn lead(loadavg: &str, cpus: u64) -> Option<u64> {
    let (runnable, _all) = loadavg.split(' ').nth(3)?.split_once('/')?;
    Some(runnable.parse::<u64>().ok()? * DELAY_PER_PROCESS / cpus).filter(|delay| *delay > NEGLIGIBLE)
}

#[cfg(test)]
mod tests {
    use super::lead;

    #[test]
    fn only_an_overloaded_host_is_fenced_early() {
        let loadavg = "0.52 0.40 0.31 500/1200 4711\n";
        assert_eq!([lead(loadavg, 2), lead(loadavg, 64), lead("", 2)], [Some(2_000_000), None, None]);
    }
}
