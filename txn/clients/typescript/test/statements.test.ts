import assert from "node:assert/strict";
import { test } from "node:test";
import { parseStatementFile, STATEMENT_NAMES, Statements } from "../src/statements.js";
import { seeded } from "./support.js";

const valid = STATEMENT_NAMES.map((name) => `-- name: ${name}\nnone\n`).join("");

for (const [fault, file, message] of [
  ["a missing statement", valid.replace("-- name: guard\nnone\n", ""), /"guard" is missing/],
  ["an empty statement", valid.replace("guard\nnone", "guard\n-- a comment"), /"guard" is missing or empty/],
  ["an unknown statement", `${valid}-- name: gaurd\nnone`, /"gaurd" is unknown/],
  ["a repeated statement", `${valid}-- name: guard\nnone`, /"guard" appears twice/],
  ["SQL without a name", `SELECT 1\n${valid}`, /belongs to no statement/],
] as const) {
  test(`a file with ${fault} is rejected`, () => assert.throws(() => parseStatementFile(file), message));
}

test("order, comments and line endings do not change a file's statements", (t) => {
  const random = seeded(t);
  for (let round = 0; round < 200; round++) {
    const newline = random(2) ? "\n" : "\r\n";
    const noise = () => ["", newline, `-- name it {so}${newline}`, `  -- $x${newline}`][random(4)];
    const expected = STATEMENT_NAMES.map((name) => [name, random(3) ? `SELECT ${random(99)}${newline}  FROM t` : ""]);
    const sections = expected.map(
      ([name, sql]) => `-- name: ${name}${newline}${noise()}${sql || "none"}${newline}${noise()}`,
    );
    sections.push(...sections.splice(0, random(sections.length)));
    assert.deepEqual(parseStatementFile(noise() + sections.join("")), Object.fromEntries(expected));
  }
});

test("a parameter outside the repeated part is bound once, after those of all rows", () => {
  const row = (n: number) => ({
    subscription_id: "s",
    now_ms: 0,
    born_ms: n,
    row_key: "k",
    message_id: null,
    timeout_ms: 9,
  });
  const { sql, values } = new Statements("postgres", "public").bind("insert", [row(1), row(2)]);
  assert.deepEqual(values, ["s", 0, 1, "k", null, "s", 0, 2, "k", null, 9]);
  assert.deepEqual(
    sql.match(/\$\w+/g),
    values.map((_, index) => `$${index + 1}`),
  );
});

test("a schema that looks like a parameter stays a name", () => {
  const { sql, values } = new Statements("mysql", "`$row_key{$&}`").bind("select", [{ row_key: "k" }]);
  assert.ok(sql.includes("`$row_key{$&}`.checkback_inbox"), sql);
  assert.deepEqual(values, ["k"]);
});
