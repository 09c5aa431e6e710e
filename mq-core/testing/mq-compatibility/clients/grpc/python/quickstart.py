import sys

from rocketmq import ClientConfiguration, Credentials, FilterExpression, Message, Producer, SimpleConsumer
from rocketmq import TransactionChecker, TransactionResolution


class Checker(TransactionChecker):
    def check(self, message):
        # Look the order up in your database here, and return COMMIT or ROLLBACK once you know.
        return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED


configuration = ClientConfiguration(sys.argv[1], Credentials())

producer = Producer(configuration, ["orders"], Checker())
producer.startup()
order = Message()
order.topic = "orders"
order.keys = "order-42"
order.body = b"order 42"
transaction = producer.begin_transaction()
producer.send(order, transaction)
# Commit your database transaction here.
transaction.commit()

consumer = SimpleConsumer(configuration, "shipping", {"orders": FilterExpression()})
consumer.startup()
for message in consumer.receive(16, invisible_duration=30):
    print("received", message.body.decode())
    consumer.ack(message)

consumer.shutdown()
producer.shutdown()
