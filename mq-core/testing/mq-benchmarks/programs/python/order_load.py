"""A psycopg service for `make bench ARGS=languages`. Each transaction inserts an order and publishes its id.

The arguments are the database's URL, the producer group and the number of threads. It reads and prints the lines that
bench-spring's OrderLoad.java describes, but only runs at full load.
"""

import itertools
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
from checkback import Publisher


def unix_micros():
    return time.time_ns() // 1000


def place_orders(connection, publisher, order_ids, end):
    """Returns a line for each commit."""
    lines = []
    while time.monotonic() < end:
        order_id = next(order_ids)
        began = unix_micros()
        with connection.transaction():
            connection.execute("INSERT INTO orders (id, amount) VALUES (%s, 100)", [order_id])
            publisher.publish(connection, "ORDER_PAID", str(order_id).encode())
            commit_began = unix_micros()
        ended = unix_micros()
        lines.append(f"{order_id} {commit_began} {ended - began} {ended - commit_began}")
    return lines


def main(url, group, workers):
    publisher = Publisher(group)
    connections = [psycopg.connect(url, autocommit=True) for _ in range(int(workers))]
    threads = ThreadPoolExecutor(len(connections))
    print("ready", unix_micros(), flush=True)
    for command in sys.stdin:
        _, first_id, rate, warmup_seconds, seconds = command.split()
        assert rate == "0", "this service only runs at full load"
        order_ids = itertools.count(int(first_id))
        begin = time.monotonic() + float(warmup_seconds)
        end = begin + float(seconds)
        running = [threads.submit(place_orders, connection, publisher, order_ids, end) for connection in connections]
        for event, at in [("begin", begin), ("end", end)]:
            time.sleep(max(0, at - time.monotonic()))
            print(event, unix_micros(), flush=True)
        lines = [line for worker in running for line in worker.result()]
        print(*lines, "done", sep="\n", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
