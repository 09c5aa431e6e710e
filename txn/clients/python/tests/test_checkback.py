"""Tests that need no server. The checker's crash table tests the package with PostgreSQL, MySQL and a broker."""

import asyncio
import socket
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import unittest
import uuid
from contextlib import suppress
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

import django.conf
import django.db
from django.db.transaction import atomic
from sqlalchemy import create_engine, text
from sqlalchemy.exc import OperationalError, PendingRollbackError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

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
from checkback._inbox import inbox_row
from checkback._message import new_message
from checkback._publisher import new_transaction_id
from checkback._sql import migration

INSERT = text("INSERT INTO orders VALUES (1)")


class PublishTest(unittest.TestCase):
    """SQLite is not supported, so every publish here fails inside a real transaction."""

    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.engine = create_engine(f"sqlite:///{directory.name}/orders.db")
        self.addCleanup(self.engine.dispose)
        with self.engine.begin() as connection:
            connection.execute(text("CREATE TABLE orders (id INTEGER)"))
        self.publisher = Publisher("orders", Broker("127.0.0.1:1"))
        self.addCleanup(self.publisher.close)

    def publish(self, connection, **options):
        self.publisher.publish(connection, "ORDER_PAID", "{}", **options)

    def count_orders(self):
        with self.engine.connect() as connection:
            return connection.scalar(text("SELECT count(*) FROM orders"))

    def test_nothing_commits_when_the_failed_publish_was_the_first_statement(self):
        for owner in (Session(self.engine), self.engine.connect()):
            with owner:
                self.assertRaises(SetupError, self.publish, owner)
                self.assertRaises(PendingRollbackError, owner.execute, INSERT)

    def test_nothing_commits_after_a_publish_in_autocommit_mode(self):
        engine = self.engine.execution_options(isolation_level="AUTOCOMMIT")
        for owner in (Session(engine), engine.connect()):
            with owner:
                owner.begin()
                self.assertRaisesRegex(NoTransactionError, "autocommit", self.publish, owner)
                self.assertRaises(PendingRollbackError, owner.execute, INSERT)

    def test_nothing_commits_when_django_has_an_unsupported_driver(self):
        django.conf.settings.configure(
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": self.engine.url.database}}
        )
        django.setup()
        with self.assertRaises(django.db.Error), atomic():
            django.db.connection.cursor().execute(INSERT.text)
            self.assertRaisesRegex(SetupError, "psycopg 3", self.publish, django.db.connection)
        self.assertEqual(self.count_orders(), 0)

    def test_nothing_commits_after_a_caught_failure(self):
        for owner in (Session(self.engine), self.engine.connect()):
            with owner:
                owner.execute(INSERT)
                self.assertRaises(SetupError, self.publish, owner)
                self.assertRaises(PendingRollbackError, owner.execute, INSERT)
                self.assertRaises((CheckbackError, PendingRollbackError), owner.commit)
        self.assertEqual(self.count_orders(), 0)

    def test_savepoint_does_not_contain_a_failure(self):
        with self.assertRaises(CheckbackError), Session(self.engine) as session, session.begin():
            session.execute(INSERT)
            with suppress(SetupError), session.begin_nested():
                self.publish(session)
        self.assertEqual(self.count_orders(), 0)

    def test_session_cannot_commit_when_publish_got_no_connection(self):
        with Session(create_engine("sqlite:////no/such/directory/orders.db")) as session:
            session.begin()
            self.assertRaises(OperationalError, self.publish, session)
            self.assertRaises(CheckbackError, session.commit)

    def test_session_works_again_after_a_rollback(self):
        with Session(self.engine) as session:
            session.begin()
            self.assertRaises(SetupError, self.publish, session)
            session.rollback()
            session.execute(INSERT)
            session.commit()
        self.assertEqual(self.count_orders(), 1)

    def test_only_the_next_transaction_commits_after_the_wrong_publisher(self):
        for owner in (Session(self.engine), self.engine.connect()):
            with owner:
                owner.execute(INSERT)
                with self.assertRaisesRegex(TypeError, "use Publisher"):
                    asyncio.run(AsyncPublisher("orders").publish(owner, "ORDER_PAID", "{}"))
                self.assertRaises(CheckbackError, owner.commit)
                owner.rollback()
                owner.execute(INSERT)
                owner.commit()
        self.assertEqual(self.count_orders(), 2)

    def test_connection_of_another_driver_cannot_commit(self):
        for argument in (lambda connection: connection, sqlite3.Connection.cursor):
            connection = sqlite3.connect(self.engine.url.database)
            connection.execute(INSERT.text)
            self.assertRaises(TypeError, self.publish, argument(connection))
            self.assertRaises(sqlite3.ProgrammingError, connection.commit)

    def test_misspelled_option_prevents_the_commit(self):
        with Session(self.engine) as session:
            self.assertRaises(CheckbackError, self.publish, session, key="order-7")
            self.assertRaises(CheckbackError, session.commit)

    def test_unknown_connection_type_is_rejected(self):
        self.assertRaisesRegex(TypeError, "got Engine", self.publish, self.engine)


