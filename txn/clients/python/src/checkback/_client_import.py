"""Imports the official client without closing the application's log handlers.

The client calls `logging.config.dictConfig` when it is imported, and that closes every handler that `logging` knows.
See findings/rocketmq-python-import-closes-log-handlers.sh.
"""

import importlib
import logging


def _import_client() -> None:
    # `logging` has no public access to its two registries of handlers.
    handlers = vars(logging)["_handlerList"]
    handlers_by_name = vars(logging)["_handlers"]
    saved = list(handlers)
    saved_by_name = dict(handlers_by_name)
    handlers.clear()
    try:
        importlib.import_module("rocketmq")
    finally:
        handlers[:0] = saved
        handlers_by_name.update(saved_by_name)


_import_client()
