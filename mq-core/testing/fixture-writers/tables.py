"""Writes one engine's fixture of the checkback_* tables, which txn/txn-commands/tests/it/upgrade.rs continues.

    python tables.py PROGRAMS [URL]

PROGRAMS is the directory with the release's `mq`. URL names an empty database of PostgreSQL or MariaDB, such as
postgres://USER@127.0.0.1/NAME or mysql://USER@127.0.0.1/NAME. Without it, the script writes SQLite's fixture. It needs
the release's Python library, SQLAlchemy, and psycopg or PyMySQL.

Each message has one key, which says what becomes of it.
"""

import json
import secrets
import sys
import time
from datetime import timedelta
from uuid import UUID

from release import Release, eventually, stop
from sqlalchemy import create_engine, inspect, text

from checkback import Inbox, Message, Publisher

TOPIC = "ORDER_PAID"
DRIVERS = {"postgres": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": "sqlite"}
DAY_MS = 24 * 3600 * 1000
DELAY = timedelta(milliseconds=500)
MAX_MESSAGE_BYTES = 1024


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Service:
    """A service in Python, with its database."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.engine, rest = url.split(":", 1)
        self.database = create_engine(f"{DRIVERS[self.engine]}:{rest}")

    def execute(self, sql: str, **parameters: object) -> None:
        with self.database.begin() as connection:
            connection.execute(text(sql), parameters)

    def select(self, sql: str) -> list:
        with self.database.begin() as connection:
            return list(connection.execute(text(sql)))

    def wait_for_rows(self, count: int, rows: str) -> None:
        eventually(f"there are {count} rows in {rows}", lambda: len(self.select(f"SELECT 1 FROM {rows}")) == count)

    def publish(self, key: str, body: bytes | str = "paid", group: str = "default", **options) -> None:
        with self.database.begin() as connection:
            Publisher(group).publish(connection, TOPIC, body, keys=key, **options)

    def handle(self, key: str, message_id: str, born_ms: int) -> None:
        """Handles a message in two groups. One knows it by its id, and the other by its business key."""
        message = Message(message_id, TOPIC, b"paid", keys=(key,), born_ms=born_ms)
        for group, business_key in [("by-id", None), ("by-key", lambda message: message.keys[0])]:
            assert Inbox(self.database.begin, group, key=business_key).handle(message, lambda *_: None)


def write_markers(release: Release, service: Service) -> None:
    """Leaves a committed marker and a tombstone of the group `orders`."""
    relay = release.start(f"mq relay --database {service.url} --group orders --create-tables")
    eventually("the tables exist", lambda: inspect(service.database).has_table("checkback_schema"))
    service.publish("committed", group="orders")
    service.wait_for_rows(1, "checkback_marker")
    # This is the half message of a transaction that crashed, and is past its deadline.
    crashed = UUID(f"{now_ms() - 300_000:012x}7000800000000000000f")
    [(database_id,)] = service.select("SELECT id FROM checkback_database")
    properties = f"TRAN_MSG=true PGROUP=orders CHECKBACK_TX_ID={crashed} CHECKBACK_DATABASE={database_id.hex()}"
    release.run(f"mq admin message send {TOPIC} paid " + " ".join(f"--property {it}" for it in properties.split()))
    service.wait_for_rows(2, "checkback_marker")
    stop(relay)


def write_old_inbox_rows(service: Service) -> None:
    """Leaves rows that are so old that the relay's clean-up raises the horizons."""
    for days_ago in [20, 10]:
        service.handle(f"{days_ago}-days-old", secrets.token_hex(16).upper(), now_ms() - days_ago * DAY_MS)
        service.execute(f"UPDATE checkback_inbox SET created_ms = created_ms - {10 * DAY_MS}")
    service.execute(f"INSERT INTO checkback_inbox_group VALUES (:group, {8 * DAY_MS})", group=b"by-key")


def write_tables(release: Release, service: Service) -> None:
    broker = release.start_broker([TOPIC], 1, f"maxMessageSize={MAX_MESSAGE_BYTES}")
    write_markers(release, service)
    write_old_inbox_rows(service)
    release.run(f"mq outbox switch-topic --database {service.url} --group default --topic DIRECT --to half-messages")

    relay = release.start(f"mq relay --database {service.url}")
    service.publish("published", order_key="user-1")
    service.publish("rejected", "x" * (MAX_MESSAGE_BYTES + 1), order_key="user-2")
    service.publish("blocked-1", order_key="user-2")
    service.publish("blocked-2", order_key="user-2")
    service.wait_for_rows(2, "checkback_outbox WHERE state LIKE 'blocked%'")
    service.wait_for_rows(2, "checkback_inbox_horizon")

    stop(broker)
    service.publish("waiting-for-topic")
    service.publish("waiting-for-timers", delay=DELAY)
    service.publish("ordered-1", order_key="user-1")
    service.publish("ordered-2", order_key="user-1")
    service.wait_for_rows(0, "checkback_outbox WHERE state = 'ready'")
    # A relay that is killed leaves its lease.
    relay.kill()
    relay.wait()

    service.publish("ordered-3", order_key="user-1")
    service.publish("delayed", delay=DELAY)
    service.publish("binary", b"\x00\xff", tag="PAID", properties={"city": "杭州"})
    service.execute(
        f"INSERT INTO checkback_outbox (topic, body_text, message_keys) VALUES ('{TOPIC}', '已付款', 'text')"
    )
    # A restore of the database brings back rows whose messages were handled already.
    service.publish("handled")
    [row] = json.loads(release.run(f"mq outbox list --database {service.url} --key handled --json"))
    service.handle("handled", row["message_id"], now_ms())


def literal(value: object, engine: str) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, str):
        return "'" + value.replace("'", "''").replace("\\", "\\\\" if engine == "mysql" else "\\") + "'"
    if not isinstance(value, bytes):
        return str(value) if isinstance(value, int) else f"'{value}'"
    if value.isascii() and value.decode().isprintable() and b"\\" not in value:
        readable = literal(value.decode(), engine)
        return f"CAST({readable} AS BLOB)" if engine == "sqlite" else readable
    return f"'\\x{value.hex()}'" if engine == "postgres" else f"x'{value.hex()}'"


