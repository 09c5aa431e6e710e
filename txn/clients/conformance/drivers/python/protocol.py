"""The driver's lines on stdin and stdout. Django's consumer, which is a process of its own, uses them too."""

import asyncio
import logging
import os
import time
from collections import Counter
from concurrent.futures import Future
from contextlib import suppress

from checkback import PermanentError, RetryAfter
from checkback._coroutines import resolve
from opentelemetry import trace

resumptions = {}
allowed = set()
runs = Counter()


class PlannedError(Exception):
    pass


def report(key, outcome):
    # One write keeps the lines of several threads apart.
    os.write(1, (" ".join(f"{key} {outcome}".split()) + "\n").encode())


def read_commands(run):
    # A daemon thread that holds the lock of `sys.stdin` can abort the interpreter's shutdown.
    for line in os.fdopen(0):
        command, key, *words = line.split()
        if command == "allow":
            allowed.add(key)
        elif command == "resume" and key in resumptions and not resumptions[key].done():
            resumptions[key].set_result(None)
        run(command, key, words)
    # A normal exit would wait for stopped threads.
    os._exit(0)


async def stop(key, is_async):
    resumed = resumptions.setdefault(key, Future())
    report(key, "stopped")
    return await asyncio.wrap_future(resumed) if is_async else resumed.result()


def name_of(message, tags):
    # The name shows which handler ran.
    return message.body.decode() + (f"-by-{tags}" if tags else "")


async def call_partner(message, tags, is_async):
    await obey_test_property(message, name_of(message, tags), 1, is_async, execute=None)


async def add_effects(messages, tags, is_async, execute):
    for message in messages:
        await obey_test_property(message, name_of(message, tags), len(messages), is_async, execute)
    await execute("INSERT INTO effects VALUES " + ", ".join(f"('{name_of(message, tags)}')" for message in messages))
    for statement in filter(None, messages[0].properties.get("finally", "").split(";")):
        with suppress(Exception):
            await execute(statement)


async def obey_test_property(message, body, batch_size, is_async, execute):
    match message.properties.get("test"):
        case "size":
            report(body, f"size {batch_size}")
        case "conflict":
            runs[body] += 1
            if runs[body] == 3:
                await stop(body, is_async)
            await execute("UPDATE balance SET amount = amount + 1")
        case "stop":
            await stop(body, is_async)
        case "slow":
            await asyncio.sleep(2) if is_async else time.sleep(2)
        case "fail" if body not in allowed:
            report(body, "failed")
            raise PlannedError("in the handler")
        case "fail-once" if message.delivery_attempt == 1:
            raise PlannedError("in the handler")
        case "retry-after":
            report(body, f"attempt {message.delivery_attempt}")
            if body not in allowed:
                raise RetryAfter(1)
        case "permanent" if body not in allowed:
            report(body, "failed")
            raise PermanentError("the order is invalid")
        case "idempotency-key":
            report(body, f"key {message.idempotency_key}")
        case "count":
            report(body, "ran")
        case "increment":
            (amount,) = await resolve((await execute("SELECT amount FROM balance")).fetchone())
            await execute(f"UPDATE balance SET amount = {amount + 1}")
        case "trace":
            report(body, f"trace {trace.get_current_span().get_span_context().trace_id:032x}")


def report_deliveries():
    def report_outcome(record):
        if hasattr(record, "checkback_outcome"):
            report(record.checkback_message.body.decode(), record.checkback_outcome)
        return record.levelno > logging.DEBUG

    logging.getLogger("checkback").setLevel(logging.DEBUG)
    logging.getLogger("checkback").addFilter(report_outcome)
