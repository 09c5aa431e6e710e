import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { inspect } from "node:util";
import { Consumer, type ConsumerOptions, topic } from "checkback";
import { deliver } from "checkback/testing";
import { DrizzleQueryError } from "drizzle-orm";
import { z } from "zod";
import { resolveBroker } from "../src/broker.js";
import { describeError, isConflict } from "../src/errors.js";
import { GRACE_MS, handlerTimeout, MAX_ABANDONED_CALLS } from "../src/handler.js";
import { outcomeOf, PermanentError, RetryAfter } from "../src/outcome.js";
import { openShop } from "./support.js";

const Paid = topic("PAID", z.number());

test("a business key lets only the first message take effect", async (t) => {
  const { database } = await openShop(t);
  const consumer = new Consumer({ group: "g", database }).on(Paid, () => {}, { key: ({ body }) => `order-${body}` });
  assert.deepEqual([await deliver(consumer, Paid, 7), await deliver(consumer, Paid, 7)], ["handled", "duplicate"]);
});

test("each message takes effect in its shard", async (t) => {
  const [even, odd] = [await openShop(t), await openShop(t)];
  const consumer = new Consumer({ group: "g", database: [even.database, odd.database] });
  consumer.on(Paid, ({ body }, { tx }) => even.addEffect(tx, body), { shard: ({ body }) => body % 2 });
  for (const body of [1, 2, 3]) await deliver(consumer, Paid, body);
  assert.deepEqual([await even.effects(), await odd.effects()], [["2"], ["1", "3"]]);
});

test("a handler that returns after its signal has aborted does not commit", async (t) => {
  const { database, addEffect, effects } = await openShop(t);
  const consumer = new Consumer({ group: "g", database, timeoutMs: 20 }).on(Paid, async (_, { tx, signal }) => {
    await addEffect(tx, "slow");
    await once(signal, "abort");
  });
  await assert.rejects(deliver(consumer, Paid, 7), /exceeded its timeout of 20 ms/);
  assert.deepEqual(await effects(), []);
});

for (const hasInbox of [false, true]) {
  test(`${hasInbox ? "with" : "without"} an inbox, a worker waits for its handler while too many are abandoned`, async (t) => {
    const options = hasInbox ? { database: (await openShop(t)).database } : {};
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const wakers: (() => void)[] = [];
    const consumer = new Consumer<unknown>({ group: "g", timeoutMs: 1000, ...options }).on(Paid, async () => {
      await setImmediate();
      t.mock.timers.tick(1000 + GRACE_MS);
      await new Promise<void>((wake) => wakers.push(wake));
    });
    const hang = () => deliver(consumer, Paid, 7).catch(() => {});
    for (let count = 0; count < MAX_ABANDONED_CALLS; count++) await hang();

    const waiting = hang();
    while (wakers.length === MAX_ABANDONED_CALLS) await setImmediate();
    assert.equal(await Promise.race([waiting, setImmediate("waits")]), "waits");
    for (const wake of wakers) wake();
    await waiting;
    await hang();
  });
}

test("a copy of a handler's context has its signal", async () => {
  const consumer = new Consumer({ group: "g" }).on(Paid, (_, context) =>
    assert.equal({ ...context }.signal, context.signal),
  );
  await deliver(consumer, Paid, 7);
});

test("a handler that rolls back by itself fails", async (t) => {
  const { database } = await openShop(t);
  const consumer = new Consumer({ group: "g", database }).on(Paid, (_, { tx }) => database.execute(tx, "ROLLBACK", []));
  await assert.rejects(deliver(consumer, Paid, 7), /ended early/);
});

test("a conflict runs the handler again with an unchanged message", async (t) => {
  const { database } = await openShop(t);
  const List = topic("LIST", z.array(z.number()));
  const seen: unknown[] = [];
  const consumer = new Consumer({ group: "g", database }).on(List, ({ body }) => {
    if (seen.push(body.pop()) === 1) throw Object.assign(new Error("deadlock"), { code: "40P01" });
  });
  assert.equal(await deliver(consumer, List, [7]), "handled");
  assert.deepEqual(seen, [7, 7]);
});

test("a conflict runs the handler again with unchanged bytes and the same idempotency key", async (t) => {
  const { database } = await openShop(t);
  const Raw = topic("RAW");
  const seen: string[] = [];
  const consumer = new Consumer({ group: "g", database }).on(Raw, ({ body, idempotencyKey }) => {
    seen.push(`${body} ${idempotencyKey}`);
    body.fill(0);
    if (seen.length === 1) throw Object.assign(new Error("deadlock"), { code: "40P01" });
  });
  await deliver(consumer, Raw, "seven");
  assert.equal(seen[1], seen[0]);
});

test("a body that fails its schema does not reach the handler", async () => {
  const consumer = new Consumer({ group: "g" }).on(Paid, () => assert.fail());
  await assert.rejects(deliver(consumer, topic("PAID"), '"seven"'), /fails its schema/);
});

