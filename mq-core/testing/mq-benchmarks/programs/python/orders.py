"""The Python service of `make bench ARGS=orders`. src/orders/contender.rs describes its flags and commands."""

import argparse
import asyncio
import json
import logging
import secrets
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from typing import Protocol

import checkback
import procrastinate
from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool

TOPIC = "ORDER_PAID"
GROUP = "receipts"
INSERT_RECEIPT = "INSERT INTO receipts (id) VALUES (%s)"
# These are for a library's own statements.
SPARE_CONNECTIONS = 4


class Queue(Protocol):
    """Takes an order from its payment to its receipt."""

    async def publish(self, connection: AsyncConnection, order: int, text: str, key: str | None) -> None: ...

    def handlers(self) -> AbstractAsyncContextManager[None]: ...


def order_of(message: checkback.Message) -> int:
    return int(json.loads(message.body)["order"])


async def handle(connection: AsyncConnection, message: checkback.Message) -> None:
    await connection.execute(INSERT_RECEIPT, [order_of(message)])


def handle_in_thread(connection: Connection, message: checkback.Message) -> None:
    connection.execute(INSERT_RECEIPT, [order_of(message)])


async def handle_batch(connection: AsyncConnection, messages: list[checkback.Message]) -> None:
    await connection.execute("INSERT INTO receipts (id) SELECT unnest(%s::bigint[])", [list(map(order_of, messages))])


class CheckbackQueue:
    """Checkback with its default settings."""

    def __init__(self, flags: argparse.Namespace, pool: AsyncConnectionPool, thread_pool: ConnectionPool) -> None:
        self.flags = flags
        self.pool = pool
        self.thread_pool = thread_pool
        self.publisher = checkback.AsyncPublisher()

    async def publish(self, connection: AsyncConnection, order: int, text: str, key: str | None) -> None:
        await self.publisher.publish(connection, TOPIC, {"order": order, "text": text}, keys=str(order), order_key=key)

    @asynccontextmanager
    async def handlers(self) -> AsyncIterator[None]:
        broker, workers = checkback.Broker(self.flags.broker), self.flags.workers
        if self.flags.way == "threads":
            inbox = checkback.Inbox(self.thread_pool.connection, GROUP)
            with checkback.Consumer(inbox, {TOPIC: handle_in_thread}, broker=broker, concurrency=workers):
                yield
        else:
            async_inbox = checkback.AsyncInbox(self.pool.connection, GROUP)
            handler = checkback.BatchHandler(handle_batch) if self.flags.way == "batches" else handle
            async with checkback.AsyncConsumer(async_inbox, {TOPIC: handler}, broker=broker, concurrency=workers):
                yield


class ProcrastinateQueue:
    """Procrastinate with asynchronous tasks. It gets our pool, because its own checks a connection before each use.

    A task cannot complete its job in its own transaction, so the job may run again. A unique index makes its receipt
    idempotent, and that receipt is a single statement in autocommit mode.
    """

    def __init__(self, flags: argparse.Namespace, pool: AsyncConnectionPool) -> None:
        self.workers = flags.workers
        self.pool = pool
        # It warns of an app in the main module, which only a worker in another process could not import.
        logging.getLogger("procrastinate.blueprints").setLevel(logging.ERROR)
        self.app = procrastinate.App(connector=procrastinate.PsycopgConnector())
        self.task = self.app.task(name="write_receipt")(self.write_receipt)

    async def open(self) -> None:
        await self.app.open_async(self.pool)
        await self.app.schema_manager.apply_schema_async()
        async with self.pool.connection() as connection:
            await connection.execute("CREATE UNIQUE INDEX ON receipts (id)")

    async def write_receipt(self, order: int, text: str) -> None:
        async with self.pool.connection() as connection:
            await connection.execute(INSERT_RECEIPT + " ON CONFLICT DO NOTHING", [order])

    async def publish(self, connection: AsyncConnection, order: int, text: str, key: str | None) -> None:
        await self.task.configure(connection=connection, lock=key).defer_async(order=order, text=text)

    @asynccontextmanager
    async def handlers(self) -> AsyncIterator[None]:
        worker = asyncio.create_task(self.app.run_worker_async(concurrency=self.workers, install_signal_handlers=False))
        yield
        worker.cancel()
        with suppress(asyncio.CancelledError):
            await worker


async def pay_all(flags: argparse.Namespace, pool: AsyncConnectionPool, queue: Queue, count: int, rate: int) -> None:
    text = secrets.token_urlsafe(flags.body_bytes)[: flags.body_bytes]
    orders = iter(range(count))
    began = time.monotonic()

    async def pay() -> None:
        for order in orders:
            if rate:
                await asyncio.sleep(began + order / rate - time.monotonic())
            async with pool.connection() as connection, connection.transaction():
                await connection.execute("INSERT INTO payments (id, cents) VALUES (%s, 100)", [order])
                await queue.publish(connection, order, text, str(order % flags.keys) if flags.keys else None)

    await asyncio.gather(*(pay() for _ in range(flags.writers)))


async def serve(flags: argparse.Namespace, pool: AsyncConnectionPool, queue: Queue) -> None:
    print("ready", flush=True)
    running = AsyncExitStack()
    while line := await asyncio.to_thread(sys.stdin.readline):
        match line.split():
            case ["pay", count, rate]:
                await pay_all(flags, pool, queue, int(count), int(rate))
            case ["start"]:
                await running.enter_async_context(queue.handlers())
            case ["stop"]:
                await running.aclose()
            case _:
                raise ValueError(f"unknown command: {line}")
        print("done", flush=True)


async def main(flags: argparse.Namespace) -> None:
    size = flags.writers + flags.workers + SPARE_CONNECTIONS
    is_peer = flags.way == "peer"

    async def configure(connection: AsyncConnection) -> None:
        await connection.set_autocommit(is_peer)

    async with AsyncConnectionPool(flags.database, min_size=size, configure=configure) as pool:
        await pool.wait()
        if is_peer:
            peer = ProcrastinateQueue(flags, pool)
            await peer.open()
            await serve(flags, pool, peer)
        else:
            # This pool connects only when it is used.
            with ConnectionPool(flags.database, min_size=0, max_size=flags.workers + SPARE_CONNECTIONS) as thread_pool:
                await serve(flags, pool, CheckbackQueue(flags, pool, thread_pool))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--way", "--database", "--broker"):
        parser.add_argument(name)
    for name in ("--writers", "--workers", "--body-bytes", "--keys"):
        parser.add_argument(name, type=int, required=True)
    asyncio.run(main(parser.parse_args()))
