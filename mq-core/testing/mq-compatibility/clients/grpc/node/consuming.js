// Scenarios of push, simple and lite consumers.
'use strict';

const assert = require('assert/strict');
const { setTimeout: sleep } = require('timers/promises');
const { FilterExpression, LitePushConsumerBuilder } = require('rocketmq-client-nodejs');
const { Code, FilterType } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');
const { INVISIBLE_MILLIS, atLeast, bodies, bodiesBy, eventually, listener, poll, waitFor } = require('./fixture');

async function createLiteGroup(on, model) {
  await on.ask(`topic ${on.name} 4 message.type=LITE`);
  await on.ask(`group ${on.name} fifo=true lite.bind.topic=${on.name} lite.sub.model=${model}`);
}

async function liteConsumer(on, ...liteTopics) {
  const received = [];
  const consumer = await new LitePushConsumerBuilder()
    .setClientConfiguration(on.options())
    .setConsumerGroup(on.name)
    .bindTopic(on.name)
    .setMessageListener(listener(received))
    .build();
  for (const liteTopic of liteTopics) {
    await consumer.subscribeLite(liteTopic);
  }
  return received;
}

function waitForBodies(received, expected) {
  return eventually(() => {
    const arrived = new Set(bodies(received));
    const missing = expected.filter(body => !arrived.has(body));
    assert.deepEqual(missing, []);
  });
}

function attempts(messages) {
  return messages.map(message => `${message.body} ${message.deliveryAttempt}`);
}

module.exports = {
  async 'consume-push'(on) {
    const producer = await on.producer();
    const received = await on.pushConsumer();
    const sent = Array.from({ length: 40 }, (_, number) => `${number}`.padStart(2, '0'));
    for (const body of sent) {
      await producer.send(on.message(body));
    }
    assert.deepEqual(bodies(await waitFor(received, 40)).sort(), sent);
    assert(await on.ask(`consumers ${on.name}`), 'the consumer is not listed');
  },

  async 'consume-filter'(on) {
    await on.ask(`topic ${on.name} 1`);
    const producer = await on.producer();
    for (const [tag, amount] of ['a1', 'b7', 'b2', 'a9']) {
      await producer.send(on.message(tag + amount, { tag, properties: new Map([['amount', amount]]) }));
    }
    assert.deepEqual(bodies(await on.take(2, `${on.name}-tag`, 'a')), ['a1', 'a9']);
    const sql = new FilterExpression('amount > 5', FilterType.SQL);
    assert.deepEqual(bodies(await on.take(2, `${on.name}-sql`, sql)), ['b7', 'a9']);
  },

  async 'consume-simple'(on) {
    const producer = await on.producer();
    const consumer = await on.simpleConsumer();
    assert.deepEqual(await eventually(() => consumer.receive()), []);
    await producer.send(on.message('twice'));
    const [first] = await eventually(async () => atLeast(await consumer.receive(1, 1000), 1));
    const [second] = await eventually(async () => atLeast(await consumer.receive(1, INVISIBLE_MILLIS), 1));
    assert.equal(second.deliveryAttempt, 2);
    await assert.rejects(consumer.ack(first), { code: Code.INVALID_RECEIPT_HANDLE });
    await consumer.changeInvisibleDuration(second, 60_000);
    await consumer.changeInvisibleDuration(second, 120_000);
    await consumer.ack(second);
  },

  async 'consume-compressed'(on) {
    await on.ask(`topic ${on.name} 1`);
    const producer = await on.producer();
    await producer.send(on.message('from-grpc'));
    assert.equal(await on.ask(`read ${on.name} 1`), 'from-grpc');
    const expected = ['from-grpc'];
    for (const compression of ['none', 'zlib', 'lz4', 'zstd']) {
      const key = `key-${compression}`;
      await on.ask(`send ${on.name} ${compression} ${key}`);
      expected.push(key.repeat(2000));
    }
    assert.deepEqual(bodies(await on.take(5)), expected);
  },

  async 'consume-retry'(on) {
    await on.ask(`group ${on.name} retries=2 backoff=1000`);
    const producer = await on.producer();
    await producer.send(on.message('bad'));
    const started = performance.now();
    const received = await on.pushConsumer();
    assert.equal(await on.ask(`read %DLQ%${on.name} 1`), 'bad');
    assert(performance.now() - started > 1900, 'the attempts had no pauses of 1 s between them');
    assert.deepEqual(attempts(received), ['bad 1', 'bad 2', 'bad 3']);
  },

  async 'consume-retry-fifo'(on) {
    await on.ask(`group ${on.name} fifo=true retries=2 backoff=1000`);
    const producer = await on.producer();
    const received = await on.pushConsumer();
    for (const body of ['bad', 'next']) {
      await producer.send(on.message(body, { messageGroup: 'group' }));
    }
    assert.deepEqual(attempts(await waitFor(received, 4)), ['bad 1', 'bad 2', 'bad 3', 'next 1']);
    assert.equal(await on.ask(`read %DLQ%${on.name} 1`), 'bad');
  },

  async 'lite-subscribe'(on) {
    await createLiteGroup(on, 'Shared');
    const producer = await on.producer();
    const received = await liteConsumer(on, 'room', 'hall');
    const numbers = ['0', '1', '2'];
    for (const number of numbers) {
      for (const liteTopic of ['cellar', 'room', 'hall']) {
        await producer.send(on.message(number, { liteTopic }));
      }
    }
    assert.deepEqual(bodiesBy('liteTopic', await waitFor(received, 6)), { room: numbers, hall: numbers });
  },

  async 'lite-exclusive'(on) {
    await createLiteGroup(on, 'Exclusive');
    const producer = await on.producer();
    const earlier = await liteConsumer(on, 'room');
    await producer.send(on.message('first', { liteTopic: 'room' }));
    await waitFor(earlier, 1);
    const later = await liteConsumer(on, 'room');
    await producer.send(on.message('second', { liteTopic: 'room' }));
    await waitForBodies(later, ['second']);
    assert.deepEqual(bodies(earlier), ['first']);
  },

  async 'restart-under-load'(on) {
    on.address = await on.ask('broker');
    const producer = await on.producer();
    const consumer = await on.simpleConsumer();
    const acknowledged = [];
    const received = [];
    let finished = false;
    const repeat = async step => {
      for (let number = 0; !finished; number++) {
        // Calls fail while the broker is down.
        await step(`${number}`).catch(() => {});
        await sleep(20);
      }
    };
    repeat(body => producer.send(on.message(body)).then(() => acknowledged.push(body)));
    repeat(() => poll(consumer, received));
    try {
      await waitFor(received, 20);
      await on.ask('restart kill');
      await waitForBodies(received, await waitFor(acknowledged, acknowledged.length + 20));
    } finally {
      finished = true;
    }
  },
};