class CancellationTest(unittest.IsolatedAsyncioTestCase):
    async def test_cancelled_publish_prevents_the_commit(self):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            silent.setblocking(False)
            session = AsyncSession(
                create_async_engine(f"postgresql+asyncpg://shop@127.0.0.1:{silent.getsockname()[1]}")
            )
            publishing = asyncio.create_task(AsyncPublisher("orders").publish(session, "ORDER_PAID", "{}"))
            accepted, _ = await asyncio.get_running_loop().sock_accept(silent)
            with accepted, self.assertRaises(asyncio.CancelledError):
                publishing.cancel()
                await publishing
        with self.assertRaisesRegex(CheckbackError, "cannot commit"):
            await session.commit()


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
assert not {"django", "grpc", "psycopg", "rocketmq", "sqlalchemy"} & set(sys.modules)
""")

    def test_gevent_is_rejected_at_the_start(self):
        self.run_program("""
import gevent.monkey
gevent.monkey.patch_all()
import checkback, django.conf, unittest
django.conf.settings.configure(INSTALLED_APPS=["checkback.django"])
django.setup()
django.conf.settings.CHECKBACK = {"GROUP": "orders"}
for start in (django.apps.apps.get_app_config("checkback").ready, lambda: checkback.Publisher("orders")):
    unittest.TestCase().assertRaisesRegex(checkback.SetupError, "gevent", start)
""")

    def test_official_client_can_be_imported_too(self):
        self.run_program("import checkback, rocketmq")

    def test_opentelemetry_is_optional(self):
        self.run_program("""
import sys
sys.modules["opentelemetry"] = None
from checkback._message import new_message
new_message("ORDER_PAID", "{}")
""")

    def test_forked_child_never_frees_the_transport_of_its_parent(self):
        program = """
import gc, os
from checkback._transport import Broker, Transport
class ReportingTransport(Transport):
    def __del__(self, write=os.write):
        write(1, b"freed")
transport = ReportingTransport(Broker())
if os.fork():
    os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
assert not transport.is_running()
transport.close()
del transport
gc.collect()
"""
        self.assertEqual(self.run_program(program), "")


class MessageTest(unittest.TestCase):
    def test_invalid_message_is_rejected(self):
        for arguments, cause in [
            ({"topic": "no topic"}, "a topic has"),
            ({"body": ""}, "empty"),
            ({"body": 7}, "got int"),
            ({"body": [float("nan")]}, "JSON"),
            ({"body": [{7}]}, "type set"),
            ({"tag": "a|b"}, "must not contain"),
            ({"keys": "order 7"}, "must not contain a space"),
            ({"keys": 7}, "non-blank str"),
            ({"properties": {"CHECKBACK_TX_ID": "7"}}, "reserved"),
            ({"properties": {"note": "two\nlines"}}, "control"),
            ({"delay": 30}, "timedelta"),
            ({"delay": timedelta(microseconds=-1)}, "negative"),
            ({"delay": timedelta(seconds=1), "order_key": "a"}, "both a delay"),
            ({"order_key": 7}, "order_key must be"),
            ({"order_key": ""}, "non-blank"),
            ({"order_key": "é" * 65}, "128 bytes"),
        ]:
            with self.subTest(arguments), self.assertRaisesRegex((TypeError, ValueError), cause):
                new_message(**{"topic": "ORDER_PAID", "body": "{}", **arguments})

    def test_body_is_encoded_by_its_type(self):
        for body, encoded in [(b"\xff", b"\xff"), ("é", b"\xc3\xa9"), ({"a": 1}, b'{"a":1}'), ([], b"[]")]:
            self.assertEqual(new_message("ORDER_PAID", body).body, encoded)

    def test_common_column_types_become_json_strings(self):
        for value, encoded in [
            (Decimal("19.90"), b'["19.90"]'),
            (uuid.UUID(int=7), b'["00000000-0000-0000-0000-000000000007"]'),
            (date(2026, 1, 2), b'["2026-01-02"]'),
            (datetime(2026, 1, 2, 3, tzinfo=timezone.utc), b'["2026-01-02T03:00:00+00:00"]'),
        ]:
            self.assertEqual(new_message("ORDER_PAID", [value]).body, encoded)


class FormatTest(unittest.TestCase):
    def test_transaction_id_is_version_7_with_the_given_time(self):
        made = new_transaction_id(1_700_000_000_000)
        self.assertEqual((made.version, made.variant, made.int >> 80), (7, uuid.RFC_4122, 1_700_000_000_000))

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
            self.assertEqual(row["born_ms"], expected or row["created_ms"])

    def test_identity_over_1024_bytes_is_rejected(self):
        inbox_row("points", Message("0" * 1015, "PAID", b"{}"), None)
        with self.assertRaisesRegex(CheckbackError, "the limit is 1024"):
            inbox_row("points", Message("0" * 1016, "PAID", b"{}"), None)

    def test_package_has_the_migration_of_each_database(self):
        for dialect in ("postgres", "mysql"):
            self.assertEqual({statement.split()[0] for statement in migration(dialect, 1)}, {"CREATE", "INSERT"})

    def test_broker_does_not_print_its_secret(self):
        self.assertNotIn("hunter2", repr(Broker("127.0.0.1:8081", "alice", "hunter2")))
