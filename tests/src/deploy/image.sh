# shellcheck shell=sh
# Makes the root file system of the deployment hosts, unless it is cached. Arguments: directory, suite, packages.
#
# The packages are those that apt would install with Primacy's .deb, because the hosts cannot reach a mirror. Their
# services stay enabled, as on a real host after that installation.
set -eu
umask 022
root=$1 suite=$2
shift 2

mkdir -p "${root%/*}"
exec 9> "$root.lock"
flock 9
[ "$(cat "$root.complete" 2> /dev/null)" != "$*" ] || exit 0

echo "Making a Debian $suite root in $root; this takes a few minutes, once."
rm -rf --one-file-system "$root" "$root.complete"
debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus "$suite" "$root" > "$root.log"
printf '#!/bin/sh\nexit 101\n' > "$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"
mount -t proc proc "$root/proc"
mount --bind /dev "$root/dev"
LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive \
    chroot "$root" apt-get install -q -y --no-install-recommends "$@" >> "$root.log" 2>&1
chroot "$root" apt-get clean
# Each host generates its own machine ID at its first boot.
: > "$root/etc/machine-id"
rm -f "$root/usr/sbin/policy-rc.d" "$root/var/lib/dbus/machine-id"
echo "$*" > "$root.complete"
