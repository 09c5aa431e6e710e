"""A psycopg consumer for `make bench ARGS=languages`. It takes the flags and two commands of the contract's drivers."""

import argparse
import sys

import checkback
from psycopg_pool import ConnectionPool


def add_effect(connection, message):
    connection.execute("INSERT INTO effects VALUES (%s)", [message.body.decode()])


def add_effects(connection, messages):
    connection.execute("INSERT INTO effects SELECT unnest(%s::text[])", [[it.body.decode() for it in messages]])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for flag in ("--database", "--broker", "--topic"):
        parser.add_argument(flag, required=True)
    flags, _ = parser.parse_known_args()
    consumers = []
    with ConnectionPool(flags.database, min_size=5) as pool:
        print("ready", flush=True)
        for command, key, *options in map(str.split, sys.stdin):
            if command == "consume":
                handlers = {flags.topic: checkback.BatchHandler(add_effects) if options else add_effect}
                inbox = checkback.Inbox(pool.connection, key)
                consumers.append(checkback.Consumer(inbox, handlers, broker=checkback.Broker(flags.broker)))
            else:
                consumers.pop().close()
            print(key, "done", flush=True)


if __name__ == "__main__":
    main()
