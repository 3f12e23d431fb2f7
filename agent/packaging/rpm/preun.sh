# shellcheck shell=sh
# The argument is the number of versions that remain installed: 1 in an upgrade.
if [ "$1" = 0 ]; then
    /usr/libexec/primacy/units remove
fi
