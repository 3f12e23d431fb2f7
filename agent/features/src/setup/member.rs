//! The operator's options for a new member, and the values that are chosen for the omitted ones.

use super::programs;
use super::protocol::Ports;
use anyhow::{Context as _, bail, ensure};
use primacy_member::host::account::Account;
use primacy_member::settings::{Address, DEFAULT_PATH, Pki, is_member_name};
use primacy_postgres::Version;
use std::path::{Path, PathBuf};

const STATE_ROOT: &str = "/var/lib/primacy";

/// The options of `init` and `join`. The doc comments are the text of `--help`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// This member's name [default: the host name, without its domain]
    #[arg(long)]
    pub name: Option<String>,
    /// The IP address or host name at which other members and clients reach this host [default: for init, the address of
    /// the default route; for join, the address from which the member is reached]
    #[arg(long, value_name = "HOST")]
    pub address: Option<String>,
    /// PostgreSQL's port [default: 5432; for join, the member's]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// The port of the REST API [default: 8008; for join, the member's]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub rest_port: Option<u16>,
    /// The client port of managed etcd [default: 2379; for join, the member's]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub etcd_port: Option<u16>,
    /// The peer port of managed etcd [default: 2380; for join, the member's]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub etcd_peer_port: Option<u16>,
    /// The configuration file to write; /etc/primacy/NAME.yml belongs to the service primacy@NAME [default:
    /// /etc/primacy/primacy.yml; without root, DIR/primacy.yml]
    #[arg(short = 'c', long = "config-file", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The directory for this member's data and certificates; required without root [default: /var/lib/primacy/SCOPE]
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// PostgreSQL's data directory [default: DIR/data]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The directory of PostgreSQL's programs [default: for init, the one on the PATH or the newest installed version; for
    /// join, the cluster's version]
    #[arg(long, value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    /// The etcd program [default: etcd on the PATH]
    #[arg(long, value_name = "FILE")]
    pub etcd_bin: Option<PathBuf>,
    #[command(flatten)]
    pub store_files: StoreFiles,
}

/// The TLS files for external etcd.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct StoreFiles {
    /// The CA certificate of external etcd; turns TLS on [default for join: the member's path]
    #[arg(long, value_name = "FILE")]
    pub etcd_cacert: Option<PathBuf>,
    /// The client certificate for external etcd [default for join: the member's path]
    #[arg(long, value_name = "FILE")]
    pub etcd_cert: Option<PathBuf>,
    /// The key of that certificate [default for join: the member's path]
    #[arg(long, value_name = "FILE")]
    pub etcd_key: Option<PathBuf>,
}

/// The facts about the cluster on which a new member's values depend.
pub(super) struct Cluster<'a> {
    pub scope: &'a str,
    pub ports: Ports,
    /// The required major version, if the cluster exists.
    pub version: Option<Version>,
    /// The endpoints of the other managed etcd members; `None` if etcd is external.
    pub managed_etcd: Option<Vec<String>>,
}

/// Everything that distinguishes a member from the others. All paths are absolute and valid UTF-8.
pub(super) struct Member {
    pub name: String,
    pub address: String,
    pub ports: Ports,
    pub dir: PathBuf,
    /// `None` for a witness.
    pub postgres: Option<LocalPostgres>,
    /// `None` if etcd is external.
    pub etcd: Option<LocalEtcd>,
    /// The keys of `etcd3` that name this host's files for external etcd.
    pub store_files: Vec<(&'static str, PathBuf)>,
}

pub(super) struct LocalPostgres {
    pub data_dir: PathBuf,
    pub bin_dir: PathBuf,
}

pub(super) struct LocalEtcd {
    pub bin: PathBuf,
    pub others: Vec<String>,
}

impl Options {
    /// The absolute path of the configuration file.
    pub(super) fn config_path(&self, account: &Account) -> anyhow::Result<PathBuf> {
        match (&self.config, &self.dir, account.is_other()) {
            (_, None, false) => bail!(
                "this command writes to /etc/primacy and {STATE_ROOT}; run it with sudo, or pass --dir with a directory of \
                 your own"
            ),
            (Some(path), _, _) => absolute(path),
            (None, Some(dir), false) => absolute(&dir.join("primacy.yml")),
            (None, _, true) => Ok(DEFAULT_PATH.into()),
        }
    }

