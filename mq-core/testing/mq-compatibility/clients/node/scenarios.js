'use strict';

const { Producer } = require('ali-ons');
const { Absent, becomes, isOk } = require('./fixture');

async function send(fixture) {
  const producer = await fixture.producer();
  const bodies = Array.from({ length: 10 }, (_, number) => `send-${number}`);
  for (const body of bodies) {
    isOk(await producer.send(fixture.message(body)));
  }
  const seen = await fixture.reads();
  await becomes('messages', bodies, () => [...seen].sort());
}

async function delayed(fixture) {
  const producer = await fixture.producer();
  isOk(await producer.send(fixture.message('now')));
  const seen = await fixture.reads();
  await becomes('messages', ['now'], () => seen);
  const later = fixture.message('later');
  later.delayTimeLevel = 2;
  const sent = Date.now();
  isOk(await producer.send(later));
  await becomes('messages', ['now', 'later'], () => seen);
  const waited = Date.now() - sent;
  if (waited < 1900) {
    throw new Error(`delivered ${waited} ms after it was sent, with a delay of 2 s`);
  }
}

async function tags(fixture) {
  const producer = await fixture.producer();
  for (const tag of ['red', 'green', 'blue']) {
    isOk(await producer.send(fixture.message(tag, tag)));
  }
  const seen = await fixture.reads('red || green');
  await becomes('messages', ['green', 'red'], () => [...seen].sort());
}

async function retry(fixture) {
  const producer = await fixture.producer();
  isOk(await producer.send(fixture.message('poison')));
  const attempts = [];
  await fixture.consumes(message => {
    attempts.push([message.topic, message.body.toString(), message.reconsumeTimes]);
    // Not `ACTION_RETRY`, because ali-ons 3.12.0 ignores it for redelivered messages.
    if (attempts.length < 3) {
      throw new Error('not yet');
    }
  });
  const expected = [0, 1, 2].map(times => [fixture.topic, 'poison', times]);
  await becomes('attempts', expected, () => attempts);
}

async function transaction() {
  const calls = Object.getOwnPropertyNames(Producer.prototype).filter(name => /transaction/i.test(name));
  if (calls.length === 0) {
    throw new Absent('the producer of ali-ons has no call for one');
  }
  throw new Error(`ali-ons has ${calls} now: write the scenarios`);
}

module.exports = {
  'send-sync': send,
  'send-delayed': delayed,
  'consume-tags': tags,
  'consume-retry': retry,
  transaction,
};
