"""What the driver needs from a framework. For a synchronous one, the coroutines run in a thread and never suspend."""

import os
from contextlib import asynccontextmanager
from functools import partial

from checkback import (
    AsyncAtLeastOnceConsumer,
    AsyncConsumer,
    AsyncInbox,
    AsyncPublisher,
    AtLeastOnceConsumer,
    BatchHandler,
    Consumer,
    Inbox,
    Publisher,
)
from checkback._coroutines import resolve, run_sync
from checkback.testing import apublished, published
from protocol import add_effects, call_partner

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

    async def consume(self, group, topic, second_topic, shards, isolation, timeout_s, batch, at_least_once, **options):
        if at_least_once:
            return await self.consume_at_least_once(group, topic, timeout_s=timeout_s, **options)

        def add_all(connection, messages):
            adding = add_effects(messages, options["tags"], self.is_async, partial(self.execute, connection))
            return adding if self.is_async else run_sync(adding)

        def add_one(connection, message):
            return add_all(connection, [message])

        handlers = {topic: BatchHandler(add_all, batch) if batch else add_one}
        if second_topic:
            handlers[second_topic] = add_one
        inbox = (AsyncInbox if self.is_async else Inbox)(
            {number: shard.begin for number, shard in enumerate(shards)} or self.begin,
            group,
            shard=(lambda message: int(message.body) % len(shards)) if shards else None,
            isolation=isolation,
            timeout_s=timeout_s,
        )
        return await self.started((AsyncConsumer if self.is_async else Consumer)(inbox, handlers, **options))

    async def consume_at_least_once(self, group, topic, **options):
        def call(message):
            calling = call_partner(message, options["tags"], self.is_async)
            return calling if self.is_async else run_sync(calling)

        consumer_type = AsyncAtLeastOnceConsumer if self.is_async else AtLeastOnceConsumer
        return await self.started(consumer_type(group, {topic: call}, **options))

    async def started(self, consumer):
        if self.is_async:
            await consumer.start()
        return consumer

    async def published(self):
        async with enter(self.begin()) as connection:
            return await resolve((apublished if self.is_async else published)(connection))
