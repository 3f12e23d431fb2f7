# shellcheck shell=sh
# Builds an image archive from files of this machine, with their libraries and BusyBox. No registry is needed.
# Arguments: the archive, the image's name, the PATH in the image, and the files. SOURCE=TARGET copies one to another path.
set -eu
archive=$1 name=$2 path=$3
shift 3
work=$archive.d root=$archive.d/root
trap 'rm -rf "$work"' EXIT
umask 022

mkdir -p "$root/etc" "$root/var/run"
for directory in bin sbin lib lib64; do
    mkdir -p "$root/usr/$directory"
    ln -s usr/$directory "$root/$directory"
done
for file in "$(command -v busybox)=/usr/bin/busybox" "$@"; do
    mkdir -p "$(dirname "$root${file#*=}")"
    # Debian's Python has a dangling link.
    cp -RLT --preserve=mode,timestamps "${file%%=*}" "$root${file#*=}" || [ -d "$root${file#*=}" ]
done
# PostgreSQL's JIT compiler would double the size.
rm -rf "$root"/usr/lib/postgresql/*/lib/llvmjit* "$root"/usr/lib/postgresql/*/lib/bitcode
find "$root" -type f \( -perm -u=x -o -name '*.so' \) -print0 | xargs -0 ldd 2> /dev/null |
    sed -n 's|^\t[^/]*\(/[^ ]*\) (0x.*|\1|p' | grep -v "^$root" | sort -u | while read -r library; do
    install -D "$library" "$root$library"
done
for program in $(busybox --list); do
    [ -e "$root/usr/bin/$program" ] || ln -s busybox "$root/usr/bin/$program"
done
echo 'postgres:x:999:999::/var/lib/postgresql:/bin/sh' > "$root/etc/passwd"
echo 'postgres:x:999:' > "$root/etc/group"
chmod -R a+rX "$root"

tar -C "$root" --owner=0 --group=0 -cf "$work/layer.tar" .
digest=$(openssl dgst -sha256 -r "$work/layer.tar" | cut -c -64)
printf '{"os": "linux", "architecture": "%s", "config": {"Env": ["PATH=%s"], "Cmd": ["catatonit", "-P"]},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$path" "$digest" > "$work/config.json"
printf '[{"RepoTags": ["%s"], "Config": "config.json", "Layers": ["layer.tar"]}]' "$name" > "$work/manifest.json"
tar -C "$work" -cf "$archive" manifest.json config.json layer.tar
