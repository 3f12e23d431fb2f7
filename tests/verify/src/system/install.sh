# shellcheck shell=sh
# Installs Debian packages without starting their services. packages::install() runs this script as root.
#
# Debian's PostgreSQL and etcd packages start services when they are installed. This script blocks service starts and
# the creation of PostgreSQL's default cluster during the installation, then disables the services for both systemd and
# SysV init. Its temporary files are removed on every exit path.
set -eu

log=$(mktemp)
made=$log
trap 'rm -f $made' EXIT
trap 'exit 1' HUP INT TERM

make() {
    made="$made $1"
    mkdir -p "${1%/*}"
    printf %b "$2" > "$1"
}

disable() {
    systemctl disable --quiet "$1.service" || :
    deb-systemd-helper disable "$1.service" || :
    update-rc.d "$1" disable || :
} > /dev/null 2>&1

make /etc/postgresql-common/createcluster.d/primacy-lab.conf 'create_main_cluster = false\n'
# Replace a policy file that a killed run left behind, but keep any other, such as the one in container images.
policy=/usr/sbin/policy-rc.d
if [ ! -e $policy ] || grep -qs '^# primacy-lab' $policy; then
    make $policy '#!/bin/sh\n# primacy-lab: no services while its packages are installed\nexit 101\n'
    chmod 755 $policy
fi

apt-get -o Dpkg::Use-Pty=0 -o DPkg::Lock::Timeout=120 install -q -y --no-install-recommends "$@" > "$log" 2>&1 || {
    tail -n 15 "$log" >&2
    exit 1
}

case " $* " in *" postgresql-15 "*) disable postgresql ;; esac
case " $* " in *" etcd-server "*) disable etcd ;; esac
case " $* " in *" pgbouncer "*) disable pgbouncer ;; esac
case " $* " in *" prometheus "*) disable prometheus ;; esac
case " $* " in *" keepalived "*) disable keepalived ;; esac
