//! Assembles the guest: Debian's kernel, and an initramfs with BusyBox, etcd, PostgreSQL and the agent.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::system::command::capture;
use crate::system::{paths, postgres};

/// Depends on Debian's current kernel for virtual machines.
const KERNEL_PACKAGE: &str = "linux-image-cloud-amd64";

/// Runs a shell script in `directory`, with `arguments` as its positional parameters.
fn sh(directory: &Path, script: &str, arguments: &[&Path]) -> Result<String> {
    let mut command = Command::new("sh");
    command.current_dir(directory).args(["-ec", script, "sh"]).args(arguments);
    capture(command).with_context(|| format!("`{script}`"))
}

/// Returns a directory with `vmlinuz` and the watchdog modules. The package is unpacked once, and never installed.
pub(super) fn kernel() -> Result<PathBuf> {
    let directory = paths::target().join("tools/kernel");
    if !directory.join("vmlinuz").exists() {
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(directory.join("modules"))?;
        let script = format!(
            "apt-get download $(apt-cache depends {KERNEL_PACKAGE} | sed -n 's/.*Depends: linux-image/linux-image/p')
             dpkg-deb --fsys-tarfile ./*.deb | tar -x --wildcards '*/vmlinuz-*' '*/softdog.ko*' '*/watchdog/watchdog.ko*'
             find . -path '*/watchdog/*.ko*' -exec mv {{}} modules ';'
             rm ./*.deb
             mv boot/vmlinuz-* vmlinuz"
        );
        sh(&directory, &script, &[])?;
        paths::chown_to_target_owner(&directory);
    }
    Ok(directory)
}

/// Builds the initramfs in the empty directory `work`, and returns its path.
pub(super) fn initramfs(work: &Path, kernel: &Path) -> Result<PathBuf> {
    let root = work.join("root");
    for directory in ["bin", "dev", "etc", "proc", "run", "sys", "tmp", "usr/local/bin"] {
        fs::create_dir_all(root.join(directory))?;
    }
    let program = |name: &str| paths::program(name).with_context(|| format!("{name} is not installed"));
    let bin_dir = postgres::packaged_bin_dir()?;
    let version = bin_dir.parent().context("PostgreSQL's directory")?;
    let share = Path::new("/usr/share/postgresql").join(version.file_name().context("PostgreSQL's version")?);
    sh(&root, "cp \"$1\" bin/busybox; cp -r \"$2/modules\" .", &[&program("busybox")?, kernel])?;
    sh(&root, "cp \"$1\" usr/local/bin/primacy", &[&paths::agent()])?;
    sh(&root, "cp \"$@\" usr/local/bin", &[&program("etcd")?, &program("etcdctl")?, &program("setpriv")?])?;
    sh(
        &root,
        "cp -rL --parents \"$1/bin\" \"$1/lib/plpgsql.so\" \"$1/lib/dict_snowball.so\" /usr/share/zoneinfo/UTC .
         cp -rL --parents $(find \"$2\" -mindepth 1 -maxdepth 1 ! -name man ! -name tsearch_data) \"$2\"/tsearch_data/*.stop .
         cp -L --parents $(ldd bin/busybox usr/local/bin/* \"$1\"/bin/* 2> /dev/null | grep '^\\s' | grep -o '/[^ ]*' | sort -u) .",
        &[version, &share],
    )?;
    fs::write(root.join("etc/passwd"), "root:x:0:0::/:/bin/sh\npostgres:x:100:100::/run/db:/bin/sh\n")?;
    fs::write(root.join("etc/group"), "root:x:0:\npostgres:x:100:\n")?;
    fs::write(root.join("etc/hosts"), "127.0.0.1 localhost\n")?;
    fs::write(root.join("etc/bin_dir"), bin_dir.as_os_str().as_encoded_bytes())?;
    fs::copy(paths::repository().join("tests/src/watchdog/init.sh"), root.join("init"))?;
    fs::set_permissions(root.join("init"), fs::Permissions::from_mode(0o755))?;
    sh(
        &root,
        "chmod -R a+rX .; chmod 1777 tmp; find . | cpio --quiet -o -H newc -R 0:0 > ../initramfs",
        &[],
    )?;
    fs::remove_dir_all(root)?;
    Ok(work.join("initramfs"))
}
