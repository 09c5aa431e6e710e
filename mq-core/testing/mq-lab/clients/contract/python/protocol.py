"""The driver's lines on stdin and stdout. Django's consumer, which is a process of its own, uses them too."""

import asyncio
import os
from concurrent.futures import Future

from checkback._coroutines import resolve
from checkback._inbox import BaseInbox
from opentelemetry import trace

resumptions = {}
allowed = set()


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


async def obey_test_property(message, is_async, execute):
    body = message.body.decode()
    match message.properties.get("test"):
        case "stop":
            await stop(body, is_async)
        case "fail" if body not in allowed:
            report(body, "failed")
            raise PlannedError("in the handler")
        case "count":
            report(body, "ran")
        case "increment":
            (amount,) = await resolve((await execute("SELECT amount FROM balance")).fetchone())
            await execute(f"UPDATE balance SET amount = {amount + 1}")
        case "trace":
            report(body, f"trace {trace.get_current_span().get_span_context().trace_id:032x}")


def report_deliveries():
    handle = BaseInbox._handle

    async def handle_and_report(inbox, message, handler):
        is_new = await handle(inbox, message, handler)
        report(message.body.decode(), "handled" if is_new else "duplicate")
        return is_new

    BaseInbox._handle = handle_and_report
