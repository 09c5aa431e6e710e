"""The variants `psycopg` and `psycopg-async`."""

from contextlib import asynccontextmanager

import psycopg
from checkback._coroutines import resolve
from database import PSYCOPG_OPTIONS, Database, enter


class PsycopgDatabase(Database):
    autocommit_advice = "with connection.transaction():"

    def __init__(self, url):
        self.url = url

    def begin(self, autocommit=False):
        return psycopg.connect(self.url, autocommit=autocommit, **PSYCOPG_OPTIONS)

    def begin_lazily(self):
        return self.begin()

    def autocommit(self):
        return self.begin(autocommit=True)

    async def transaction(self, statements):
        # This follows the advice of the error for autocommit mode. The other mode has the cases `first-*`.
        async with enter(self.autocommit()) as connection, enter(connection.transaction()):
            await statements(connection)

    async def execute(self, connection, statement):
        return await resolve(connection.execute(statement))

    def savepoint(self, connection):
        return connection.transaction()

    def roll_back(self, connection):
        raise psycopg.Rollback

    def wrong_argument(self, connection):
        return connection.cursor()


class AsyncPsycopgDatabase(PsycopgDatabase):
    is_async = True

    @asynccontextmanager
    async def begin(self, autocommit=False):
        connection = await psycopg.AsyncConnection.connect(self.url, autocommit=autocommit, **PSYCOPG_OPTIONS)
        async with connection:
            yield connection
