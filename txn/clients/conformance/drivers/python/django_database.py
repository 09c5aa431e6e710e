"""The variants `django` and `django-requests`. The project is in `shop`."""

import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import Future
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import checkback.django
import django
from checkback import Publisher
from checkback._coroutines import run_sync
from database import Database
from django.apps import apps
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.db import connections
from django.db.transaction import atomic
from django.test import RequestFactory
from protocol import report
from shop.settings import database_settings


def start_module(arguments, environment, **options):
    return subprocess.Popen(
        [sys.executable, "-m", *arguments.split()],
        cwd=Path(__file__).parent,
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        text=True,
        **options,
    )


class ConsumerProcess:
    def __init__(self, group, batch, concurrency, ordered, invisible_s, **options):
        flags = f"--concurrency {concurrency} {'--ordered' if ordered else ''}"
        if invisible_s is not None:
            flags += f" --invisible-s {invisible_s}"
        handler = {"group": group, "batch_size": batch or None, **options}
        self.process = start_module(
            f"django checkback_consume {group} {flags}",
            {"SHOP_HANDLER": json.dumps(handler)},
            stdin=subprocess.PIPE,
        )
        self.started = Future()
        threading.Thread(target=self.relay_output).start()
        assert self.started.result(), "checkback_consume has exited"

    def relay_output(self):
        for line in self.process.stdout:
            if line.startswith("consuming "):
                self.started.set_result(True)
            else:
                report(*line.split(maxsplit=1))
        if not self.started.done():
            self.started.set_result(False)

    def forward(self, command, key):
        print(command, key, file=self.process.stdin, flush=True)

    def close(self):
        self.process.terminate()
        assert self.process.wait() == 0, "checkback_consume did not stop cleanly"


class AppPublisher:
    def publish(self, connection, *arguments, **options):
        if connection is django.db.connection:
            return checkback.django.publish(*arguments, **options)
        return Publisher(os.environ["SHOP_GROUP"]).publish(connection, *arguments, **options)


class DjangoDatabase(Database):
    autocommit_advice = "atomic(using='default')"

    def __init__(self, url):
        if apps.ready:
            self.alias = urlsplit(url).path.strip("/")
            connections.settings[self.alias] = connections.settings["default"] | database_settings(
                url, atomic_requests=False
            )
        else:
            self.alias = "default"
            os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
            django.setup()

    def publisher(self, group):
        return AppPublisher()

    def autocommit(self):
        return closing(django.db.connection if self.alias == "default" else connections[self.alias])

    @contextmanager
    def begin(self):
        with self.autocommit() as connection, atomic(self.alias):
            yield connection

    begin_lazily = begin

    async def insert_order(self, connection, key):
        apps.get_model("shop.Order").objects.using(self.alias).create(order_key=key)

    async def execute(self, connection, statement):
        connection.cursor().execute(statement)

    def savepoint(self, connection):
        return atomic(self.alias)

    def roll_back(self, connection):
        connection.set_rollback(True)

    def wrong_argument(self, connection):
        return connection.cursor()

    async def consume(self, group, topic, second_topic, shards, **options):
        assert not second_topic, "the shop has a handler for only one topic"
        return ConsumerProcess(group, **options)

    def run_tests(self):
        with start_module("django test shop", {}, stdin=subprocess.DEVNULL) as tests:
            output = tests.stdout.read()
        assert tests.returncode == 0 and "Found 4 test(s)" in output, output

    def migrate(self, directory):
        with self.autocommit():
            for _ in range(2):
                call_command("migrate", verbosity=0)
            call_command("makemigrations", "checkback", "--check", verbosity=0)

    def run_forking_server(self, name, key):
        with (
            tempfile.TemporaryDirectory() as directory,
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()) as client,
        ):
            # The request waits in the listener's backlog for gunicorn's worker.
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            arguments = {
                "gunicorn": f"gunicorn --preload --no-control-socket --bind fd://{listener.fileno()} shop.forking:wsgi",
                "celery": "celery --quiet --app shop.forking:celery worker --pool prefork --concurrency 1",
            }
            environment = {"SHOP_KEY": key, "SHOP_QUEUE": directory}
            with start_module(
                arguments[name], environment, stdin=subprocess.DEVNULL, pass_fds=[listener.fileno()]
            ) as server:
                outcome = next((line for line in server.stdout if line.startswith(f"{key} ")), "the server has exited")
                server.terminate()
                server.communicate()
        assert outcome == f"{key} done\n", outcome


class DjangoRequestsDatabase(DjangoDatabase):
    async def transaction(self, statements):
        # Django's test client would mix up the exceptions of concurrent requests.
        request = RequestFactory().get("/")
        with self.autocommit() as connection:
            request.run_statements = lambda: run_sync(statements(connection))
            assert WSGIHandler().get_response(request).status_code == 200
