# shellcheck shell=sh
# Builds an image archive from the Containerfile. No registry is needed: debootstrap makes the base, and the .deb has only the agent.
# Arguments: the directory for cached layers, the agent, the archive, the image's name, an unpacked PgBouncer, and further options of
# `buildah build`. That PgBouncer takes the place of the one from apt.postgresql.org.
set -eu
cache=$1 agent=$2 archive=$3 name=$4 pgbouncer=$5
shift 5
work=$archive.d
trap 'rm -rf --one-file-system "$work"' EXIT
umask 022
export BUILDAH_ISOLATION=chroot
builder() { buildah --root "$cache/storage" --runroot "$cache/run" "$@"; }

mkdir -p "$cache" "$work/context" "$work/package/DEBIAN" "$work/package/etc/primacy" "$work/package/usr/bin" "$work/package/var/lib/primacy"
exec 9> "$cache/lock"
flock 9

if ! builder inspect --type image localhost/debian > /dev/null 2>&1; then
    debootstrap --variant=minbase trixie "$work/base"
    # Debian 12 has the second major version. Its packages are used only where Debian 13 has none.
    sed -n '1{p;s/trixie/bookworm/p}' -i "$work/base/etc/apt/sources.list"
    printf 'Package: *\nPin: release n=bookworm\nPin-Priority: 100\n' > "$work/base/etc/apt/preferences.d/bookworm"
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$work/base/usr/sbin/policy-rc.d"
    rm "$work"/base/var/cache/apt/archives/*.deb
    container=$(builder from scratch)
    builder add "$container" "$work/base" /
    builder config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin "$container"
    builder commit --rm "$container" localhost/debian
fi

strip -o "$work/package/usr/bin/primacy" "$agent"
cp -a --parents "${pgbouncer%/bin/pgbouncer}" "$work/package"
mkdir -p "$work/package/usr/local/sbin"
ln -s "$pgbouncer" "$work/package/usr/local/sbin"
printf 'Package: primacy\nVersion: 0\nArchitecture: all\nDepends: postgresql-common\nMaintainer: none\nDescription: the agent\n' \
    > "$work/package/DEBIAN/control"
SOURCE_DATE_EPOCH=0 dpkg-deb -Znone --build "$work/package" "$work/context/primacy_0.deb"
builder build --layers --pull-never --build-arg BASE=localhost/debian --build-arg PGBOUNCER=false \
    --file agent/packaging/Containerfile --tag "$name" "$@" "$work/context"
builder push "$name" "docker-archive:$archive:$name"
# The layers of earlier agents are no longer needed.
builder rmi --prune
