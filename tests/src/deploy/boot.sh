# shellcheck shell=sh
# Boots a deployment host. It runs in a mount namespace of its own, so that no mount outlives the host.
# Arguments: the host's directory, the root image, the shared directory, the cgroup, the network namespace.
set -eu

echo $$ > "$4/cgroup.procs"
mount -t overlay overlay -o "lowerdir=$2,upperdir=$1/upper,workdir=$1/work" "$1/root"
# A private /run takes the locks and directories that systemd-nspawn would leave behind when it is killed.
exec 8< "/run/netns/$5"
mount -t tmpfs tmpfs /run
SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=passive \
    --directory="$1/root" --machine="$5" --hostname="${1##*/}" --network-namespace-path=/proc/self/fd/8 \
    --bind-ro="$3:/mnt" --resolv-conf=off --timezone=off --link-journal=no
