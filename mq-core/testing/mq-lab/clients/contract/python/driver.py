"""Runs the cases of the checker's crash table with the Python package. It reads `CASE KEY` lines from stdin."""

import argparse
import os
import sys
import threading
from contextlib import closing, contextmanager, suppress
from urllib.parse import urlsplit

import django.db.transaction
import psycopg
import rocketmq
from checkback import Broker, CheckbackError, Consumer, Inbox, Publisher
from django.conf import settings
from sqlalchemy import String, create_engine, make_url, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

POOL_SIZE = 32

output_lock = threading.Lock()
# The case and the key of the calling thread.
current = threading.local()
resume_events = {}


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"

    order_key: Mapped[str] = mapped_column(String(100), primary_key=True)


class PsycopgDatabase:
    def __init__(self, url):
        self.url = url

    def autocommit(self):
        return psycopg.connect(self.url, sslmode="disable", autocommit=True)

    def begin_lazily(self):
        return psycopg.connect(self.url, sslmode="disable")

    @contextmanager
    def begin(self):
        # These cases follow the advice of the error for autocommit mode.
        connect = self.autocommit if getattr(current, "case", None) in ("twice", "exception") else self.begin_lazily
        with connect() as connection, connection.transaction():
            yield connection

    def insert_order(self, connection, key):
        connection.execute("INSERT INTO orders VALUES (%s)", [key])

    def insert_effect(self, connection, key):
        connection.execute("INSERT INTO effects VALUES (%s)", [key])

    def execute(self, connection, statement):
        connection.execute(statement)

    def savepoint(self, connection):
        return connection.transaction()

    def roll_back(self, connection):
        raise psycopg.Rollback


class SqlAlchemyDatabase:
    def __init__(self, url):
        url = make_url(url)
        if url.drivername.startswith("postgres"):
            url = url.set(drivername="postgresql+psycopg")
            options = {"sslmode": "disable"}
        else:
            # PyMySQL does not know sqlx's query parameters.
            options = {"ssl_disabled": True, "unix_socket": url.query.get("socket")}
            url = url.set(drivername="mysql+pymysql", query={})
        self.engine = create_engine(url, pool_size=POOL_SIZE, pool_pre_ping=True, connect_args=options)
        self.autocommit = sessionmaker(self.engine.execution_options(isolation_level="AUTOCOMMIT"))
        self.begin = sessionmaker(self.engine).begin

    @contextmanager
    def begin_lazily(self):
        with Session(self.engine) as session:
            yield session
            session.commit()

    def insert_order(self, session, key):
        session.add(Order(order_key=key))

    def insert_effect(self, session, key):
        session.execute(text("INSERT INTO effects VALUES (:key)"), {"key": key})

    def execute(self, session, statement):
        session.execute(text(statement))

    def savepoint(self, session):
        return session.begin_nested()

    def roll_back(self, session):
        session.rollback()


class DjangoDatabase:
    def __init__(self, url):
        options = psycopg.conninfo.conninfo_to_dict(url, sslmode="disable")
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
        if settings.configured:
            self.alias = database["NAME"]
            settings.DATABASES[self.alias] = settings.DATABASES["default"] | database
        else:
            self.alias = "default"
            settings.configure(DATABASES={self.alias: database})
            django.setup()

    def autocommit(self):
        return closing(django.db.connection if self.alias == "default" else django.db.connections[self.alias])

    @contextmanager
    def begin(self):
        with self.autocommit() as connection, django.db.transaction.atomic(self.alias):
            yield connection

    begin_lazily = begin

    def insert_order(self, connection, key):
        connection.cursor().execute("INSERT INTO orders VALUES (%s)", [key])

    def insert_effect(self, connection, key):
        connection.cursor().execute("INSERT INTO effects VALUES (%s)", [key])

    def execute(self, connection, statement):
        connection.cursor().execute(statement)

    def savepoint(self, connection):
        return django.db.transaction.atomic(self.alias)

    def roll_back(self, connection):
        connection.set_rollback(True)


class PlannedError(Exception):
    pass


class ReportingInbox(Inbox):
    def handle(self, message, handler):
        is_new = super().handle(message, handler)
        report(message.body.decode(), "handled" if is_new else "duplicate")
        return is_new


def report(key, outcome):
    with output_lock:
        print(key, outcome, flush=True)


def stop_in(case):
    if current.case == case:
        resumed = resume_events[current.key] = threading.Event()
        report(current.key, "stopped")
        resumed.wait()


