#!/bin/sh
# The lab's client for libpq: client.sh MODE QUERY. See tests/src/cases/proxy/drivers.rs.

while [ "$1" = follow ]; do
    printf '%s\n' '\echo connected' "$2 \\watch 0.01" | psql -XAtqw
    echo "lost: psql has exited"
done
for _ in 1 2 3; do
    psql -XAtqw -c "\\! (sleep 1; kill -INT \$PPID) &" -c "$2" 2>&1 | grep 'due to user request' && echo cancelled
done