def dump(release: Release, service: Service) -> list[str]:
    """Returns the release's migrations, and the rows. MariaDB's own dump of the tables would not load on MySQL."""
    [(version,)] = service.select("SELECT version FROM checkback_schema")
    migrations = [release.run(f"mq outbox schema {service.engine} --version {n + 1}") for n in range(version)]
    schema = [line for line in "".join(migrations).splitlines() if line and not line.startswith("--")]
    inserts = []
    catalog = inspect(service.database)
    for table in sorted(set(catalog.get_table_names()) - {"checkback_schema"}):
        columns = ", ".join(column["name"] for column in catalog.get_columns(table) if "computed" not in column)
        rows = service.select(f"SELECT {columns} FROM {table}")
        assert rows, f"{table} is empty: make this script fill it"
        values = ",\n".join(f"    ({', '.join(literal(value, service.engine) for value in row)})" for row in rows)
        inserts.append(f"INSERT INTO {table} ({columns}) VALUES\n{values};")
    if service.engine != "postgres":
        return schema + inserts
    # The trigger of version 1 would number the ordered rows again.
    trigger = "ALTER TABLE checkback_outbox {} TRIGGER USER;"
    [(last_seq,)] = service.select("SELECT last_value FROM checkback_outbox_seq_seq")
    sequence = f"SELECT setval('checkback_outbox_seq_seq', {last_seq});"
    return [*schema, trigger.format("DISABLE"), *inserts, trigger.format("ENABLE"), sequence]


if __name__ == "__main__":
    with Release(sys.argv[1]) as release:
        service = Service(sys.argv[2] if len(sys.argv) > 2 else f"sqlite:///{release.directory}/service.db")
        # The relay creates no file, and this connection does.
        service.select("SELECT 1")
        write_tables(release, service)
        release.save("txn/txn-commands", service.engine, dump(release, service))