def add_stops_to_the_official_producer():
    send = rocketmq.Producer.send

    def send_with_stops(*arguments):
        stop_in("stop-after-marker")
        receipt = send(*arguments)
        stop_in("stop-after-half")
        return receipt

    rocketmq.Producer.send = send_with_stops


class Driver:
    def __init__(self, arguments):
        self.database = VARIANTS[arguments.variant](arguments.database)
        self.url = urlsplit(arguments.database)
        self.broker = Broker(arguments.broker)
        self.publisher = Publisher(self.broker, arguments.group)
        self.topic = arguments.topic
        self.consumers = []

    def run(self, case, key):
        current.case = case
        current.key = key
        try:
            if case == "consume":
                self.consume(key)
            elif case == "close-consumer":
                self.consumers.pop().close()
            elif case == "no-transaction":
                with self.database.autocommit() as connection:
                    self.publisher.publish(connection, self.topic, key, keys=key)
            elif case == "other-database":
                other = type(self.database)(self.url._replace(path=key).geturl())
                with other.begin() as connection:
                    self.order(connection, key)
            elif case.startswith("first-"):
                with self.database.begin_lazily() as connection:
                    self.publish_first(connection, case, key)
                    self.database.insert_order(connection, key)
                    if case.endswith("-exception"):
                        raise PlannedError("after the row")
            else:
                with self.database.begin() as connection:
                    self.run_statements(connection, case, key)
                stop_in("stop-after-commit")
        except Exception as error:
            report(key, " ".join(f"error {type(error).__name__}: {error}".split()))
        else:
            report(key, "done")

    def run_statements(self, connection, case, key):
        match case:
            case "commit" | "stop-after-marker" | "stop-after-half" | "stop-before-commit" | "stop-after-commit":
                self.order(connection, key)
                stop_in("stop-before-commit")
            case "twice":
                self.order(connection, f"{key}-1")
                self.order(connection, f"{key}-2")
            case "exception":
                self.order(connection, key)
                raise PlannedError("after publish")
            case "rollback-only":
                self.order(connection, key)
                self.database.roll_back(connection)
            case "flush-fails":
                self.order(connection, key)
                self.database.insert_order(connection, key)
            case "swallowed-error":
                self.order(connection, key)
                with suppress(Exception):
                    self.database.execute(connection, "SELECT * FROM no_such_table")
            case "savepoint":
                with suppress(PlannedError), self.database.savepoint(connection):
                    self.order(connection, key)
                    raise PlannedError("in the savepoint")
            case "send-fails":
                self.database.insert_order(connection, key)
                with suppress(CheckbackError):
                    self.publisher.publish(connection, "no such topic!", key, keys=key)
            case _:
                raise ValueError(f"unknown case {case}")

    def publish_first(self, connection, case, key):
        match case:
            case "first-commit" | "first-exception":
                self.publisher.publish(connection, self.topic, key, keys=key)
            case "first-send-fails":
                with suppress(Exception):
                    self.publisher.publish(connection, "no such topic!", key, keys=key)
            case "first-psycopg-caught":
                with suppress(Exception):
                    self.publisher.publish(connection.connection, self.topic, key, keys=key)
            case "first-psycopg-block-exception":
                with connection.connection.transaction():
                    self.publisher.publish(connection.connection, self.topic, key, keys=key)
            case _:
                raise ValueError(f"unknown case {case}")

    def order(self, connection, key):
        self.database.insert_order(connection, key)
        self.publisher.publish(connection, self.topic, key, keys=key)

    def consume(self, group):
        def add_effect(connection, message):
            self.database.insert_effect(connection, message.body.decode())

        inbox = ReportingInbox(self.database.begin, group)
        self.consumers.append(Consumer(self.broker, inbox, {self.topic: add_effect}))


VARIANTS = {"psycopg": PsycopgDatabase, "sqlalchemy": SqlAlchemyDatabase, "django": DjangoDatabase}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for flag in ("--database", "--broker", "--group", "--topic"):
        parser.add_argument(flag, required=True)
    parser.add_argument("--nameserver", help="unused: a gRPC client needs only --broker")
    parser.add_argument("--variant", choices=VARIANTS, required=True)
    add_stops_to_the_official_producer()
    driver = Driver(parser.parse_args())
    print("ready", flush=True)
    for line in sys.stdin:
        case, key = line.split()
        if case == "resume":
            resume_events.pop(key).set()
        else:
            threading.Thread(target=driver.run, args=(case, key)).start()
    # A normal exit would wait for stopped threads.
    os._exit(0)


if __name__ == "__main__":
    main()
