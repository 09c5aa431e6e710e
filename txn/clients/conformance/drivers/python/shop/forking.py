"""The application of gunicorn and Celery. The parent publishes on import, before it forks its worker."""

import os

import checkback.django
import django
from celery import Celery, signals
from django.apps import apps
from django.db import connection, transaction
from protocol import report

KEY = os.environ["SHOP_KEY"]
PARENT = os.getpid()

folders = dict.fromkeys(["data_folder_in", "data_folder_out"], os.environ["SHOP_QUEUE"])
celery = Celery(broker="filesystem://")
celery.conf.broker_transport_options = folders | {"control_folder": f"{os.environ['SHOP_QUEUE']}/control"}
celery.conf.worker_enable_remote_control = False


@transaction.atomic
def order(key, rollback=False):
    apps.get_model("shop.Order").objects.create(order_key=key)
    checkback.django.publish(os.environ["SHOP_TOPIC"], key, keys=key)
    transaction.set_rollback(rollback)


@celery.task
def order_in_worker():
    try:
        assert os.getpid() != PARENT
        order(f"{KEY}-2")
        order(f"{KEY}-3", rollback=True)
        report(KEY, "done")
    except Exception as error:
        report(KEY, f"error {error!r}")


@signals.worker_ready.connect
def send_task(**_):
    order_in_worker.delay()


def wsgi(environment, start_response):
    order_in_worker()
    start_response("200 OK", [])
    return []


django.setup()
order(f"{KEY}-1")
# Django's own connection must not cross a fork.
connection.close()
