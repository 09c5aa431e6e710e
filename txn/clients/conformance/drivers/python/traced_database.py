"""The variants `psycopg-traced` and `psycopg-async-traced`: two agents wrap each connection in a proxy.

Neither agent has a key or a server, so they report nothing.
"""

import elasticapm
import newrelic.agent
import psycopg_database

newrelic.agent.initialize()
elasticapm.instrument()


class TwoProxies:
    async def insert_order(self, connection, key):
        assert hasattr(connection.__wrapped__, "__wrapped__"), "both agents must wrap the connection"
        await super().insert_order(connection, key)


class PsycopgDatabase(TwoProxies, psycopg_database.PsycopgDatabase):
    pass


class AsyncPsycopgDatabase(TwoProxies, psycopg_database.AsyncPsycopgDatabase):
    pass
