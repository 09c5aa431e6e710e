// Helpers of a scenario: requests to the driver, clients with default settings, and waiting.
// Clients end with the process, because a push consumer waits for its long polls when it is stopped.
'use strict';

const assert = require('assert/strict');
const readline = require('readline');
const { setTimeout: sleep } = require('timers/promises');
const { ConsumeResult, Producer, PushConsumer, SimpleConsumer } = require('rocketmq-client-nodejs');

/** The time limit of a failing scenario. */
const TIMEOUT_MILLIS = 90_000;
/** Enough for an ack on a busy machine. A message whose response was lost comes again well before the timeout. */
const INVISIBLE_MILLIS = 30_000;

const openRequests = new Map();

function readResponses() {
  const lines = readline.createInterface({ input: process.stdin });
  lines.on('line', line => {
    const [name, ...response] = line.split(' ');
    openRequests.get(name)(response);
  });
  // The driver has gone.
  lines.on('close', () => process.exit(1));
}

/** The name is also that of the scenario's topic and group. */
class Fixture {
  constructor(address, name) {
    this.address = address;
    this.name = name;
  }

  async ask(request) {
    const response = new Promise(resolve => openRequests.set(this.name, resolve));
    console.log(`ASK ${this.name} ${request}`);
    const [status, ...words] = await response;
    const text = words.join(' ');
    assert.equal(status, 'OK', `${request}: ${text}`);
    return text;
  }

  options() {
    const { MQ_ACCESS_KEY: accessKey, MQ_SECRET_KEY: accessSecret, MQ_CA_FILE: caFile } = process.env;
    const sessionCredentials = accessKey ? { accessKey, accessSecret } : undefined;
    return { endpoints: this.address, namespace: '', sslEnabled: Boolean(caFile), sessionCredentials };
  }

  message(body, fields) {
    return { topic: this.name, body: Buffer.from(body), ...fields };
  }

  producer(checker) {
    // On a busy machine, an unoptimised broker needs more than the default 3 s for the largest message.
    return started(new Producer({ ...this.options(), topic: this.name, checker, requestTimeout: 30_000 }));
  }

  simpleConsumer(consumerGroup = this.name, filter = '*') {
    const subscriptions = new Map([[this.name, filter]]);
    return started(new SimpleConsumer({ ...this.options(), consumerGroup, subscriptions }));
  }

  /** Starts a push consumer, and returns the list of what it is given. */
  async pushConsumer() {
    const received = [];
    const subscriptions = new Map([[this.name, '*']]);
    const messageListener = listener(received);
    await started(new PushConsumer({ ...this.options(), consumerGroup: this.name, subscriptions, messageListener }));
    return received;
  }

  /** Receives and acknowledges with a new simple consumer until at least `count` messages have come. */
  async take(count, consumerGroup, filter) {
    const consumer = await this.simpleConsumer(consumerGroup, filter);
    const received = [];
    return eventually(async () => {
      await poll(consumer, received);
      return atLeast(received, count);
    });
  }
}

async function started(client) {
  await client.startup();
  return client;
}

/** Keeps the messages that it is given, and fails on the body "bad". */
function listener(received) {
  return {
    async consume(message) {
      // A copy, because the client counts its local retries in the message.
      received.push({ ...message });
      return message.body.toString() === 'bad' ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
    },
  };
}

/** Receives once, and acknowledges what came. */
async function poll(consumer, received) {
  for (const message of await consumer.receive(32, INVISIBLE_MILLIS)) {
    received.push(message);
    await consumer.ack(message);
  }
}

function atLeast(items, count) {
  assert(items.length >= count, `${items.length} of ${count} messages`);
  return [...items];
}

function waitFor(items, count) {
  return eventually(() => atLeast(items, count));
}

/** Repeats `attempt` until it throws nothing, and returns its result. */
async function eventually(attempt) {
  const deadline = Date.now() + TIMEOUT_MILLIS;
  for (;;) {
    try {
      return await attempt();
    } catch (failure) {
      if (Date.now() > deadline) throw failure;
    }
    await sleep(50);
  }
}

function bodies(messages) {
  return messages.map(message => message.body.toString());
}

function bodiesBy(field, messages) {
  const groups = {};
  for (const message of messages) {
    (groups[message[field]] ??= []).push(message.body.toString());
  }
  return groups;
}

module.exports = {
  INVISIBLE_MILLIS,
  Fixture,
  atLeast,
  bodies,
  bodiesBy,
  eventually,
  listener,
  poll,
  readResponses,
  waitFor,
};
