"""What the driver needs from a framework. For a synchronous one, the coroutines run in a thread and never suspend."""

import os
from contextlib import asynccontextmanager
from functools import partial

from checkback import AsyncConsumer, AsyncInbox, AsyncPublisher, Consumer, Inbox, Publisher
from checkback._coroutines import resolve, run_sync
from checkback.testing import apublished, published
from protocol import obey_test_property

# A failed message comes again within a test's patience, and the outage test needs renewals.
INVISIBLE_S = 5
PSYCOPG_OPTIONS = {"sslmode": "disable"} | ({"prepare_threshold": None} if "DRIVER_NO_PREPARE" in os.environ else {})


@asynccontextmanager
async def enter(block):
    # The proxy of a tracing agent has the methods of both kinds of block.
    if hasattr(block.__class__, "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


class Database:
    is_async = False

    def publisher(self, group):
        return AsyncPublisher(group) if self.is_async else Publisher(group)

    async def transaction(self, statements):
        async with enter(self.begin()) as connection:
            await statements(connection)

    async def insert_order(self, connection, key):
        await self.execute(connection, f"INSERT INTO orders VALUES ('{key}')")

    async def consume(self, group, topic, shards, isolation, **options):
        async def add_effect(connection, message):
            await obey_test_property(message, self.is_async, partial(self.execute, connection))
            await self.execute(connection, f"INSERT INTO effects VALUES ('{message.body.decode()}')")

        inbox = (AsyncInbox if self.is_async else Inbox)(
            {number: shard.begin for number, shard in enumerate(shards)} or self.begin,
            group,
            shard=(lambda message: int(message.body) % len(shards)) if shards else None,
            isolation=isolation,
        )
        if self.is_async:
            consumer = AsyncConsumer(inbox, {topic: add_effect}, **options)
            await consumer.start()
            return consumer
        handlers = {topic: lambda *arguments: run_sync(add_effect(*arguments))}
        return Consumer(inbox, handlers, **options)

    async def published(self):
        async with enter(self.begin()) as connection:
            return await resolve((apublished if self.is_async else published)(connection))
