// The buffer and the dispatcher, on a real inbox and without a broker.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { BUSY_RUN_COMMITS, MessageBuffer } from "../src/buffer.js";
import { Dispatcher } from "../src/dispatcher.js";
import type { BatchHandler } from "../src/handler.js";
import { Inbox } from "../src/inbox.js";
import { type Task, toRuns } from "../src/run.js";
import { Settings } from "../src/settings.js";
import { Subscription } from "../src/subscription.js";
import { topic } from "../src/topic.js";
import { delivery, openShop, seeded } from "./support.js";

const settings = new Settings({ group: "g", logger: { warn() {}, error() {} } });

function subscribe(
  name: string,
  batchSize: number,
  handler: BatchHandler<Buffer, unknown> = () => {},
  inboxes: Inbox<unknown>[] = [],
) {
  return new Subscription(settings, inboxes, topic(name), handler, batchSize, {});
}

/** A body of the form `KEY-EVENT` has an order key. */
function receive(subscription: Subscription, bodies: string[]) {
  const tasks = bodies.map((body): Task => {
    const message = delivery({ id: body, body: Buffer.from(body), orderKey: /(.*)-/.exec(body)?.[1] });
    const receipt = { messageId: body, receiptHandle: "", queueId: 0, queueOffset: 0 };
    const state = { renewAt: Infinity, maxBatchSize: subscription.batchSize, isSecondTry: false, ending: undefined };
    return { subscription, delivery: message, route: subscription.route(message), receipt, ...state };
  });
  return toRuns(tasks, false);
}

/** Handles one receive, in which the bodies that end with `!` fail. Returns the effects, the outcome of each body, and the reports. */
async function dispatch(t: TestContext, bodies: string[], batchSize: number, before = "") {
  const shop = await openShop(t);
  if (before) await shop.execute(before);
  const handler: BatchHandler<Buffer, unknown> = async (messages, { tx }) => {
    for (const { id } of messages) await shop.addEffect(tx, id);
    if (messages.some(({ id }) => id.endsWith("!"))) throw new Error("declined");
  };
  const buffer = new MessageBuffer(4);
  buffer.add(receive(subscribe("PAID", batchSize, handler, [new Inbox(shop.database, 60_000, undefined)]), bodies), 0);
  const reports: Task[][] = [];
  await new Promise<void>((resolve) => {
    const reporter = { add: (tasks: Task[]) => reports.push([...tasks]), requestFlush() {} };
    new Dispatcher(settings, buffer, reporter, () => buffer.isIdle && resolve()).dispatch();
  });
  const outcomes = reports.flat().map((task) => [task.delivery.id, task.ending?.outcome ?? "unstarted"]);
  assert.equal(outcomes.length, bodies.length);
  return { effects: await shop.effects(), outcomes: Object.fromEntries(outcomes), reports };
}

/** Returns a buffer with two workers and these messages, which has had a confirmation at the time 0. */
function afterConfirmation(bodies: string[]) {
  const paid = subscribe("PAID", 1);
  const buffer = new MessageBuffer(2);
  buffer.add(receive(paid, ["first", ...bodies]), 0);
  commitNext(buffer);
  const job = buffer.take(0);
  assert(job?.kind === "confirm", "the first commit after a pause must not wait");
  buffer.release(job, 0, 0);
  return buffer;
}

function commitNext(buffer: MessageBuffer) {
  const job = buffer.take(0);
  assert(job?.kind === "handle");
  buffer.addCommit({ batch: job.batch, commit: { rows: [], isDuplicate: false, epoch: undefined } });
  buffer.release(job, 0, 0);
}

test("commits without a key share a confirmation after 50 ms", () => {
  const buffer = afterConfirmation(["1", "2"]);
  commitNext(buffer);
  commitNext(buffer);
  assert.deepEqual([buffer.take(49), buffer.nextJobAt], [undefined, 50]);
  const job = buffer.take(50);
  assert.equal(job?.kind === "confirm" && job.commits.length, 2);
});

test("each shard has its own confirmation, which waits for no other", async (t) => {
  const { database } = await openShop(t);
  const shards = [0, 1].map(() => new Inbox(database, 60_000, undefined));
  const paid = new Subscription(settings, shards, topic("PAID"), () => {}, 1, { shard: ({ id }) => Number(id) % 2 });
  const buffer = afterConfirmation([]);
  buffer.add(receive(paid, ["1", "2", "3"]), 0);
  for (let count = 0; count < 3; count++) commitNext(buffer);
  const ids = [buffer.take(50), buffer.take(50)].map(
    (job) => job?.kind === "confirm" && job.commits.map(({ batch }) => batch.tasks[0]?.delivery.id),
  );
  assert.deepEqual(ids, [["1", "3"], ["2"]]);
});

