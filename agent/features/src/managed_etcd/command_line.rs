//! etcd's options.

use super::local::LocalEtcd;
use super::program::Program;
use primacy_core::Span;
use primacy_core::policy::etcd::timing::Timeouts;
use primacy_core::policy::etcd::view::View;
use primacy_member::settings::Address;
use primacy_os::{files, format};
use serde::{Deserialize, Serialize};
use std::path::Path;

const FILE: &str = "options.json";

/// The saved name of an option whose real name depends on the version.
const SKIP_PEER_ADDRESS: &str = "experimental-peer-skip-client-san-verification";

/// How a member comes to its cluster.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin<'a> {
    /// Its data directory names the cluster.
    Existing,
    /// It creates a cluster, whose ID depends on this random number.
    New(u64),
    /// It has been added to this cluster, and has no data yet.
    Joining(&'a View),
}

/// The options of a start that outlast it. They are saved, so that a later agent knows how etcd is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Options {
    heartbeat_ms: u64,
    election_ms: u64,
    /// The options that follow from the configuration.
    pub configured: Vec<String>,
    /// Whether Raft snapshots are frequent, to prepare an upgrade. etcd exits if it has no space for one, so this is temporary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shortens_log: bool,
}

impl Options {
    pub(super) fn new(local: &LocalEtcd, timeouts: Timeouts) -> Options {
        let config = &local.config;
        let listen = |port| local.url(&Address { host: config.listen.to_string(), port });
        let mut configured = vec![
            format!("--name={}", local.name()),
            format!("--listen-client-urls={}", listen(config.client.port)),
            format!("--advertise-client-urls={}", local.url(&config.client)),
            format!("--listen-peer-urls={}", listen(config.peer.port)),
            format!("--initial-advertise-peer-urls={}", local.peer_url()),
            format!("--quota-backend-bytes={}", config.quota_bytes),
        ];
        if let Some(tls) = &local.settings.store.tls_files {
            for (option, file) in
                [("trusted-ca", &tls.trusted), ("cert", &tls.certificate), ("key", &tls.key)]
            {
                // etcd has another working directory.
                let file = file.as_ref().and_then(|file| std::path::absolute(file).ok()).unwrap_or_default();
                configured
                    .extend(["", "peer-"].map(|side| format!("--{side}{option}-file={}", file.display())));
            }
            // etcd would also require a peer's source address to be in its certificate, which fails behind NAT and on
            // hosts with several addresses. The same certificate gives full access to the client port from anywhere.
            let checks = ["client-cert-auth", "peer-client-cert-auth", SKIP_PEER_ADDRESS];
            configured.extend(checks.map(|option| format!("--{option}=true")));
        }
        Options {
            heartbeat_ms: timeouts.heartbeat.0 / 1000,
            election_ms: timeouts.election.0 / 1000,
            configured,
            shortens_log: false,
        }
    }

    /// The options of the last start, if they are known.
    pub(super) fn load(dir: &Path) -> Option<Options> {
        format::decode(&std::fs::read(dir.join(FILE)).ok()?).ok()
    }

    pub(super) fn save(&self, dir: &Path) -> anyhow::Result<()> {
        Ok(files::replace(&dir.join(FILE), &format::encode(self)?)?)
    }

    pub(super) fn peer_url(&self) -> Option<&str> {
        self.configured.iter().find_map(|option| option.strip_prefix("--initial-advertise-peer-urls="))
    }

    pub(super) fn timeouts(&self) -> Timeouts {
        Timeouts { heartbeat: Span::millis(self.heartbeat_ms), election: Span::millis(self.election_ms) }
    }

    /// The complete arguments for a start on `data`.
    pub(super) fn arguments(
        &self,
        local: &LocalEtcd,
        program: &Program,
        data: &Path,
        origin: Origin<'_>,
    ) -> Vec<String> {
        let own_url = local.peer_url();
        let mut cluster = format!("--initial-cluster={}={own_url}", local.name());
        if let Origin::Joining(view) = origin {
            // etcd matches these members by URL and ignores their names, but needs the names to be distinct.
            let others = view.members.iter().filter(|member| member.peer_url != own_url);
            cluster.extend(others.map(|member| format!(",{:x}={}", member.id, member.peer_url)));
        }
        let mut arguments = vec![format!("--data-dir={}", data.display()), cluster];
        arguments.push(match origin {
            Origin::New(token) => format!("--initial-cluster-token=primacy-{token:x}"),
            // With the default, `new`, a member whose data had vanished would create a second cluster.
            Origin::Existing | Origin::Joining(_) => "--initial-cluster-state=existing".to_owned(),
        });
        let renamed = |option: &String| match *option == format!("--{SKIP_PEER_ADDRESS}=true") {
            true => format!("--{}=true", program.series.skip_peer_address_option),
            false => option.clone(),
        };
        arguments.extend(self.configured.iter().map(renamed));
        arguments.extend([
            format!("--heartbeat-interval={}", self.heartbeat_ms),
            format!("--election-timeout={}", self.election_ms),
            // Before 3.6, etcd keeps 100,000 entries in memory by default.
            format!("--snapshot-count={}", if self.shortens_log { 50 } else { 10_000 }),
        ]);
        let fixed = ["--pre-vote=true", "--logger=zap", "--log-outputs=stderr"];
        arguments.extend(fixed.map(str::to_owned));
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_member::fixtures::{init_fixture, round_trip};

    #[test]
    fn reads_the_released_file() {
        round_trip::<Options>(&init_fixture(&format!("etcd/{FILE}")));
    }
}
