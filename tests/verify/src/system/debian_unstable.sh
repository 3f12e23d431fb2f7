#!/bin/sh
# Unpacks PostgreSQL, pgBackRest or PgBouncer from Debian unstable or experimental into a directory, with the libraries that it needs.
# The host's packages and apt's own state do not change. Arguments: the directory, and the major version, "pgbackrest" or "pgbouncer".
set -eu
prefix=$1 name=$2
root=$prefix/root work=$prefix/apt
mkdir -p "$root" "$work/lists/partial" "$work/empty"
cd "$work"
chown _apt .

# shellcheck disable=SC2016 # apt expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | head -n 1)
[ -n "$mirror" ] || { echo "apt knows no Debian mirror; run apt-get update" >&2; exit 1; }
for suite in unstable experimental; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror $suite main"
done > sources.list
touch status
cat > apt.conf <<END
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "$work/empty";
Dir::State::Lists "$work/lists";
Dir::State::Status "$work/status";
Dir::Cache "$work";
Dir::Cache::pkgcache "pkgcache.bin";
END
apt-get -c apt.conf -qq --error-on=any update

# The other dependencies serve Debian's maintainer scripts, which do not run.
libraries() { xargs apt-cache -c apt.conf depends --important "$@" | sed -n 's/^ *Depends: \(z\?lib\)/\1/p'; }
case $name in
    pgbackrest) printf '%s\n' pgbackrest libpq5 ;;
    pgbouncer) echo pgbouncer ;;
    *) printf '%s\n' "postgresql-$name" "postgresql-client-$name" libpq5 ;;
esac > own
{ echo patchelf; libraries < own | grep -vx libpq5; } > direct
xargs apt-get -c apt.conf -qq -t experimental download < own
libraries --recurse < direct > indirect
sort -u direct indirect | xargs apt-get -c apt.conf -qq download
for package in ./*.deb; do dpkg-deb --extract "$package" "$root"; done

# The programs need a newer C library than the host's. They name it themselves, because the agent identifies them by their
# process names, and because the commands that PostgreSQL runs must not inherit a library path.
lib=$(dirname "$root"/usr/lib/*/libc.so.6)
loader=$(echo "$lib"/ld-linux*.so.*)
bin=$root/usr/lib/postgresql/$name/bin
mkdir -p "$bin"
case $name in
    pgbackrest) mv "$root/usr/bin/pgbackrest" "$bin" ;;
    pgbouncer) mv "$root/usr/sbin/pgbouncer" "$bin" ;;
esac
for program in "$bin"/*; do
    "$loader" --library-path "$lib" "$root/usr/bin/patchelf" --set-interpreter "$loader" --force-rpath --set-rpath "$lib" "$program"
done
ln -s "$bin" "$prefix/bin"
cd "$prefix"
rm -r "$work"
case $name in
    pgbackrest) "$bin/pgbackrest" version ;;
    pgbouncer) "$bin/pgbouncer" --version ;;
    *) "$bin/postgres" --version ;;
esac
