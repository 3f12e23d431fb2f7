# shellcheck shell=sh
# A witness has no PostgreSQL package to create the user. 26 is the ID that those packages use.
getent group postgres >/dev/null || groupadd -r -f -g 26 postgres
if ! getent passwd postgres >/dev/null; then
    set -- -r -M -N -g postgres -d /var/lib/pgsql -s /bin/bash -c 'PostgreSQL Server' postgres
    if getent passwd 26 >/dev/null; then useradd "$@"; else useradd -u 26 "$@"; fi
fi