const busyKeyAndBacklog = ["a-1", "a-2", ...Array.from({ length: 99 }, (_, index) => String(index))];
for (const [name, bodies, busyWorkers, commits, isEarly] of [
  ["no key", ["1"], 0, 1, false],
  ["a key", ["a-1"], 0, 1, true],
  ["a key before a backlog", ["a-1", "1"], 0, 1, false],
  ["a key beside a busy worker", ["1", "a-1"], 1, 1, false],
  ["a busy key beside a busy worker", ["1", "a-1", "a-2"], 1, 1, true],
  ["a busy key before a backlog", busyKeyAndBacklog, 0, BUSY_RUN_COMMITS - 1, false],
  ["a busy key behind enough commits", busyKeyAndBacklog, 0, BUSY_RUN_COMMITS, true],
] as const) {
  test(`a commit with ${name} ${isEarly ? "is confirmed early" : "waits for the interval"}`, () => {
    const buffer = afterConfirmation([...bodies]);
    for (let count = 0; count < busyWorkers; count++) buffer.take(0);
    for (let count = 0; count < commits; count++) commitNext(buffer);
    assert.equal(buffer.take(0)?.kind === "confirm", isEarly);
  });
}

test("the commits of a confirmation share a report", async (t) => {
  const { reports } = await dispatch(t, ["1", "2", "3", "4", "5", "6", "7", "8"], 1);
  assert(reports.some((tasks) => tasks.length > 1));
});

test("a topic's room counts only the workers that are busy with it", () => {
  const [slow, quick] = [subscribe("SLOW", 1), subscribe("QUICK", 1)];
  const buffer = new MessageBuffer(2);
  buffer.add(receive(slow, ["1", "2"]), 0);
  while (buffer.take(0));
  assert.deepEqual([buffer.room(slow, 0), buffer.room(quick, 0)], [0, 2]);
});

for (const [durationMs, room] of [
  [1, 2],
  [100, 1],
] as const) {
  test(`after a transaction of ${durationMs} ms, one worker has room for ${room}`, () => {
    const paid = subscribe("PAID", 1);
    const buffer = new MessageBuffer(1);
    buffer.add(receive(paid, ["1"]), 0);
    buffer.release(buffer.take(0) ?? assert.fail(), 0, durationMs);
    assert.equal(buffer.room(paid, durationMs), room);
  });
}

test("a batch has one topic", () => {
  const [paid, other] = [subscribe("PAID", 8), subscribe("OTHER", 8)];
  const buffer = new MessageBuffer(1);
  buffer.add([...receive(paid, ["1"]), ...receive(other, ["2"]), ...receive(paid, ["3"])], 0);
  const job = buffer.take(0);
  assert.deepEqual(job?.kind === "handle" && job.batch.tasks.map((task) => task.delivery.id), ["1", "3"]);
});

test("a message that has waited a second goes back", () => {
  const buffer = new MessageBuffer(1);
  buffer.add(receive(subscribe("PAID", 1), ["1"]), 0);
  assert.deepEqual([buffer.withdraw(1000).length, buffer.withdraw(1001).length], [0, 1]);
});

test("an outage postpones a message, and does not fail it", async (t) => {
  const { outcomes } = await dispatch(t, ["a-1", "a-2"], 1, "DROP TABLE checkback_inbox");
  assert.deepEqual(outcomes, { "a-1": "postponed", "a-2": "unstarted" });
});

for (const batchSize of [1, 3, 32]) {
  test(`in batches of ${batchSize}, each key is handled in order until its first failure`, async (t) => {
    const random = seeded(t);
    const bodies = Array.from({ length: 60 }, (_, index) => `${random(8)}-${index}${random(10) ? "" : "!"}`);
    const { effects, outcomes } = await dispatch(t, bodies, batchSize);
    for (let key = 0; key < 8; key++) {
      const events = bodies.filter((body) => body.startsWith(`${key}-`));
      const failure = [...events, "!"].findIndex((body) => body.endsWith("!"));
      const expected = events.map((_, index) =>
        index < failure ? "handled" : index === failure ? "failed" : "unstarted",
      );
      assert.deepEqual(
        events.map((body) => outcomes[body]),
        expected,
      );
      assert.deepEqual(
        effects.filter((body) => events.includes(String(body))),
        events.slice(0, failure),
      );
    }
  });
}
