// The TypeScript driver of the conformance suite. It reads lines `COMMAND KEY WORD...`, runs them concurrently, and prints
// `KEY done`, `KEY error ...` or `KEY stopped`. The library builds it through the link txn/clients/typescript/test/driver.

import { createInterface } from "node:readline";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import type { Consumer } from "checkback";
import { runCase } from "./cases.js";
import { allowed, consume } from "./consuming.js";
import { type Command, databaseNamed, report, resume } from "./protocol.js";

let lastConsumer: Consumer<unknown> | undefined;

async function respond(command: Command): Promise<string> {
  if (command.name === "is-ready") return String(lastConsumer?.isReady);
  if (command.name === "consume") lastConsumer = await consume(command);
  else if (command.name === "close-consumer") await lastConsumer?.stop();
  else return (await runCase(command)) ?? "done";
  return "done";
}

new NodeTracerProvider().register();
await databaseNamed();
console.log("ready");
for await (const line of createInterface(process.stdin)) {
  const [name = "", key = "", ...words] = line.trim().split(/\s+/);
  const options = Object.fromEntries(words.map((word) => word.split("=")));
  if (name === "resume") resume(key);
  else if (name === "allow") allowed.add(key);
  else {
    respond({ name, key, words, options }).then(
      (response) => report(key, response),
      (error) => report(key, `error ${error} ${error.cause ?? ""}`),
    );
  }
}
// The pools and the stopped cases would keep the process alive.
process.exit();
