//! A real Kubernetes on this machine: a control plane and three nodes, each in its own namespaces and without a route to the outside.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::files;
use crate::lab::shell::{retry, wait_until};
use crate::network::{Host, NODES};
use crate::supervisor::cgroup;
use crate::system::command::capture;
use crate::system::packages::{self, Requirement};
use crate::system::{paths, postgres, stores};

/// The host of the control plane and of the clients. It runs kube-proxy, but no pods.
pub(super) const CONTROL: Host = Host(9);

const REQUIRED: &[Requirement] = &[
    Requirement { package: "containerd", program: "containerd" },
    Requirement { package: "runc", program: "runc" },
    Requirement { package: "containernetworking-plugins", program: "/usr/lib/cni/ptp" },
    Requirement { package: "catatonit", program: "catatonit" },
    Requirement { package: "busybox-static", program: "busybox" },
    Requirement { package: "buildah", program: "buildah" },
    Requirement { package: "debootstrap", program: "debootstrap" },
    Requirement { package: "binutils", program: "strip" },
    Requirement { package: "nftables", program: "nft" },
    Requirement { package: "conntrack", program: "conntrack" },
];

/// The layers of the images from the Containerfile.
const IMAGE_CACHE: &str = "/var/cache/primacy/images";

/// The seconds that any one step may take.
pub(super) const TIMEOUT: u64 = 120;

/// The hosts of one lab, whether they exist or not.
pub(super) struct Hosts {
    directory: PathBuf,
    /// The start of the names of the network namespaces.
    prefix: String,
    cgroup: PathBuf,
}

/// The host's name, also as a node.
pub(super) fn name(host: Host) -> String {
    if host == CONTROL { "control".to_owned() } else { format!("node{}", host.0) }
}

fn pod_network(host: Host) -> String {
    format!("198.18.{}.0/24", host.0)
}

fn run(line: &str) -> Result<()> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().context("a program")?);
    command.args(words);
    capture(command).map(drop).with_context(|| line.to_owned())
}

/// Installs the programs that are missing.
pub(super) fn install() -> Result<()> {
    packages::install()?;
    packages::install_for(REQUIRED)?;
    stores::install_kubernetes()
}

impl Hosts {
    pub(super) fn named(lab: &str) -> Result<Hosts> {
        let cgroup = cgroup::lab_root(&format!("{lab}.kubernetes")).context("the hosts need cgroup v2")?;
        Ok(Hosts {
            directory: paths::lab_dir(lab).with_extension("kubernetes"),
            prefix: format!("primacy-{lab}-k8s"),
            cgroup,
        })
    }

    pub(super) fn exist(&self) -> bool {
        self.cgroup.exists()
    }

    pub(super) fn home(&self, host: Host) -> PathBuf {
        self.directory.join(name(host))
    }

    /// The path of the host's network namespace.
    pub(super) fn namespace(&self, host: Host) -> PathBuf {
        format!("/run/netns/{}-{}", self.prefix, name(host)).into()
    }

    /// Starts a new cluster, and waits until its nodes are ready.
    pub(super) fn create(&self) -> Result<()> {
        self.destroy()?;
        paths::create_dirs(&self.directory)?;
        files::write_shared(&self.directory, &CONTROL.address())?;
        self.create_network()?;
        for host in [CONTROL].into_iter().chain(NODES) {
            ["lib", "log"].iter().try_for_each(|name| fs::create_dir_all(self.home(host).join(name)))?;
            if host != CONTROL {
                files::write_node(&self.home(host), &pod_network(host))?;
            }
            self.boot(host)?;
        }
        let catatonit = paths::program("catatonit").context("catatonit is missing")?;
        self.load_image("pause:1", &[format!("{}=/usr/bin/catatonit", catatonit.display())])?;
        retry("the API server is ready", TIMEOUT, || self.sh("kubectl get serviceaccount default"))?;
        self.apply(&files::objects(&CONTROL.address()))?;
        self.wait_for_nodes()
    }

    /// Gives each node two more volumes. None is used twice.
    pub(super) fn add_volumes(&self) -> Result<()> {
        let mut volumes = Vec::new();
        for node in [NODES, NODES].concat() {
            let directory = self.home(node).join("lib/volumes");
            let number = fs::read_dir(&directory).map_or(0, Iterator::count).to_string();
            fs::create_dir_all(directory.join(&number))?;
            volumes.push(files::volume(&name(node), &number));
        }
        self.apply(&volumes)
    }

    pub(super) fn wait_for_nodes(&self) -> Result<()> {
        let wait = format!("kubectl wait --for=condition=Ready node {}", NODES.map(name).join(" "));
        retry("the nodes are ready", TIMEOUT, || self.sh(&wait).map(drop))
    }

