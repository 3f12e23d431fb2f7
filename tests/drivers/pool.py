"""An application with psycopg's pool: pool.py CONNINFO QUERY. See tests/src/application/mod.rs."""

import contextlib
import os
import random
import sys
import threading
import time
from collections.abc import Iterator

import psycopg
from psycopg_pool import ConnectionPool

WORKERS = int(os.environ.get("WORKERS", "0"))
CANCEL_SECONDS = int(os.environ.get("CANCEL_MS", "0")) / 1000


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
            with pool.connection() as connection, cancelled_at_random(connection):
                rows = connection.execute(query).fetchall()
                connection.commit()
            end = time.monotonic_ns()
            report(f"commit {end} {end - start} {rows[0][0]}")
        except psycopg.Error as error:
            report(f"failed: {error}")
        if not WORKERS:
            time.sleep(0.01)


@contextlib.contextmanager
def cancelled_at_random(connection: psycopg.Connection) -> Iterator[None]:
    def cancel() -> None:
        with contextlib.suppress(psycopg.Error):
            connection.cancel_safe(timeout=2)

    if not CANCEL_SECONDS:
        yield
        return
    timer = threading.Timer(random.uniform(0, CANCEL_SECONDS), cancel)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()


def report(line: str) -> None:
    # A single write keeps the pool's log messages out of the line.
    os.write(sys.stdout.fileno(), (line + "\n").encode())


main(*sys.argv[1:])
