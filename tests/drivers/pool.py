"""An application with psycopg's pool: pool.py CONNINFO QUERY. See tests/src/application/mod.rs."""

import os
import sys
import threading
import time

import psycopg
from psycopg_pool import ConnectionPool

WORKERS = int(os.environ.get("WORKERS", "0"))


def main(conninfo: str, query: str) -> None:
    options = {"prepare_threshold": None} if "UNPREPARED" in os.environ else {}
    pool = ConnectionPool(conninfo, min_size=10, open=True, kwargs=options)
    pool.wait(120)
    for _ in range(1, WORKERS):
        threading.Thread(target=work, args=(pool, query)).start()
    work(pool, query)


def work(pool: ConnectionPool, query: str) -> None:
    while True:
        start = time.monotonic_ns()
        try:
            with pool.connection() as connection:
                rows = connection.execute(query).fetchall()
            end = time.monotonic_ns()
            report(f"commit {end} {end - start} {rows[0][0]}")
        except psycopg.Error as error:
            report(f"failed: {error}")
        if not WORKERS:
            time.sleep(0.01)


def report(line: str) -> None:
    # A single write keeps the pool's log messages out of the line.
    os.write(sys.stdout.fileno(), (line + "\n").encode())


main(*sys.argv[1:])