    pub(super) fn member_name(&self) -> anyhow::Result<String> {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = self.name.clone().unwrap_or_else(|| host.split('.').next().unwrap_or_default().to_owned());
        ensure!(
            is_member_name(&name),
            "{name:?} is not usable as a member name; pass --name with 1 to 63 characters of A-Z, a-z, 0-9, _, . and -"
        );
        Ok(name)
    }

    /// Chooses the directories, ports and programs.
    pub(super) fn resolve(
        &self,
        account: &Account,
        address: String,
        cluster: Cluster<'_>,
        witness: bool,
    ) -> anyhow::Result<Member> {
        let dir = match &self.dir {
            Some(dir) => absolute(dir)?,
            None if is_plain(cluster.scope) => Path::new(STATE_ROOT).join(cluster.scope),
            None => {
                bail!("the cluster's name {:?} is not usable as a directory name; pass --dir", cluster.scope)
            }
        };
        let ports = Ports {
            postgres: self.port.unwrap_or(cluster.ports.postgres),
            rest: self.rest_port.unwrap_or(cluster.ports.rest),
            etcd: self.etcd_port.unwrap_or(cluster.ports.etcd),
            etcd_peer: self.etcd_peer_port.unwrap_or(cluster.ports.etcd_peer),
        };
        let postgres = (!witness).then(|| {
            let (bin_dir, version) = programs::postgres(account, self.bin_dir.as_deref(), cluster.version)?;
            let data_dir = absolute(self.data_dir.as_ref().unwrap_or(&dir.join("data")))?;
            ensure!(
                !dir.starts_with(&data_dir),
                "--data-dir must not contain {}, because a re-clone replaces it",
                dir.display()
            );
            note!("using PostgreSQL {version} in {}", bin_dir.display());
            anyhow::Ok(LocalPostgres { data_dir, bin_dir: absolute(&bin_dir)? })
        });
        let postgres = postgres.transpose()?;
        let etcd = cluster.managed_etcd.map(|others| {
            anyhow::Ok(LocalEtcd {
                bin: absolute(&programs::etcd(account, self.etcd_bin.as_deref())?)?,
                others,
            })
        });
        let StoreFiles { etcd_cacert, etcd_cert, etcd_key } = &self.store_files;
        let files = [("cacert", etcd_cacert), ("cert", etcd_cert), ("key", etcd_key)].into_iter();
        let files = files.filter_map(|(key, path)| Some(absolute(path.as_ref()?).map(|path| (key, path))));
        let etcd = etcd.transpose()?;
        let store_files = files.collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(
            etcd.is_none() || store_files.is_empty(),
            "--etcd-cacert, --etcd-cert and --etcd-key are for external etcd; managed etcd uses the cluster CA"
        );
        Ok(Member { name: self.member_name()?, address, ports, dir, postgres, etcd, store_files })
    }
}

impl Member {
    pub(super) fn at(&self, port: u16) -> String {
        Address { host: self.address.clone(), port }.to_string()
    }

    pub(crate) fn tls_dir(&self) -> PathBuf {
        self.dir.join("tls")
    }

    pub(super) fn etcd_dir(&self) -> PathBuf {
        self.dir.join("etcd")
    }

    pub(super) fn pki(&self) -> Pki {
        let mut names = vec![self.address.clone(), self.name.clone()];
        names.dedup();
        Pki::new(self.tls_dir(), names)
    }
}

/// Whether `scope` can be the name of a directory and of a systemd instance without escaping.
pub(super) fn is_plain(scope: &str) -> bool {
    is_member_name(scope) && !scope.starts_with(['.', '-'])
}

fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    let is_text = |path: &PathBuf| path.to_str().is_some_and(|text| !text.contains(char::is_control));
    let path = std::path::absolute(path).with_context(|| format!("{path:?} is not a usable path"))?;
    ensure!(
        is_text(&path),
        "{path:?} cannot be written to a configuration file; choose a path of printable UTF-8"
    );
    Ok(path.components().collect())
}
