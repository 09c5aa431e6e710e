"""Tests that need no server. The relay's tests run the package with PostgreSQL, MySQL and a broker."""

import asyncio
import socket
import ssl
import subprocess
import sys
import tempfile
import unittest
import uuid
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

from alembic.migration import MigrationContext
from alembic.operations import Operations
from opentelemetry import context, propagate
from pydantic import BaseModel, Field
from sqlalchemy import create_engine, event, inspect
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import checkback.alembic
from checkback import (
    AsyncPublisher,
    Broker,
    CheckbackError,
    Consumer,
    Inbox,
    Message,
    NoTransactionError,
    Publisher,
    SetupError,
)
from checkback._inbox_row import inbox_row
from checkback._sql import migration
from checkback.testing import OutboxMessage, published

TRACE_PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


@dataclass
class Item:
    price: Decimal


@dataclass
class Order:
    items: list[Item]
    paid: date


class Refund(BaseModel):
    order_id: int = Field(alias="orderId")


class PublishTest(unittest.TestCase):
    """Publishes with SQLAlchemy on SQLite."""

    def setUp(self):
        self.engine = self.create_database()

    def create_database(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        engine = create_engine(f"sqlite:///{directory.name}/orders.db")
        self.addCleanup(engine.dispose)
        with engine.begin() as connection, Operations.context(MigrationContext.configure(connection)):
            checkback.alembic.upgrade(1)
            checkback.alembic.upgrade(2)
        return engine

    def publish(self, connection, body="{}", topic="ORDER_PAID", **options):
        Publisher().publish(connection, topic, body, **options)

    def committed_bodies(self, engine=None):
        with (engine or self.engine).connect() as connection:
            return [message.body for message in published(connection)]

    def round_trip(self, *arguments, **options):
        with self.engine.connect() as connection:
            self.publish(connection, *arguments, **options)
            (message,) = published(connection)
        return message

    def test_message_exists_only_after_a_commit(self):
        for owner in (Session(self.engine), scoped_session(sessionmaker(self.engine)), self.engine.connect()):
            self.publish(owner, "undone")
            owner.rollback()
            self.publish(owner, "kept")
            owner.commit()
            self.publish(owner, "closed")
            owner.close()
        self.assertEqual(self.committed_bodies(), [b"kept"] * 3)

    def test_rollback_to_a_savepoint_undoes_a_publish(self):
        # This is SQLAlchemy's recipe for savepoints on SQLite.
        engine = create_engine(self.engine.url, connect_args={"isolation_level": None})
        self.addCleanup(engine.dispose)
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        for owner in (Session(engine), engine.connect()):
            with owner:
                self.publish(owner, "kept")
                savepoint = owner.begin_nested()
                self.publish(owner, "undone")
                savepoint.rollback()
                owner.commit()
        self.assertEqual(self.committed_bodies(), [b"kept"] * 2)

    def test_row_has_the_options(self):
        plain = vars(OutboxMessage("default", "ORDER_PAID", b"{}", None, (), {}, timedelta(), None))
        for options in [
            {},
            {"tag": "PAID", "keys": ("a", "é"), "properties": {"region": 'e"u'}},
            {"delay": timedelta(minutes=30)},
            {"order_key": "account 7"},
        ]:
            self.assertEqual(vars(self.round_trip(**options)), plain | options)

    def test_delay_is_rounded_up(self):
        self.assertEqual(self.round_trip(delay=timedelta(microseconds=1)).delay, timedelta(milliseconds=1))

    def test_message_carries_the_current_trace(self):
        self.addCleanup(context.detach, context.attach(propagate.extract({"traceparent": TRACE_PARENT})))
        self.assertEqual(self.round_trip().properties, {"traceparent": TRACE_PARENT})

    def test_body_is_encoded_by_its_type(self):
        for body, encoded in [
            (b"\xff", b"\xff"),
            ("é", b"\xc3\xa9"),
            ({"a": 1}, b'{"a":1}'),
            ([], b"[]"),
            ([Decimal("19.90")], b'["19.90"]'),
            ([uuid.UUID(int=7)], b'["00000000-0000-0000-0000-000000000007"]'),
            ([date(2026, 1, 2)], b'["2026-01-02"]'),
            ([datetime(2026, 1, 2, 3, tzinfo=timezone.utc)], b'["2026-01-02T03:00:00+00:00"]'),
        ]:
            self.assertEqual(self.round_trip(body).body, encoded)

    def test_typed_body_is_json_in_both_directions(self):
        for body, encoded in [
            (Order([Item(Decimal("19.90"))], date(2026, 1, 2)), b'{"items":[{"price":"19.90"}],"paid":"2026-01-02"}'),
            (Refund(orderId=7), b'{"orderId":7}'),
        ]:
            self.assertEqual(self.round_trip(body).body, encoded)
            self.assertEqual(self.round_trip(body).decode(type(body)), body)
            self.assertRaises(ValueError, Message("01AB", "PAID", b"{}").decode, type(body))

    def test_invalid_message_is_rejected(self):
        for arguments, error, cause in [
            ({"topic": "no topic"}, IntegrityError, "topic_is_valid"),
            ({"body": ""}, IntegrityError, "body_has_1_byte"),
            ({"delay": timedelta(seconds=1), "order_key": "a"}, IntegrityError, "delay_excludes_order_key"),
            ({"order_key": "é" * 65}, IntegrityError, "128_bytes"),
            ({"body": 7}, TypeError, "got int"),
            ({"body": [{7}]}, TypeError, "type set"),
            ({"body": [float("nan")]}, ValueError, "JSON"),
            ({"tag": "a|b"}, ValueError, "must not contain"),
            ({"keys": "order 7"}, ValueError, "must not contain a space"),
            ({"keys": 7}, ValueError, "non-blank str"),
            ({"properties": {"CHECKBACK_TX_ID": "7"}}, ValueError, "reserved"),
            ({"properties": {"note": "two\nlines"}}, ValueError, "control"),
            ({"delay": 30}, ValueError, "timedelta"),
            ({"delay": timedelta(microseconds=-1)}, ValueError, "negative"),
            ({"order_key": 7}, ValueError, "order_key must be"),
        ]:
            with self.subTest(arguments):
                self.assertRaisesRegex(error, cause, self.round_trip, **arguments)

    def test_autocommit_mode_is_rejected(self):
        engine = self.engine.execution_options(isolation_level="AUTOCOMMIT")
        for owner in (Session(engine), engine.connect()):
            with owner:
                self.assertRaisesRegex(NoTransactionError, "autocommit", self.publish, owner)
        self.assertEqual(self.committed_bodies(), [])

    def test_wrong_kind_of_connection_is_rejected(self):
        self.assertRaisesRegex(TypeError, "got Engine", self.publish, self.engine)
        with Session(self.engine) as session, self.assertRaisesRegex(TypeError, "use Publisher"):
            asyncio.run(AsyncPublisher().publish(session, "ORDER_PAID", "{}"))

    def test_session_without_a_default_database_needs_a_connection(self):
        shards = {"even": self.engine, "odd": self.create_database()}
        sharded = ShardedSession(lambda *_, **__: "even", lambda *_, **__: shards, lambda _: shards, shards=shards)
        for session, choice in [(sharded, {"shard_id": "odd"}), (Session(), {"bind": shards["odd"]})]:
            with session, session.begin():
                self.assertRaisesRegex(SetupError, "bind_arguments", self.publish, session)
                self.publish(session.connection(bind_arguments=choice))
        self.assertEqual([self.committed_bodies(engine) for engine in shards.values()], [[], [b"{}"] * 2])

    def test_autogenerate_ignores_all_tables_of_the_migration(self):
        tables = inspect(self.engine).get_table_names()
        self.assertIn("checkback_outbox", tables)
        self.assertEqual([name for name in tables if checkback.alembic.include_name(name, "table", {})], [])

    def test_inbox_skips_a_duplicate(self):
        inbox = Inbox(self.engine.begin, "points")
        message = Message("01AB", "ORDER_PAID", b"{}")
        results = [inbox.handle(message, lambda connection, _: self.publish(connection)) for _ in range(2)]
        self.assertEqual((results, self.committed_bodies()), ([True, False], [b"{}"]))

    def test_inbox_notices_a_rollback_that_raises_nothing(self):
        @contextmanager
        def begin_without_commit():
            with self.engine.connect() as connection:
                yield connection

        inbox = Inbox(begin_without_commit, "points")
        with self.assertRaisesRegex(CheckbackError, "did not commit"):
            inbox.handle(Message("01AB", "ORDER_PAID", b"{}"), lambda *_: None)


class BrokerTest(unittest.TestCase):
    def test_invalid_settings_are_rejected(self):
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname = False
        for settings, cause in [
            ({"address": "mq"}, "host:port"),
            ({"address": "mq:1,mq:2"}, "host:port"),
            ({"address": "mq:65536"}, "host:port"),
            ({"access_key": "shop"}, "set both"),
            ({"address": "[::1]:1;mq:1", "access_key": "shop", "secret_key": "secret"}, "need TLS"),
            ({"tls": unverified}, "must verify"),
            ({"tls": True}, "must verify"),
            ({"request_timeout_s": 0}, "positive"),
        ]:
            with self.subTest(settings):
                self.assertRaisesRegex(ValueError, cause, Broker, **settings)

    def test_only_a_request_that_has_not_left_goes_to_the_next_address(self):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            broker = Broker(f"127.0.0.1:1;{address};127.0.0.1:2", request_timeout_s=1)
            inbox = Inbox(Session, "points")
            with self.assertLogs("checkback") as logs, Consumer(inbox, {"ORDER_PAID": print}, broker=broker) as started:
                self.assertFalse(started.is_ready)
            self.assertRegex(logs.output[0], f":1: ConnectionRefused.*; {address}: Timeout[^;]*$")


class ProcessTest(unittest.TestCase):
    def run_program(self, program):
        return subprocess.check_output([sys.executable, "-c", program], text=True)

    def test_import_changes_nothing_global(self):
        self.run_program("""
import logging, sys, threading
def state():
    return threading.enumerate(), logging.root.handlers[:], logging.root.level, sys.stdout
before = state()
import checkback
publisher = checkback.Publisher("orders")
assert state() == before
heavy = {"django", "google.protobuf", "grpc", "grpclib", "psycopg", "pydantic", "rocketmq", "sqlalchemy"}
assert not heavy & set(sys.modules)
""")

    def test_django_publishes_under_gevent_without_grpc_or_opentelemetry(self):
        self.run_program("""
import gevent.monkey, sys
gevent.monkey.patch_all()
sys.modules.update(grpclib=None, google=None, opentelemetry=None)
import checkback.django, checkback.testing, django.conf, django.core.management, django.db.transaction
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(INSTALLED_APPS=["checkback.django"], DATABASES={"default": database})
django.setup()
django.core.management.call_command("migrate")
with django.db.transaction.atomic():
    checkback.django.publish("ORDER_PAID", "{}")
assert [message.group for message in checkback.testing.published(django.db.connection)] == ["default"]
""")

    def test_consumer_rejects_gevent(self):
        self.run_program("""
import gevent.monkey
gevent.monkey.patch_all()
import checkback, unittest
with unittest.TestCase().assertRaisesRegex(checkback.SetupError, "gevent"):
    checkback.Consumer(checkback.Inbox(print, "points"), {"ORDER_PAID": print})
""")

    def test_official_client_can_be_imported_too(self):
        self.run_program("import checkback._transport, rocketmq")

    def test_forked_child_never_frees_the_transport_of_its_parent(self):
        program = """
import gc, os
from checkback._transport import Broker, Transport
class ReportingTransport(Transport):
    def __del__(self, write=os.write):
        write(1, b"freed")
transport = ReportingTransport(Broker(), "points")
if os.fork():
    os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
assert not transport.is_running()
transport.close()
del transport
gc.collect()
"""
        self.assertEqual(self.run_program(program), "")


class FormatTest(unittest.TestCase):
    def test_inbox_row_matches_the_vectors_of_the_contract(self):
        for message_id, key, row_key in [
            ("7F0000012706C6B8AE9305EE62E30001", "", "05ee62e300015bec1bc93775305642"),
            ("010242ac1100021a2b0b4c5d6e00010203", "", "0b4c5d6e020312be846b66bb25cc94"),
            ("FE80000000000000004200FFFE1100022706C6B8AE9305EE62E30002", "", "05ee62e30002214f31c27610d03018"),
            (
                "0191e0a4-7c3b-7def-8a12-3456789abcde",
                "",
                "ff30313931653061342d376333622d376465662d386131322d333435363738396139dea1b0c8c3cd0df6b21d952218a4f9",
            ),
            ("7F0000012706C6B8AE9305EE62E30001", "order-7", "ff6f726465722d378ee8b755765dbd368ba61e57a7e745dc"),
            (
                "7F0000012706C6B8AE9305EE62E30001",
                "refund-of-order-1234567-for-René-Dupont",
                "ff726566756e642d6f662d6f726465722d313233343536372d666f722d52656ec389ed8ec72c419cd0ceff4c6e49b4a9af",
            ),
        ]:
            message = Message(message_id, "PAID", b"123456789", "card", ("b", "a"), {"x-acme-span": "1"})
            row = inbox_row("points", message, (lambda _, key=key: key) if key else None)
            self.assertEqual(row["subscription_id"], 4992809862300260070)
            self.assertEqual(row["row_key"].hex(), row_key)
            self.assertEqual(row["message_id"], f"{message_id}#83c9fa2a".encode() if key else None)

    def test_valid_delay_is_added_to_the_born_time(self):
        for born_ms, delay, expected in [
            (1000, "500", 1500),
            (1000, "-5", 1000),
            (1000, "soon", 1000),
            (1000, "9223372036854775807", 9223372036854775807),
            (1000, "9223372036854775808", 1000),
            (0, "500", None),
        ]:
            message = Message("01AB", "PAID", b"{}", properties={"CHECKBACK_DELAY_MS": delay}, born_ms=born_ms)
            row = inbox_row("points", message, None)
            self.assertEqual(row["born_ms"], expected or row["now_ms"])

    def test_identity_over_1024_bytes_is_rejected(self):
        inbox_row("points", Message("0" * 1015, "PAID", b"{}"), None)
        with self.assertRaisesRegex(CheckbackError, "the limit is 1024"):
            inbox_row("points", Message("0" * 1016, "PAID", b"{}"), None)

    def test_package_has_the_migration_of_each_database(self):
        for dialect in ("postgres", "mysql", "sqlite"):
            verbs = {statement.split()[0] for statement in migration(dialect, 1)}
            self.assertEqual(verbs - {"DO"}, {"CREATE", "INSERT"})
            *blocks, last = migration(dialect, 2)
            self.assertLessEqual({block.split()[0] for block in blocks}, {"DO"})
            self.assertIn("UPDATE checkback_schema SET version = 2", last)

    def test_broker_does_not_print_its_secret(self):
        self.assertNotIn("hunter2", repr(Broker("127.0.0.1:8081", "alice", "hunter2")))
