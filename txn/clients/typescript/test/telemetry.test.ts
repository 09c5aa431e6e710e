import assert from "node:assert/strict";
import { test } from "node:test";
import { metrics, SpanStatusCode } from "@opentelemetry/api";
import { MeterProvider, MetricReader } from "@opentelemetry/sdk-metrics";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { Consumer, Publisher, topic } from "checkback";
import { deliver, published } from "checkback/testing";
import { openShop } from "./support.js";

class Reader extends MetricReader {
  protected async onShutdown() {}
  protected async onForceFlush() {}
}

const spans = new InMemorySpanExporter();
const reader = new Reader();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(spans)] }).register();
metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
const spanNamed = (name: string) => spans.getFinishedSpans().find((span) => span.name === name) ?? assert.fail(name);

test("a handler's span continues the span of the publish", async (t) => {
  const { database } = await openShop(t);
  const Paid = topic("PAID");
  await database.transaction(async (tx) => new Publisher(database).publish(tx, Paid, "7"));
  const [message] = await published(database, Paid);
  await deliver(
    new Consumer({ group: "g", database }).on(Paid, () => {}),
    Paid,
    "7",
    message,
  );
  assert.equal(spanNamed("process PAID").parentSpanContext?.spanId, spanNamed("create PAID").spanContext().spanId);
});

test("a handler's failure shows in its span and in its duration", async () => {
  const Bad = topic("BAD");
  await assert.rejects(
    deliver(
      new Consumer({ group: "g" }).on(Bad, () => Promise.reject(new Error("declined"))),
      Bad,
      "7",
    ),
  );
  assert.deepEqual(spanNamed("process BAD").status, { code: SpanStatusCode.ERROR, message: "declined" });
  const all = (await reader.collect()).resourceMetrics.scopeMetrics.flatMap((scope) => scope.metrics);
  const points = all.find((metric) => metric.descriptor.name === "messaging.process.duration")?.dataPoints ?? [];
  const failed = points.map((point) => point.attributes).filter((attributes) => attributes["error.type"]);
  assert.deepEqual(
    failed.map((attributes) => attributes["messaging.destination.name"]),
    ["BAD"],
  );
});
