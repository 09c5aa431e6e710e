// Scenarios of transactions.
'use strict';

const assert = require('assert/strict');
const { TransactionResolution } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');
const { eventually } = require('./fixture');

/** Commits the body "checked" when it is asked for the second time. It knows nothing else. */
class Checker {
  checks = 0;

  async check(message) {
    const isKnown = ++this.checks > 1 && message.body.toString() === 'checked';
    return isKnown ? TransactionResolution.COMMIT : TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED;
  }
}

async function sendHalf(on, producer, body) {
  const transaction = producer.beginTransaction();
  await producer.send(on.message(body), transaction);
  return transaction;
}

async function assertOnly(on, body) {
  await on.ask(`settled ${on.name}`);
  assert.equal(await on.ask(`read ${on.name} 1`), body);
}

module.exports = {
  async 'transaction-verdicts'(on) {
    const producer = await on.producer(new Checker());
    await (await sendHalf(on, producer, 'committed')).commit();
    await (await sendHalf(on, producer, 'rolled-back')).rollback();
    await assertOnly(on, 'committed');
  },

  async 'transaction-check'(on) {
    const checker = new Checker();
    await sendHalf(on, await on.producer(checker), 'checked');
    await assertOnly(on, 'checked');
    assert(checker.checks >= 2, `the checker was asked ${checker.checks} times`);
  },

  async 'transaction-restart'(on) {
    on.address = await on.ask('broker');
    const transaction = await sendHalf(on, await on.producer(new Checker()), 'survivor');
    await on.ask('restart kill');
    // Calls fail until the client has connected again.
    await eventually(() => transaction.commit());
    await assertOnly(on, 'survivor');
  },
};
