"""Tests that need no server. The checker's crash table tests the package with PostgreSQL, MySQL and a broker."""

import os
import subprocess
import sys
import tempfile
import unittest
import uuid
from contextlib import suppress

import django.conf
import django.db
from django.db.transaction import atomic
from sqlalchemy import create_engine, text
from sqlalchemy.exc import OperationalError, PendingRollbackError
from sqlalchemy.orm import Session

from checkback import Broker, CheckbackError, Message, NoTransactionError, Publisher, SendError, SetupError
from checkback._inbox import inbox_row
from checkback._publisher import new_transaction_id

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
        self.publisher = Publisher(Broker("127.0.0.1:1"), "orders")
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
        with atomic():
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

    def test_reserved_property_is_rejected(self):
        with self.assertRaisesRegex(SendError, "reserved"), self.engine.begin() as connection:
            self.publish(connection, properties={"CHECKBACK_TX_ID": "7"})

    def test_key_with_a_space_is_rejected(self):
        with self.assertRaisesRegex(SendError, "must not contain a space"), self.engine.begin() as connection:
            self.publish(connection, keys="order 7")

    def test_unknown_connection_type_is_rejected(self):
        self.assertRaisesRegex(TypeError, "got Engine", self.publish, self.engine)

    def test_publisher_is_rejected_after_a_fork(self):
        child = os.fork()
        if child == 0:
            try:
                Publisher(Broker("127.0.0.1:1"), "orders")
            except CheckbackError:
                os._exit(0)
            finally:
                os._exit(1)
        self.assertEqual(os.waitpid(child, 0)[1], 0)


class ImportTest(unittest.TestCase):
    def test_import_keeps_existing_log_handlers(self):
        # The record stays in the buffer, so it appears only if the handler is open and is flushed at the exit.
        program = """
import logging, logging.handlers, sys
logging.root.addHandler(logging.handlers.MemoryHandler(10, target=logging.StreamHandler(sys.stdout)))
import checkback
logging.warning("after the import")
"""
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program], text=True), "after the import\n")


class FormatTest(unittest.TestCase):
    def test_transaction_id_is_version_7_with_the_given_time(self):
        made = new_transaction_id(1_700_000_000_000)
        self.assertEqual((made.version, made.variant, made.int >> 80), (7, uuid.RFC_4122, 1_700_000_000_000))

    def test_default_inbox_key_is_the_id_with_the_checksum(self):
        row = inbox_row("points", Message("01AB", "ORDER_PAID", b"123456789"), None)
        self.assertEqual((row["key"], row["fingerprint"], row["tag"]), (b"01AB#cbf43926", 0xCBF43926, b""))

    def test_fingerprint_matches_the_example_of_the_contract(self):
        properties = {"x-acme-span": "1"}
        message = Message("01AB", "ORDER_PAID", b"123456789", keys=frozenset("ba"), properties=properties)
        self.assertEqual(inbox_row("points", message, None)["fingerprint"], 0x83C9FA2A)

    def test_business_key_is_never_cut(self):
        message = Message("01AB", "ORDER_PAID", b"{}")
        self.assertEqual(len(inbox_row("points", message, lambda _: "é" * 512)["key"]), 1024)
        self.assertRaisesRegex(CheckbackError, "1026 bytes", inbox_row, "points", message, lambda _: "é" * 513)

    def test_broker_does_not_print_its_secret(self):
        self.assertNotIn("hunter2", repr(Broker("127.0.0.1:8081", "alice", "hunter2")))