    /// Connects the hosts through a bridge in a namespace of its own.
    fn create_network(&self) -> Result<()> {
        let bridge = format!("{}-bridge", self.prefix);
        run(&format!("ip netns add {bridge}"))?;
        run(&format!("ip -n {bridge} link add bridge0 up type bridge"))?;
        for host in [CONTROL].into_iter().chain(NODES) {
            let (port, own) = (name(host), format!("{}-{}", self.prefix, name(host)));
            run(&format!("ip netns add {own}"))?;
            run(&format!(
                "ip -n {bridge} link add {port} up master bridge0 type veth peer name eth0 netns {own}"
            ))?;
            run(&format!("ip netns exec {own} sysctl net.ipv4.ip_forward=1"))?;
            let address = format!("address add {}/24 dev eth0", host.address());
            let routes = host
                .others()
                .into_iter()
                .map(|to| format!("route add {} via {}", pod_network(to), to.address()));
            let first = ["link set lo up", "link set eth0 up", &address, "route add 198.19.0.0/24 dev eth0"];
            first
                .map(str::to_owned)
                .into_iter()
                .chain(routes)
                .try_for_each(|line| run(&format!("ip -n {own} {line}")))?;
        }
        Ok(())
    }

    /// Kills the hosts, and removes their files and their network.
    pub(super) fn destroy(&self) -> Result<()> {
        cgroup::remove(&self.cgroup);
        for suffix in NODES.map(name).into_iter().chain([name(CONTROL), "bridge".to_owned()]) {
            let namespace = format!("{}-{suffix}", self.prefix);
            if Path::new("/run/netns").join(&namespace).exists() {
                run(&format!("ip netns delete {namespace}"))?;
            }
        }
        if self.directory.exists() {
            fs::remove_dir_all(&self.directory)
                .with_context(|| format!("remove {}", self.directory.display()))?;
        }
        // This succeeds only if no other lab exists.
        let _ = self.directory.parent().map(fs::remove_dir);
        Ok(())
    }

    /// A command with the programs of Kubernetes in its `PATH`, and with the administrator's credentials.
    fn program(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        let path = format!(
            "{}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
            stores::kubernetes_bin_dir().display()
        );
        // A proxy in the environment must get no request.
        command.env_clear().env("PATH", path).env("HOME", &self.directory).current_dir(paths::repository());
        command.env("KUBECONFIG", self.directory.join("kubeconfig"));
        command
    }

    /// A command in the network of a host. The Services are reachable from all of them.
    pub(super) fn command(&self, host: Host) -> Command {
        let mut command = self.program("nsenter");
        command.arg(format!("--net={}", self.namespace(host).display()));
        command
    }

