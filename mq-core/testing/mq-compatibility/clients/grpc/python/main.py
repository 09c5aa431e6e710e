"""Scenarios of the official gRPC client for Python: main.py HOST:PORT [SCENARIO...].

../README.md has their claims, and the lines that this program exchanges with its driver.
"""

import os
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import consuming
import sending
import transactions
from fixture import Fixture, print_line, read_responses

USUAL_SCENARIOS = {**sending.SCENARIOS, **consuming.SCENARIOS, **transactions.SCENARIOS}
SCENARIOS = {**USUAL_SCENARIOS, "brokers-message-groups": sending.message_groups}


def attempt(address, name):
    """Prints the outcome of the scenario, and returns false if it failed."""
    started = time.monotonic()
    try:
        SCENARIOS[name](Fixture(address, name))
        print_line(f"PASS {name} ({(time.monotonic() - started) * 1000:.0f} ms)")
        return True
    except Exception as failure:
        traceback.print_exc()
        print_line(f"FAIL {name}: {' '.join(repr(failure).split())}")
        return False


def main():
    if len(sys.argv) < 2:
        sys.exit(f"usage: main.py HOST:PORT [SCENARIO...]; scenarios: {' '.join(SCENARIOS)}")
    threading.Thread(target=read_responses, daemon=True).start()
    chosen = sys.argv[2:] or list(USUAL_SCENARIOS)
    with ThreadPoolExecutor(len(chosen)) as pool:
        outcomes = list(pool.map(lambda name: attempt(sys.argv[1], name), chosen))
    # An ordinary exit would wait for the threads of the clients.
    os._exit(0 if all(outcomes) else 1)


if __name__ == "__main__":
    main()