test("a message with another tag does not reach the handler", async () => {
  const consumer = new Consumer({ group: "g" }).on(Paid, () => assert.fail(), { tags: ["paid"] });
  await assert.rejects(deliver(consumer, Paid, 7, { tag: "refunded" }), /subscribes to "paid"/);
});

const BAD_OPTIONS: [Partial<ConsumerOptions<unknown>>, RegExp][] = [
  [{ group: "a.b" }, /consumer group/],
  [{ concurrency: 0 }, /concurrency must be/],
  [{ timeoutMs: Number.NaN }, /timeoutMs must be/],
  [{ invisibleMs: 30 }, /invisibleMs must be/],
  [{ isolation: "snapshot" as never }, /isolation must be/],
  [{ database: undefined }, /must be an adapter/],
  [{ database: [] }, /must not be empty/],
];
for (const [options, message] of BAD_OPTIONS) {
  test(`the option ${inspect(options)} is rejected`, () =>
    assert.throws(() => new Consumer({ group: "g", ...options }), message));
}

test("a second handler of a topic is rejected", () => {
  assert.throws(() => new Consumer({ group: "g" }).on(Paid, () => {}).on(Paid, () => {}), /has a handler already/);
});

test("a tag expression in place of a tag is rejected", () => {
  assert.throws(() => new Consumer({ group: "g" }).on(Paid, () => {}, { tags: ["a || b"] }), /single tags/);
});

for (const [name, error, outcome, delayMs] of [
  ["any error", new Error(), "failed", 0],
  ["a thrown null", null, "failed", 0],
  ["a wrapped PermanentError", new Error("", { cause: new PermanentError() }), "permanent", 0],
  ["RetryAfter beyond 12 hours", new RetryAfter(Infinity), "later", 43_200_000],
  ["RetryAfter with no number", new RetryAfter(Number.NaN), "later", 0],
  ["a PermanentError after the timeout", handlerTimeout(1, { cause: new PermanentError() }), "failed", 0],
] as const) {
  test(`${name} has the outcome ${outcome}`, () => assert.deepEqual(outcomeOf(error), { outcome, delayMs }));
}

test("a long query leaves room for its cause in the broker's 1,024 bytes", () => {
  const error = new Error("x".repeat(5000), { cause: new TypeError("the reason") });
  assert.match(describeError(error).slice(0, 1024), /: TypeError: the reason$/);
});

test("the reason at the end of a long wrapper stays", () => {
  const error = new Error(`${"code ".repeat(100)}Unique constraint failed`, { cause: new Error("driver") });
  assert.match(describeError(error), /Unique constraint failed: driver$/);
});

test("the values of Drizzle's query are left out", () => {
  const error = new DrizzleQueryError("insert into users values ($1)", ["hunter2"], new Error("duplicate key"));
  assert.doesNotMatch(describeError(error), /hunter2/);
});

for (const [fields, expected] of [
  [{ code: "40001" }, true],
  [{ code: "ER_CHECKREAD", errno: 1020 }, true],
  [{ code: 1020, originalCode: "1020" }, true],
  [{ code: 40001 }, false],
  [{ code: 1020 }, false],
] as const) {
  test(`an error with ${inspect(fields)} is ${expected ? "a" : "no"} conflict`, () =>
    assert.equal(isConflict(Object.assign(new Error(), fields)), expected));
}

test("a cycle of causes ends", () => {
  const error = new Error("again");
  error.cause = error;
  assert.equal(isConflict(error), false);
});

for (const [fault, environment, message] of [
  ["a user without a secret", { MQ_ACCESS_KEY: "shop" }, /need both/],
  [
    "credentials without TLS",
    { MQ_ACCESS_KEY: "a", MQ_SECRET_KEY: "b", CHECKBACK_BROKER: "localhost:1;127.0.0.1.example:1" },
    /verified/,
  ],
  ["an address without a port", { CHECKBACK_BROKER: "broker" }, /host:port/],
  ["MQ_TLS=yes", { MQ_TLS: "yes" }, /true or false/],
  ["a CA file without a certificate", { MQ_CA_FILE: "package.json" }, /no PEM certificate/],
] as const) {
  test(`the settings reject ${fault}`, () => assert.throws(() => resolveBroker({}, environment), message));
}

test("a credential's byte order mark and line break are ignored", () => {
  const signature = (MQ_SECRET_KEY: string) =>
    resolveBroker({}, { MQ_ACCESS_KEY: "shop", MQ_SECRET_KEY }).sign?.("now");
  assert.equal(signature("\ufeffsecret\r\n"), signature("secret"));
});

test("printing a consumer or its settings shows no secret", () => {
  const broker = { accessKey: "shop", secretKey: "hunter2" };
  const values = [new Consumer({ group: "g", broker }), resolveBroker(broker, {})];
  assert.doesNotMatch(inspect(values, { depth: null, showHidden: true }) + JSON.stringify(values), /hunter2/);
});
