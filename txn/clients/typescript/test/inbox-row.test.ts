import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { inboxRowsOf } from "../src/inbox-row.js";
import { fingerprint } from "../src/message.js";
import { delivery, seeded } from "./support.js";

const body = Buffer.from("123456789");
const rowOf = inboxRowsOf("points", "PAID");
const contract = readFileSync("../../../docs/reference/sql-contract.md", "utf8");
const vectors = [...contract.matchAll(/^\| `([^`]+)` \| (?:none|`([^`]+)`) \| `([0-9a-f]+)` \|$/gm)];

test("the contract has six test vectors", () => assert.equal(vectors.length, 6));

for (const [, id, key, rowKey] of vectors) {
  test(`the id ${id} with the business key ${key} has the contract's row`, () => {
    const row = rowOf(delivery({ id, body, tag: "card", keys: ["a", "b"] }), key);
    assert.equal(row.row_key.toString("hex"), rowKey);
    assert.equal(row.subscription_id, "4992809862300260070");
    assert.equal(row.message_id?.toString(), key && `${id}#83c9fa2a`);
  });
}

test("a fingerprint ignores the order and the repetitions of keys", (t) => {
  const random = seeded(t);
  for (let round = 0; round < 200; round++) {
    const keys = Array.from({ length: random(6) }, () => `é${random(1000)}`);
    assert.equal(fingerprint([...keys.toReversed(), "", ...keys].join(" "), body), fingerprint(keys.join(" "), body));
  }
});

for (const [delay, bornMs] of Object.entries({
  "500": 1500,
  "-5": 1000,
  "1e3": 1000,
  "9223372036854775807": Number.MAX_SAFE_INTEGER,
  "9223372036854775808": 1000,
})) {
  test(`the delay ${delay} makes the born time ${bornMs}`, () => {
    assert.equal(rowOf(delivery({ bornMs: 1000, properties: { CHECKBACK_DELAY_MS: delay } })).born_ms, bornMs);
  });
}

test("an empty business key is rejected", () => assert.throws(() => rowOf(delivery(), ""), /empty/));
test("an id that MySQL would cut is rejected", () =>
  assert.throws(() => rowOf(delivery({ id: "x".repeat(1016) })), /1024/));
