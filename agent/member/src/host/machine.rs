//! Identifies the machine or the pod in which the agent runs.

use anyhow::Context;
use primacy_core::MachineId;
use primacy_os::proc;
use std::fmt::Write as _;
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const PID_NAMESPACE: &str = "/proc/self/ns/pid";

/// An ID for the combination of kernel boot, PID namespace and run directory. An agent can see every process
/// that an earlier agent with the same ID has started.
///
/// # Errors
/// If one of the three cannot be read.
pub fn id(run_dir: &Path) -> anyhow::Result<MachineId> {
    let mut all = proc::boot_id().context("/proc/sys/kernel/random/boot_id")?;
    for path in [Path::new(PID_NAMESPACE), run_dir] {
        let metadata = std::fs::metadata(path).with_context(|| path.display().to_string())?;
        write!(all, " {} {}", metadata.dev(), metadata.ino())?;
    }
    Ok(MachineId(fnv1a(&all)))
}

/// Moves the etcd endpoints on this host to the front, and returns whether there are any. Endpoints are
/// `host:port`, with or without a scheme. A remote endpoint may be on the primary's host and fail together
/// with it, and switching to another endpoint would then delay the failover.
pub fn sort_local_first(endpoints: &mut [String]) -> bool {
    let name = proc::host_name();
    endpoints.sort_by_key(|endpoint| !is_local(endpoint, &name));
    endpoints.first().is_some_and(|endpoint| is_local(endpoint, &name))
}

fn is_local(endpoint: &str, name: &str) -> bool {
    let authority = endpoint.rsplit('/').next().unwrap_or_default();
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    let same = host == name || host.split_once('.').is_some_and(|(first, _)| first == name);
    // Only a local address can be bound, unless `ip_nonlocal_bind` is set for a virtual IP.
    let bound = host.parse::<IpAddr>().is_ok_and(|address| UdpSocket::bind((address, 0)).is_ok());
    (same && !name.is_empty()) || host == "localhost" || bound
}

/// The FNV-1a hash, which unlike the standard library's is the same for every toolchain.
fn fnv1a(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Names a value of the Helm chart after an option or a key in a message. It is empty outside a pod.
pub fn or_value(name: &str) -> String {
    std::env::var_os("KUBERNETES_SERVICE_HOST")
        .map(|_| format!(" (in the Helm chart, {name})"))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{fnv1a, id, sort_local_first};

    #[test]
    fn hash_matches_known_values() {
        assert_eq!(fnv1a(""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a("foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn sorts_local_endpoints_first_and_keeps_the_order() {
        let mut endpoints =
            ["192.0.2.7:2379", "http://b:2379", "[::1]:2379", "http://127.0.0.1:2379", "localhost"];
        endpoints.rotate_left(1);
        let mut sorted = endpoints.map(str::to_owned);
        assert!(sort_local_first(&mut sorted) && !sort_local_first(&mut sorted[3..]));
        let expected =
            ["[::1]:2379", "http://127.0.0.1:2379", "localhost", "http://b:2379", "192.0.2.7:2379"];
        assert_eq!(sorted, expected);
    }

    #[test]
    fn another_run_directory_is_another_machine() {
        let dir = std::env::temp_dir().join(format!("primacy-machine-{}", std::process::id()));
        let one = dir.join("one");
        let other = dir.join("other");
        for path in [&one, &other] {
            std::fs::create_dir_all(path).expect("a folder");
        }
        assert_eq!(id(&one).expect("a number"), id(&one).expect("the same number"));
        assert_ne!(id(&one).expect("a number"), id(&other).expect("another number"));
        std::fs::remove_dir_all(&dir).expect("removed");
        assert!(id(&one).is_err());
    }
}
