// The TypeScript service of `make bench ARGS=orders`. src/orders/contender.rs describes its flags and commands.

import { randomBytes } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { flags, inTransaction, type Queue } from "./service.js";

const INSERT_PAYMENT = "INSERT INTO payments (id, cents) VALUES ($1, 100)";

/** Each way loads only its own library. */
function load(): Promise<{ open(): Promise<Queue> }> {
  if (flags.way === "peer") return import("./pg-boss.js");
  if (flags.way === "second-peer") return import("./graphile-worker.js");
  return import("./checkback.js");
}

async function payAll(queue: Queue, count: number, rate: number): Promise<void> {
  const text = randomBytes(flags.bodyBytes).toString("base64").slice(0, flags.bodyBytes);
  const began = performance.now();
  let taken = 0;
  async function pay() {
    while (taken < count) {
      const order = taken++;
      if (rate > 0) await sleep(Math.max(began + (order * 1000) / rate - performance.now(), 0));
      await inTransaction(async (tx) => {
        await tx.query({ name: "payment", text: INSERT_PAYMENT, values: [order] });
        await queue.publish(tx, { order, text }, flags.keys > 0 ? String(order % flags.keys) : undefined);
      });
    }
  }
  await Promise.all(Array.from({ length: flags.writers }, pay));
}

const queue = await (await load()).open();
console.log("ready");
let stop: (() => Promise<unknown>) | undefined;
for await (const line of createInterface({ input: process.stdin })) {
  const [command, count, rate] = line.split(" ");
  if (command === "pay") await payAll(queue, Number(count), Number(rate));
  else if (command === "start") stop = await queue.start();
  else if (command === "stop") await stop?.();
  else throw new Error(`unknown command: ${line}`);
  console.log("done");
}
process.exit();
