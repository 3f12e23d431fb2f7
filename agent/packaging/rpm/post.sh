# shellcheck shell=sh
# The package does not own this directory, so that no removal touches it.
[ -d /var/lib/primacy ] || install -d -o postgres -g postgres /var/lib/primacy
# An agent that cannot switch keeps running the previous version, which is no reason to fail the installation.
/usr/libexec/primacy/units upgrade || :
