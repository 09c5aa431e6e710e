// Stopping a consumer whose broker does not respond.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http2";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { Consumer, topic } from "checkback";

/** A gRPC frame with a response whose status is OK. */
const OK = Buffer.from("00000000060a0408a09c01", "hex");

for (const method of ["QueryRoute", "Heartbeat"]) {
  test(`a stop cancels a silent ${method}`, { timeout: 10_000 }, async (t) => {
    const broker = createServer().on("stream", (stream, headers) => {
      stream.on("error", () => {}).resume();
      if (headers[":path"]?.endsWith(method)) return void broker.emit("silent");
      stream.respond({ "content-type": "application/grpc", "x-checkback-broker": "1" }, { waitForTrailers: true });
      stream.on("wantTrailers", () => stream.sendTrailers({ "grpc-status": "0" })).end(OK);
    });
    await once(broker.listen(0, "127.0.0.1"), "listening");
    t.after(() => broker.close());
    const address = `127.0.0.1:${(broker.address() as AddressInfo).port}`;
    const warn = t.mock.fn();
    const consumer = new Consumer({ group: "g", broker: { address }, logger: { warn, error: warn } });
    const started = consumer.on(topic("PAID"), () => {}).start();
    await once(broker, "silent");
    await Promise.all([started, consumer.stop()]);
    assert.equal(warn.mock.callCount(), 0);
  });
}
