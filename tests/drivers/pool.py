"""An application with psycopg's pool: pool.py CONNINFO QUERY. See tests/src/application/mod.rs."""

import sys
import time

import psycopg
from psycopg_pool import ConnectionPool


def main(conninfo: str, query: str) -> None:
    pool = ConnectionPool(conninfo, min_size=10, open=True)
    pool.wait(120)
    while True:
        try:
            with pool.connection() as connection:
                rows = connection.execute(query).fetchall()
            report(f"commit {time.monotonic_ns()} {rows[0][0]}")
        except psycopg.Error as error:
            report(f"failed: {error}")
        time.sleep(0.01)


def report(line: str) -> None:
    # A single write keeps the pool's log messages out of the line.
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


main(*sys.argv[1:])
