// Helpers of a scenario: its own names, clients that are stopped at its end, and waiting.
'use strict';

const assert = require('assert');
const { setTimeout: sleep } = require('timers/promises');
const { Consumer, Message, Producer } = require('ali-ons');

/** The time limit of a failing test. */
const TIMEOUT_MILLIS = 120_000;
/** Every broker that creates topics automatically has this one. */
const DEFAULT_TOPIC = 'TBW102';

/** The client does not support this. */
class Absent extends Error {}

class Fixture {
  constructor(nameServer, name) {
    this.topic = `node_${name.replaceAll('-', '_')}_${Date.now().toString(36)}`;
    this.clients = [];
    this.options = {
      nameSrv: nameServer,
      // Without these variables the client does not sign. It has no TLS.
      accessKey: process.env.MQ_ACCESS_KEY,
      secretKey: process.env.MQ_SECRET_KEY,
      // The constructor requires it, although only a name server found by URL needs it.
      httpclient: {},
      // Separate connections and timers, so that a failing scenario does not stop another.
      instanceName: this.topic,
      sendMsgTimeout: 20_000,
      // Shortens the time until a consumer finds its retry topic. The defaults are 30 s and 10 s.
      pollNameServerInteval: 1000,
      rebalanceInterval: 1000,
    };
  }

  async close() {
    for (const client of this.clients.reverse()) {
      await client.close();
    }
  }

  async producer() {
    await this.createTopic();
    return this.startProducer();
  }

  async startProducer(options) {
    const producer = new Producer({ ...this.options, producerGroup: `${this.topic}_producer`, ...options });
    this.clients.push(producer);
    await producer.ready();
    return producer;
  }

  /** Creates the topic first, because this client refuses to send to a topic that the name server does not know. */
  async createTopic() {
    const { _mqClient: client } = await this.startProducer({
      instanceName: `${this.topic}_admin`,
      accessKey: process.env.MQ_ADMIN_ACCESS_KEY,
      secretKey: process.env.MQ_ADMIN_SECRET_KEY,
    });
    const route = await client.getDefaultTopicRouteInfoFromNameServer(DEFAULT_TOPIC);
    const topic = { topicName: this.topic, readQueueNums: 4, writeQueueNums: 4, perm: 6, topicFilterType: 'SINGLE_TAG' };
    for (const broker of route.brokerDatas) {
      await client.createTopic(broker.brokerAddrs[0], DEFAULT_TOPIC, { ...topic, topicSysFlag: 0, order: false });
    }
  }

  message(body, tag = 'tag') {
    const message = new Message(this.topic, tag, body);
    message.keys = [`key-${body}`];
    return message;
  }

  /** Starts a group with one member. The message is delivered again if `handle` throws. */
  async consumes(handle, tags = '*') {
    const consumer = new Consumer({ ...this.options, consumerGroup: `${this.topic}_consumer_${this.clients.length}` });
    this.clients.push(consumer);
    consumer.on('error', error => console.error(error));
    consumer.subscribe(this.topic, tags, async message => handle(message));
    await consumer.ready();
  }

  /** The bodies that a new group receives from the topic, in order of arrival. */
  async reads(tags) {
    const bodies = [];
    await this.consumes(message => void bodies.push(message.body.toString()), tags);
    return bodies;
  }
}

function isOk(result) {
  assert.strictEqual(result.sendStatus, 'SEND_OK');
  assert.ok(result.msgId, 'a message id');
}

/** Waits until `actual()` is the expected value. */
async function becomes(what, expected, actual) {
  const wanted = JSON.stringify(expected);
  const deadline = Date.now() + TIMEOUT_MILLIS;
  while (JSON.stringify(actual()) !== wanted) {
    assert.ok(Date.now() < deadline, `${what}: expected ${wanted}, got ${JSON.stringify(actual())}`);
    await sleep(20);
  }
}

module.exports = { Absent, Fixture, becomes, isOk };
