const { Producer, SimpleConsumer } = require('rocketmq-client-nodejs');
const { TransactionResolution } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');

async function main() {
  const options = { endpoints: process.argv[2], namespace: '' };

  // Look the order up in your database here, and return COMMIT or ROLLBACK once you know.
  const checker = { check: async () => TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED };
  const producer = new Producer({ ...options, topic: 'orders', checker });
  await producer.startup();
  const transaction = producer.beginTransaction();
  await producer.send({ topic: 'orders', keys: ['order-42'], body: Buffer.from('order 42') }, transaction);
  // Commit your database transaction here.
  await transaction.commit();

  const subscriptions = new Map([['orders', '*']]);
  const consumer = new SimpleConsumer({ ...options, consumerGroup: 'shipping', subscriptions });
  await consumer.startup();
  for (const message of await consumer.receive(16, 30_000)) {
    console.log('received', message.body.toString());
    await consumer.ack(message);
  }

  await consumer.shutdown();
  await producer.shutdown();
}

main();