    /// Runs a script on the control plane's network, in the repository, and returns its output.
    pub(super) fn sh(&self, script: &str) -> Result<String> {
        let mut command = self.command(CONTROL);
        command.args(["timeout", &(2 * TIMEOUT).to_string(), "bash", "-eo", "pipefail", "-c", script]);
        let output = command.stdin(Stdio::null()).output().context("run nsenter")?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "`{script}`: {}\n{stdout}{stderr}", output.status);
        Ok(stdout.trim().to_owned())
    }

    pub(super) fn apply(&self, objects: &[Value]) -> Result<()> {
        let file = self.directory.join("objects.json");
        fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())?;
        self.sh(&format!("kubectl apply --validate=false -f '{}'", file.display())).map(drop)
    }

    pub(super) fn boot(&self, host: Host) -> Result<()> {
        let group = self.cgroup.join(name(host));
        fs::create_dir_all(&group)?;
        let log = File::options().create(true).append(true).open(self.home(host).join("log/boot.log"))?;
        let mut boot = self.command(host);
        boot.args(["sh", "-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(group);
        boot.args(
            "setsid --fork unshare --mount --pid --uts --ipc --cgroup --fork --mount-proc sh -c".split(' '),
        );
        boot.args([include_str!("host.sh"), "host.sh"])
            .arg(&self.directory)
            .args([name(host), host.address()]);
        ensure!(boot.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?.success());
        self.heal(host)
    }

    /// The PID of a program among the services of a host.
    fn pid(&self, host: Host, program: &str) -> Result<String> {
        let members = fs::read_to_string(self.cgroup.join(name(host)).join("services/cgroup.procs"))?;
        let runs =
            |pid: &&str| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it.trim() == program);
        members.lines().find(runs).map(str::to_owned).with_context(|| format!("{program} is not running"))
    }

    /// Drops all packets of a host, while its link stays up.
    pub(super) fn isolate(&self, host: Host) -> Result<()> {
        run(&format!("ip -n {}-bridge link set {} nomaster", self.prefix, name(host)))
    }

    pub(super) fn heal(&self, host: Host) -> Result<()> {
        run(&format!("ip -n {}-bridge link set {} master bridge0", self.prefix, name(host)))
    }

    /// Kills all processes of a host. It is isolated first, so that no peer sees a connection close.
    pub(super) fn crash(&self, host: Host) -> Result<()> {
        self.isolate(host)?;
        let group = self.cgroup.join(name(host));
        wait_until("the host's processes end", TIMEOUT, || {
            cgroup::remove(&group);
            Ok(!group.exists())
        })
    }

    /// Kills the API server, and keeps it down until [`start_api`](Self::start_api).
    pub(super) fn kill_api(&self) -> Result<()> {
        fs::write(self.home(CONTROL).join("kube-apiserver.stopped"), "")?;
        self.sh(&format!("kill -KILL {}", self.pid(CONTROL, "kube-apiserver")?)).map(drop)
    }

    pub(super) fn start_api(&self) -> Result<()> {
        fs::remove_file(self.home(CONTROL).join("kube-apiserver.stopped"))?;
        retry("the API server is ready", TIMEOUT, || self.sh("kubectl get --raw /readyz").map(drop))
    }

    /// Gives the nodes the image `localhost/TAG` with these files, as described in `image.sh`.
    fn load_image(&self, tag: &str, files: &[String]) -> Result<()> {
        let archive = self.directory.join("image.tar");
        let mut build = self.program("sh");
        build
            .args(["-c", include_str!("image.sh"), "image.sh"])
            .arg(&archive)
            .arg(format!("localhost/{tag}"));
        build.arg(format!("{}:/usr/bin", postgres::packaged_bin_dir()?.display())).args(files);
        capture(build).with_context(|| format!("build the image {tag}"))?;
        self.import(&archive)
    }

    /// Gives the nodes the image `localhost/primacy:TAG` from the Containerfile in `source`, with these build arguments.
    pub(super) fn load_product_image(
        &self,
        tag: &str,
        source: &Path,
        agent: &Path,
        arguments: &[&str],
    ) -> Result<()> {
        let (archive, mut build) = (self.directory.join("image.tar"), Command::new("sh"));
        build
            .args(["-c", include_str!("containerfile.sh"), "containerfile.sh", IMAGE_CACHE])
            .args([agent, &archive]);
        build
            .arg(format!("localhost/primacy:{tag}"))
            .arg(crate::system::postgres::newest_pgbouncer()?)
            .args(arguments.iter().map(|it| format!("--build-arg={it}")));
        build.current_dir(source);
        capture(build).with_context(|| format!("build the image primacy:{tag}"))?;
        self.import(&archive)
    }

    fn import(&self, archive: &Path) -> Result<()> {
        for node in NODES {
            retry("containerd loads the image", TIMEOUT, || {
                self.ctr(node, &format!("images import '{}'", archive.display()))
            })?;
        }
        Ok(fs::remove_file(archive)?)
    }

    /// Like [`load_image`](Self::load_image), with the distribution's PostgreSQL.
    pub(super) fn load_postgres_image(&self, tag: &str, files: &[String]) -> Result<()> {
        let bin_dir = postgres::packaged_bin_dir()?;
        let directories =
            self.sh(&format!("'{}/pg_config' --bindir --pkglibdir --sharedir", bin_dir.display()))?;
        let others = ["/usr/share/zoneinfo/UTC", "/usr/lib/locale/C.utf8"];
        let all: Vec<_> =
            directories.lines().chain(others).map(str::to_owned).chain(files.iter().cloned()).collect();
        self.load_image(tag, &all)
    }

    /// Runs containerd's client on a node.
    pub(super) fn ctr(&self, node: Host, arguments: &str) -> Result<String> {
        self.sh(&format!(
            "nsenter --mount --pid --target {} ctr -n k8s.io {arguments}",
            self.pid(node, "containerd")?
        ))
    }

    /// Copies the logs of the hosts and of their pods.
    pub(super) fn save_logs(&self, directory: &Path) -> Result<()> {
        let _ = fs::remove_dir_all(directory);
        fs::create_dir_all(directory)?;
        for host in [CONTROL].into_iter().chain(NODES) {
            let mut copy = Command::new("cp");
            copy.arg("-R").arg(self.home(host).join("log")).arg(directory.join(name(host)));
            capture(copy)?;
        }
        paths::chown_to_target_owner(&paths::reports());
        Ok(())
    }
}
