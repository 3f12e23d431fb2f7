"""The lab's client for psycopg and asyncpg: client.py DRIVER MODE QUERY. See tests/src/cases/proxy/drivers.rs."""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable

import asyncpg
import psycopg

Session = Callable[[str], Awaitable[object]]
PREPARES: bool = "UNPREPARED" not in os.environ


async def with_psycopg() -> Session:
    connection = await psycopg.AsyncConnection.connect(autocommit=True)
    if not PREPARES:
        connection.prepare_threshold = None

    async def fetch(query: str) -> object:
        cursor = await connection.execute(query)
        return (await cursor.fetchall())[0][0]

    return fetch


async def with_asyncpg() -> Session:
    if PREPARES:
        return (await asyncpg.connect()).fetchval
    connection = await asyncpg.connect(statement_cache_size=0)

    async def fetch(query: str) -> object:
        # Parsing and executing are separate round trips, which need the same server connection.
        async with connection.transaction():
            return await connection.fetchval(query)

    return fetch


async def cancel(session: Session, query: str) -> None:
    try:
        await asyncio.wait_for(session(query), 1)
    except TimeoutError:
        print(await session("SELECT 'cancelled'"))


async def follow(session: Session, query: str) -> None:
    print("connected")
    try:
        while True:
            print(await session(query))
    except (OSError, psycopg.Error, asyncpg.PostgresError, asyncpg.InterfaceError) as error:
        print("lost:", error)


async def main(driver: str, mode: str, query: str) -> None:
    connect = {"psycopg": with_psycopg, "asyncpg": with_asyncpg}[driver]
    while mode == "follow":
        await follow(await connect(), query)
    for _ in range(3):
        await cancel(await connect(), query)


asyncio.run(main(*sys.argv[1:]))
