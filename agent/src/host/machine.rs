//! Where this agent runs.

use anyhow::Context;
use primacy_core::MachineId;
use std::fmt::Write as _;
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const BOOT: &str = "/proc/sys/kernel/random/boot_id";
const PROCESSES: &str = "/proc/self/ns/pid";

/// A number for this boot of this kernel, this process table and this run directory. Whoever finds its own number sees
/// every process that an agent of the same number has started.
///
/// # Errors
/// If one of them can't be read.
pub fn here(run_dir: &Path) -> anyhow::Result<MachineId> {
    let boot = std::fs::read_to_string(BOOT).context(BOOT)?;
    let mut all = boot.trim().to_owned();
    for place in [Path::new(PROCESSES), run_dir] {
        let found = std::fs::metadata(place).with_context(|| place.display().to_string())?;
        write!(all, " {} {}", found.dev(), found.ino())?;
    }
    Ok(MachineId(number(&all)))
}

/// Puts those on this host first, of `host:port` with or without a scheme, and says whether there are any. Who uses one elsewhere loses
/// it with that host, and then it takes a moment to find out, just when it matters.
pub fn here_first(endpoints: &mut [String]) -> bool {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    endpoints.sort_by_key(|endpoint| !is_here(endpoint, name.trim()));
    endpoints.first().is_some_and(|endpoint| is_here(endpoint, name.trim()))
}

fn is_here(endpoint: &str, name: &str) -> bool {
    let place = endpoint.rsplit('/').next().unwrap_or_default();
    let host = place.rsplit_once(':').map_or(place, |(host, _)| host).trim_matches(['[', ']']);
    let same = host == name || host.split_once('.').is_some_and(|(first, _)| first == name);
    // An address of another host can't be bound, unless that was allowed for the sake of one that moves.
    let bound = host.parse::<IpAddr>().is_ok_and(|address| UdpSocket::bind((address, 0)).is_ok());
    (same && !name.is_empty()) || host == "localhost" || bound
}

/// The FNV-1a hash: an agent built with another toolchain must find the same number.
fn number(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::{here, here_first, number};

    #[test]
    fn the_number_of_a_text_stays_the_same() {
        assert_eq!(number(""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(number("foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn what_is_on_this_host_comes_first_and_the_rest_stays_in_order() {
        let mut endpoints =
            ["192.0.2.7:2379", "http://b:2379", "[::1]:2379", "http://127.0.0.1:2379", "localhost"];
        endpoints.rotate_left(1);
        let mut sorted = endpoints.map(str::to_owned);
        assert!(here_first(&mut sorted) && !here_first(&mut sorted[3..]));
        let expected =
            ["[::1]:2379", "http://127.0.0.1:2379", "localhost", "http://b:2379", "192.0.2.7:2379"];
        assert_eq!(sorted, expected);
    }

    #[test]
    fn another_run_directory_is_another_machine() {
        let dir = std::env::temp_dir().join(format!("primacy-machine-{}", std::process::id()));
        let (one, other) = (dir.join("one"), dir.join("other"));
        for place in [&one, &other] {
            std::fs::create_dir_all(place).expect("a folder");
        }
        assert_eq!(here(&one).expect("a number"), here(&one).expect("the same number"));
        assert_ne!(here(&one).expect("a number"), here(&other).expect("another number"));
        std::fs::remove_dir_all(&dir).expect("removed");
        assert!(here(&one).is_err());
    }
}
