"""Writes the fixtures of the shop's databases on SQLite, which order-service/tests/it/upgrade.rs continues.

    python shop.py PROGRAMS

PROGRAMS is the directory with the release's `mq`, `order-service` and `seckill-demo`.

Each buyer has one order, and is named for its state. The work that waits is in the outboxes, so the fixtures need no
store of a broker.
"""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing
from datetime import datetime, timezone
from urllib.request import ProxyHandler, Request, build_opener

from release import Release, eventually, free_port, stop

TOPICS = "ORDER_EVENTS ORDER_CLOSE_DUE PACKET_DUE REFUND_DUE PARCEL_DUE PARCEL_SENT SALE_PURCHASE RESERVATION_ENDED"
BUYERS = ["completed", "closed", "refunded", "parcel-due", "refund-due", "just-paid", "unpaid"]
CONSUMERS = ["red-packets", "points", "logistics", "notifications", "analytics"]
SECRET = "the-secret-of-all-fixtures"
SECRETS = ["SESSION_KEY", "ADMIN_TOKEN", "GATEWAY_API_KEY", "GATEWAY_WEBHOOK_SECRET", "PARTNERS_SECRET"]


class Shop:
    def __init__(self, release: Release) -> None:
        self.release = release
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in ["orders", "gateway", "partners", *CONSUMERS]}
        self.sessions: dict[str, str] = {}
        self.orders: dict[str, str] = {}
        release.environment |= dict.fromkeys(SECRETS, SECRET) | {
            "GATEWAY_URL": f"http://{self.addresses['gateway']}",
            "PUBLIC_URL": f"http://{self.addresses['gateway']}",
            "PARTNERS_URL": f"http://{self.addresses['partners']}",
            "WEBHOOK_URL": f"http://{self.addresses['orders']}/gateway/webhook",
            "PRESET_USERS": ",".join(f"{buyer}:{SECRET}" for buyer in BUYERS),
        }

    def start(self, service: str, command: str) -> subprocess.Popen:
        process = self.release.start(f"{command} --listen {self.addresses[service]}")
        eventually(f"{service} is ready", lambda: self.call(service, "GET /readyz") is not None)
        return process

    def call(self, service: str, request: str, body: object = None, buyer: str = "") -> bytes:
        method, path = request.split()
        headers = {"x-admin-token": SECRET, "content-type": "application/json", "idempotency-key": f"of-{buyer}"}
        if buyer:
            headers["authorization"] = f"Bearer {self.sessions[buyer]}"
        data = None if method == "GET" else json.dumps(body or {}).encode()
        url = f"http://{self.addresses[service]}{path}"
        with build_opener(ProxyHandler({})).open(Request(url, data, headers, method=method)) as response:
            return response.read()

    def connect(self, service: str) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self.release.directory / f"{service}.db"))

    def wait_for_rows(self, service: str, count: int, rows: str) -> None:
        with self.connect(service) as database:
            query = f"SELECT count(*) FROM {rows}"
            eventually(f"{service} has {count} {rows}", lambda: database.execute(query).fetchone() == (count,))

    def wait_for_state(self, buyer: str, state: str) -> None:
        self.wait_for_rows("orders", 1, f"orders WHERE user_id = '{buyer}' AND state = '{state}'")

    def place(self, buyer: str) -> None:
        session = self.call("orders", "POST /sessions", {"user": buyer, "password": SECRET})
        self.sessions[buyer] = json.loads(session)["token"]
        order = self.call("orders", "POST /orders", {"items": [{"product": "book"}]}, buyer)
        self.orders[buyer] = json.loads(order)["id"]

    def act(self, buyer: str, action: str, body: object = None) -> None:
        self.call("orders", f"POST /orders/{self.orders[buyer]}/{action}", body, buyer)

    def buy(self, buyer: str, state: str) -> None:
        self.place(buyer)
        self.act(buyer, "pay", {"method": "pm_card_visa"})
        self.wait_for_state(buyer, state)


def trade_with_broker(shop: Shop) -> None:
    """Runs all services with half messages, until they have handled each event."""
    broker = shop.release.start_broker([*TOPICS.split(), "ORDER_CHANGES"], 4)
    services = [shop.start("orders", "order-service serve")]
    services += [shop.start(service, f"order-service {service}") for service in CONSUMERS]
    shop.call("orders", "PUT /products/book", {"name": "BOOK", "price_minor": 1000, "total_units": 100})

    shop.buy("completed", "shipped")
    shop.act("completed", "complete")
    shop.buy("refund-due", "shipped")
    shop.place("closed")
    shop.act("closed", "cancel")
    shop.call("partners", "PUT /faults", {"carrier": {"down": True}})
    shop.buy("parcel-due", "paid")
    shop.buy("refunded", "paid")
    shop.wait_for_rows("orders", 4, "coupons")
    shop.act("refunded", "refund")
    shop.wait_for_state("refunded", "refunded")

    shop.wait_for_rows("red-packets", 1, "red_packets WHERE state = 'refunded'")
    shop.wait_for_rows("red-packets", 4, "red_packets")
    packet = json.loads(shop.call("red-packets", f"GET /packets/{shop.orders['completed']}", buyer="completed"))
    shop.call("red-packets", f"POST /packets/{packet['id']}/open", buyer="closed")
    shop.call("orders", "POST /reconciliation")
    shop.wait_for_rows("points", 5, "points_entries")
    shop.wait_for_rows("logistics", 1, "shipments WHERE state = 'cancelled'")
    shop.wait_for_rows("logistics", 4, "shipments")
    shop.wait_for_rows("notifications", 14, "notices")
    shop.wait_for_rows("analytics", 1, "seen_orders WHERE state = 'refunded'")
    stop(*services, broker)


def trade_without_broker(shop: Shop, since: str) -> None:
    """Leaves work in the outboxes. `republish` adds a copy of each event, which must have no second effect."""
    run = shop.release.run
    run("mq outbox switch-topic --database sqlite://orders.db --group order-service --topic ORDER_EVENTS --to outbox")
    shop.release.environment |= {"OUTBOX": "true", "CLOSE_AFTER_SECONDS": "1"}
    orders = shop.start("orders", "order-service serve")
    shop.buy("just-paid", "paid")
    shop.place("unpaid")
    shop.act("refund-due", "return")
    stop(orders)
    for service in ["orders", "logistics"]:
        run(f"order-service republish {service} --since {since} --database-url sqlite://{service}.db")


if __name__ == "__main__":
    with Release(sys.argv[1]) as release:
        shop = Shop(release)
        began = datetime.now(timezone.utc).isoformat()
        simulators = [shop.start(name, f"seckill-demo {name}") for name in ["gateway", "partners"]]
        trade_with_broker(shop)
        trade_without_broker(shop, began)
        stop(*simulators)
        # A refund needs the gateway's record of the charge.
        for service in ["orders", "gateway", *CONSUMERS]:
            with shop.connect(service) as database:
                release.save("order-service", service, list(database.iterdump()))
