#!/bin/busybox sh
# shellcheck shell=dash
# The init process of the QEMU guest. It runs a single-member cluster against the kernel's softdog, and writes its
# progress to the kernel log, where it gets the same timestamps as softdog's messages.

/bin/busybox --install -s /bin
export PATH=/usr/local/bin:/bin TZ=UTC LANG=C HOME=/run/db
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mkdir /dev/shm
mount -t tmpfs shm /dev/shm
mount -t tmpfs run /run
mount -t cgroup2 cgroup /sys/fs/cgroup
ip link set lo up

ttl=5

say() { echo "<2>lab: $*" > /dev/kmsg; }

fail() {
    say "FAILED $*"
    tail -n 30 /run/agent.log /run/db/data.run/guard.log /run/db/data.run/postgres.log
    poweroff -f
}

# Waits up to 120 s for a command to succeed.
await() {
    for _ in $(seq 240); do
        "$@" > /dev/null 2>&1 && return
        sleep 0.5
    done
    fail "timed out waiting for: $*"
}

as_postgres() { /usr/local/bin/setpriv --reuid=postgres --regid=postgres --clear-groups "$@"; }
is_primary() { wget -q -O /dev/null http://127.0.0.1:8008/primary 2> /dev/null; }
watchdog_is() { [ "$(cat /sys/class/watchdog/watchdog0/state)" = "$1" ]; }
guard_pid() { grep -l -- '--run-di[r]' /proc/[0-9]*/cmdline 2> /dev/null | cut -d/ -f3; }

load_softdog() {
    rmmod softdog 2> /dev/null
    insmod /modules/softdog.ko* "$@" || fail "could not load softdog $*"
    chown postgres /dev/watchdog
}

start_agent() {
    (
        echo 0 > /sys/fs/cgroup/primacy/cgroup.procs
        ulimit -r 1
        ulimit -l unlimited
        exec /usr/local/bin/setpriv --reuid=postgres --regid=postgres --clear-groups primacy agent /run/primacy.yml
    ) >> /run/agent.log 2>&1 &
    agent=$!
}

start_primary() {
    start_agent
    await is_primary
    await watchdog_is active
}

stop_agent() {
    kill "$agent"
    wait "$agent"
}

# The guest must outlive several leases, with the watchdog in the given state at the end.
survive() {
    sleep $((ttl * 3))
    watchdog_is "$2" || fail "$1: the watchdog is not $2"
    say "survived $1"
}

mkdir /run/db /sys/fs/cgroup/primacy
chown -R postgres:postgres /run/db /sys/fs/cgroup/primacy
cat > /run/primacy.yml << EOF
scope: guest
name: guest
restapi: {listen: '127.0.0.1:8008'}
etcd3: {host: '127.0.0.1:2379'}
watchdog: {mode: required}
bootstrap:
  dcs: {ttl: $ttl}
postgresql:
  listen: 127.0.0.1:5432
  data_dir: /run/db/data
  bin_dir: $(cat /etc/bin_dir)
  pg_hba: [local all all trust]
  parameters: {shared_buffers: 16MB, unix_socket_directories: /run/db}
  authentication:
    superuser: {username: postgres, password: guest}
    replication: {username: replicator, password: guest}
EOF
etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380 > /run/etcd.log 2>&1 &
await etcdctl get /
# A standby would count ttl from these moments.
etcdctl watch /service/guest/primacy/beat | while read -r line; do
    [ "$line" != PUT ] || say heartbeat
done &
insmod /modules/watchdog.ko* 2> /dev/null
say "kernel $(uname -r)"

load_softdog nowayout=1
start_agent
await grep 'cannot be disabled once opened' /run/agent.log
survive nowayout inactive
if is_primary; then fail "nowayout: the member became primary without its required watchdog"; fi
stop_agent

# softdog only logs its expiry here, so that the guest can go on to the other trials.
load_softdog soft_noboot=1
start_primary
sleep 3
kill -KILL "$agent"
sleep 2
say "guard killed"
kill -KILL "$(guard_pid)"
sleep 0.5
if pidof postgres; then fail "killed: PostgreSQL has survived its guard"; fi
sleep $((ttl * 2))
start_primary
stop_agent
await watchdog_is inactive

load_softdog
start_primary
survive renewal active

kill -STOP "$agent"
survive fencing inactive
if pidof postgres; then fail "fencing: PostgreSQL still runs"; fi
kill -CONT "$agent"
await is_primary
await watchdog_is active

as_postgres primacy pause -c /run/primacy.yml || fail "could not pause"
await watchdog_is inactive
kill -STOP "$agent"
survive maintenance inactive
kill -CONT "$agent"
as_postgres primacy resume -c /run/primacy.yml || fail "could not resume"
await is_primary
await watchdog_is active

stop_agent
survive shutdown inactive

# The last trial runs with the upgraded guard, and so also shows that it still controls the device.
start_primary
cp /usr/local/bin/primacy /usr/local/bin/new
echo >> /usr/local/bin/new
mv /usr/local/bin/new /usr/local/bin/primacy
primacy upgrade -c /run/primacy.yml | grep 'agent and guard' || fail "could not upgrade"
sleep $((ttl * 2))
survive upgrade active

while sleep 0.05; do
    echo "SELECT 'committed' FROM pg_current_xact_id();"
done | as_postgres "$(cat /etc/bin_dir)/psql" -XAtq -h /run/db | while read -r line; do say "$line"; done &
sleep 3
say "guard frozen"
kill -STOP "$(guard_pid)" "$agent"
sleep $((ttl * 3))
fail "the guest was not reset"
