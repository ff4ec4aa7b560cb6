"""psycopg 3, psycopg2, asyncpg and SQLAlchemy for ../drivers.ts."""
import asyncio
import sys

driver, url = sys.argv[1:]
insert = "insert into kept values (%s) returning n"


def psycopg3():
    from psycopg_pool import ConnectionPool

    pool = ConnectionPool(url, min_size=1, open=True, check=ConnectionPool.check_connection)

    def ask(n):
        with pool.connection() as connection:
            return connection.execute(insert, [n], prepare=True).fetchone()[0], connection.info.backend_pid

    return ask


def psycopg2():
    from sqlalchemy import create_engine

    engine = create_engine("postgresql+psycopg2:" + url.split(":", 1)[1], pool_pre_ping=True)

    def ask(n):
        with engine.begin() as connection:
            return connection.exec_driver_sql(insert, (n,)).scalar(), connection.connection.get_backend_pid()

    return ask


def asyncpg():
    from asyncpg import create_pool

    loop = asyncio.new_event_loop()
    pool = loop.run_until_complete(create_pool(url, min_size=1, max_size=1, loop=loop))

    async def ask(n):
        async with pool.acquire() as connection:
            return await connection.fetchval(insert % "$1", n), connection.get_server_pid()

    return lambda n: loop.run_until_complete(ask(n))


ask = globals()[driver]()
for line in sys.stdin:
    print(*ask(int(line)), flush=True)
