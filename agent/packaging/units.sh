#!/bin/sh
# Applies a package upgrade or removal to the systemd units that run the packaged executable.
#
#   units upgrade   switches each running agent, guard and proxy to the installed executable, without a restart
#   units remove    stops each proxy, each agent and its managed etcd, and disables the units
set -u

program=/usr/bin/primacy

# Prints the units that match the arguments of `systemctl list-units`.
units() {
    systemctl list-units --full --plain --no-legend "$@" | cut -d ' ' -f 1
}

# Prints the command line of a unit, which a drop-in may have changed.
command_of() {
    systemctl show --property=ExecStart --value "$1" | sed -n 's/.* ; argv\[\]=\(.*\) ; ignore_errors=.*/\1/p'
}

# A unit of the same name in /etc/systemd/system may run another copy of Primacy.
is_packaged() {
    case $(command_of "$1") in "$program" | "$program "*) ;; *) return 1 ;; esac
}

# Whether a process of a unit runs the installed executable.
runs_installed() {
    for process in /proc/[0-9]*; do
        if grep -qs "/$1\$" "$process/cgroup" && [ "$(readlink "$process/exe")" = "$program" ]; then
            return 0
        fi
    done
    return 1
}

# A reload hands the ports to a new process. A restart would cut the sessions, so it is left to the operator.
upgrade_proxy() {
    config=$(command_of "$1")
    if ! "$program" validate --ignore-listen-port "${config#"$program proxy "}" > /dev/null; then
        echo "primacy: $1 keeps running the previous version. Correct the error above before its next restart or a reboot." >&2
        return
    fi
    systemctl reload "$1"
    for _ in 1 2 3 4 5; do
        sleep 1
        ! runs_installed "$1" || return 0
    done
    echo "primacy: $1 runs the previous version until 'systemctl restart $1'."
}

upgrade() {
    systemctl daemon-reload
    status=0
    for unit in $(units --state=active primacy.service 'primacy@*.service'); do
        is_packaged "$unit" || continue
        config=$(command_of "$unit")
        config=${config#"$program "}
        config=${config#agent }
        "$program" upgrade -c "$config" && continue
        echo "primacy: $unit may still run the previous version. See 'journalctl -u $unit'," \
            "then repeat 'primacy upgrade -c $config'." >&2
        status=1
    done
    for unit in $(units --state=active primacy-proxy.service 'primacy-proxy@*.service'); do
        is_packaged "$unit" || continue
        upgrade_proxy "$unit"
    done
    return $status
}

remove() {
    status=0
    # Proxies stop first, so that their sessions can finish.
    for unit in $(units --all primacy-proxy.service 'primacy-proxy@*.service') \
        $(units --all primacy.service 'primacy@*.service'); do
        is_packaged "$unit" || continue
        systemctl stop "$unit" || status=1
    done
    # Agents stop first, because a leader needs etcd to release its lease.
    for unit in $(units --state=active primacy-etcd.service 'primacy-etcd@*.service'); do
        is_packaged "primacy${unit#primacy-etcd}" || continue
        systemctl stop "$unit" || status=1
    done
    # A later installation must not bring back, at the next boot, a member that has left its cluster.
    for link in /etc/systemd/system/*.wants/primacy.service /etc/systemd/system/*.wants/primacy@*.service \
        /etc/systemd/system/*.wants/primacy-proxy.service /etc/systemd/system/*.wants/primacy-proxy@*.service; do
        if [ -L "$link" ] && is_packaged "${link##*/}"; then
            systemctl disable --quiet "${link##*/}" || status=1
        fi
    done
    return $status
}

case ${1-} in
upgrade | remove) [ ! -d /run/systemd/system ] || "$1" ;;
*) echo "usage: $0 upgrade|remove" >&2 && exit 2 ;;
esac
