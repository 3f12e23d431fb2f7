# shellcheck shell=sh
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl --system daemon-reload || :
fi
