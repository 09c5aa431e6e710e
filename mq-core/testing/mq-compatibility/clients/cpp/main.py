"""Scenarios of the official C++ client 2 against a name server: main.py HOST:PORT [scenario...].

The PyPI package `rocketmq` brings that client as a binary; old Python, PHP and Go 1 clients wrap the same one.

Prints "PASS name" or "FAIL name: reason" for each, and "ABSENT name: reason" for what this client cannot do; the exit
status is 1 when one failed. The broker must keep the delay levels "1s 2s 3s ...".

The clients sign with MQ_ACCESS_KEY and MQ_SECRET_KEY if these are set. This client has no TLS.
"""

import functools
import multiprocessing
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor

import consuming
import sending
import transactions
from fixture import Absent, Fixture

SCENARIOS = {**sending.SCENARIOS, **consuming.SCENARIOS, **transactions.SCENARIOS}


def attempt(name_server, name):
    """Returns the line with the outcome of the scenario."""
    started = time.monotonic()
    fixture = Fixture(name_server, name)
    try:
        SCENARIOS[name](fixture)
        return f"PASS {name} ({(time.monotonic() - started) * 1000:.0f} ms)"
    except Absent as reason:
        return f"ABSENT {name}: {reason}"
    except Exception as failure:
        traceback.print_exc()
        return f"FAIL {name}: {failure!r}"
    finally:
        fixture.close()


def main():
    if len(sys.argv) < 2:
        sys.exit(f"usage: main.py NAME_SERVER [scenario...]; scenarios: {' '.join(SCENARIOS)}")
    chosen = sys.argv[2:] or list(SCENARIOS)
    # In parallel, because most scenarios mostly wait. Each has its own process: all producers and consumers
    # of a process share one client inside the binary, which is not made for several threads that start them.
    with ProcessPoolExecutor(len(chosen), multiprocessing.get_context("spawn")) as pool:
        outcomes = list(pool.map(functools.partial(attempt, sys.argv[1]), chosen))
    # Only this process prints, because the lines of several processes can interleave.
    print("\n".join(outcomes))
    sys.exit(1 if any(outcome.startswith("FAIL") for outcome in outcomes) else 0)


if __name__ == "__main__":
    main()
