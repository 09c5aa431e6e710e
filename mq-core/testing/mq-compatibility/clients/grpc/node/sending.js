// Scenarios for each kind of message.
'use strict';

const assert = require('assert/strict');
const { bodies, bodiesBy, waitFor } = require('./fixture');

module.exports = {
  async 'send-normal'(on) {
    const producer = await on.producer();
    const properties = new Map([['colour', 'blue']]);
    const receipt = await producer.send(on.message('hello', { tag: 'paid', keys: ['a', 'b'], properties }));
    const [received] = await on.take(1);
    assert.deepEqual([received.body.toString(), received.tag, received.keys], ['hello', 'paid', ['a', 'b']]);
    assert.equal(received.properties.get('colour'), 'blue');
    assert.equal(received.messageId, receipt.messageId);
  },

  async 'send-wrong-type'(on) {
    await on.ask(`topic ${on.name} 4 message.type=FIFO`);
    const producer = await on.producer();
    await assert.rejects(producer.send(on.message('normal')), /message type not match/);
  },

  async 'send-fifo'(on) {
    await on.ask(`topic ${on.name} 4 message.type=FIFO`);
    await on.ask(`group ${on.name} fifo=true`);
    const producer = await on.producer();
    const received = await on.pushConsumer();
    const sent = [];
    for (let number = 0; number < 50; number++) {
      sent.push(on.message(`${number}`, { messageGroup: `group-${number % 10}` }));
      await producer.send(sent[number]);
    }
    assert.deepEqual(bodiesBy('messageGroup', await waitFor(received, 50)), bodiesBy('messageGroup', sent));
  },

  async 'send-delay'(on) {
    const producer = await on.producer();
    const due = Date.now() + 3000;
    await producer.send(on.message('due', { deliveryTimestamp: new Date(due) }));
    await on.take(1);
    assert(Date.now() >= due, `the message came ${due - Date.now()} ms early`);
  },

  async 'send-recall'(on) {
    const producer = await on.producer();
    const receipt = await producer.send(on.message('recalled', { delay: 15_000 }));
    await producer.recallMessage(on.name, receipt.recallHandle);
    await producer.send(on.message('later', { delay: 17_000 }));
    assert.deepEqual(bodies(await on.take(1)), ['later']);
  },

  async 'send-priority'(on) {
    await on.ask(`topic ${on.name} 8 message.type=PRIORITY`);
    const producer = await on.producer();
    // This client sends priority 0 with the type NORMAL.
    for (const priority of [1, 7, 0, 4]) {
      await producer.send(on.message(`${priority}`, { priority }));
    }
    assert.deepEqual(bodies(await on.take(4)), ['7', '4', '1', '0']);
  },

  async 'send-large'(on) {
    // This client limits a response to 4 MiB.
    const body = 'x'.repeat((4 << 20) - 4096);
    const producer = await on.producer();
    await producer.send(on.message(body));
    const [received] = bodies(await on.take(1));
    assert(received === body, `another body of ${received.length} bytes came`);
  },
};
