"""A loyalty service: adds points for each paid order of the shop, once, and publishes LOYALTY_POINTS_ADDED."""

import argparse
import json
import signal
import threading

from sqlalchemy import BigInteger, String, create_engine, make_url
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from checkback import Broker, Consumer, Inbox, Message, Publisher

DRIVERS = {"postgres": "postgresql+psycopg", "postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql"}


class Base(DeclarativeBase):
    pass


class Award(Base):
    __tablename__ = "loyalty_awards"

    order_id: Mapped[str] = mapped_column(String(100), primary_key=True)
    user_id: Mapped[str] = mapped_column(String(100))
    points: Mapped[int] = mapped_column(BigInteger)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--database", required=True, help="postgres://user@host/db or mysql://user@host/db")
    parser.add_argument("--broker", default="127.0.0.1:8081")
    parser.add_argument("--group", default="loyalty", help="the relay's --group")
    parser.add_argument("--consumer-group", default="loyalty")
    arguments = parser.parse_args()

    url = make_url(arguments.database)
    engine = create_engine(url.set(drivername=DRIVERS.get(url.drivername, url.drivername)), pool_pre_ping=True)
    Base.metadata.create_all(engine)
    publisher = Publisher(arguments.group)

    def add_points(session: Session, message: Message) -> None:
        if message.tag != "PAID":
            return
        paid = json.loads(message.body)
        award = {"order_id": paid["order_id"], "user_id": paid["user_id"], "points": paid["amount_minor"] // 100}
        session.add(Award(**award))
        publisher.publish(session, "LOYALTY_POINTS_ADDED", json.dumps(award), keys=message.keys or paid["order_id"])

    stop = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stop.set())
    inbox = Inbox(sessionmaker(engine).begin, arguments.consumer_group)
    with Consumer(inbox, {"ORDER_EVENTS": add_points}, broker=Broker(arguments.broker)):
        print("ready", flush=True)
        stop.wait()


if __name__ == "__main__":
    main()
