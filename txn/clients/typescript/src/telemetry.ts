// Spans and metrics for OpenTelemetry's global providers, by its conventions for messaging:
// https://opentelemetry.io/docs/specs/semconv/messaging/.

import {
  type Attributes,
  type Counter,
  context,
  type Histogram,
  metrics,
  propagation,
  ROOT_CONTEXT,
  type Span,
  SpanKind,
  SpanStatusCode,
  trace,
} from "@opentelemetry/api";
import { describeError } from "./errors.js";
import type { Delivery } from "./message.js";
import type { Outcome } from "./outcome.js";

const NAME = "checkback";
const DURATION_BUCKETS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10];
/** The conventions' value for errors that have no classes. */
const OTHER_ERROR = { "error.type": "_OTHER" };

function attributesOf(operation: string, topic: string): Attributes {
  return {
    "messaging.system": "rocketmq",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": topic,
  };
}

/** Starts the span of a publish, and returns the properties with its context. The operation is `create`, because the relay sends. */
export function startPublishing(
  topic: string,
  given?: Record<string, string>,
): { span: Span; properties: Record<string, string> } {
  const span = trace
    .getTracer(NAME)
    .startSpan(`create ${topic}`, { kind: SpanKind.PRODUCER, attributes: attributesOf("create", topic) });
  const properties = { ...given };
  if (!properties.traceparent) propagation.inject(trace.setSpan(context.active(), span), properties);
  return { span, properties };
}

export function endSpan(span: Span, failure?: { error: unknown }): void {
  if (failure)
    span.setAttributes(OTHER_ERROR).setStatus({ code: SpanStatusCode.ERROR, message: describeError(failure.error) });
  span.end();
}

export class TopicTelemetry {
  readonly #tracer = trace.getTracer(NAME);
  readonly #spanName: string;
  readonly #attributes: Attributes;
  readonly #consumed: Counter;
  readonly #duration: Histogram;

  constructor(group: string, topic: string) {
    this.#spanName = `process ${topic}`;
    this.#attributes = { ...attributesOf("process", topic), "messaging.consumer.group.name": group };
    const meter = metrics.getMeter(NAME);
    this.#consumed = meter.createCounter("messaging.client.consumed.messages", {
      unit: "{message}",
      description: "Deliveries, by their outcome.",
    });
    this.#duration = meter.createHistogram("messaging.process.duration", {
      unit: "s",
      description: "Duration of a handler with its transaction.",
      advice: { explicitBucketBoundaries: DURATION_BUCKETS },
    });
  }

  /** Runs `call` in a span that continues the trace of the first message, and links to all. */
  async process<T>(deliveries: Delivery[], call: () => Promise<T>): Promise<T> {
    const began = performance.now();
    const contexts = deliveries.map((delivery) => propagation.extract(ROOT_CONTEXT, delivery.properties));
    const links = contexts
      .map(trace.getSpanContext)
      .filter((linked) => linked !== undefined)
      .map((linked) => ({ context: linked }));
    const parent = contexts[0] ?? ROOT_CONTEXT;
    const span = this.#tracer.startSpan(
      this.#spanName,
      { kind: SpanKind.CONSUMER, attributes: this.#attributes, links },
      parent,
    );
    if (deliveries.length > 1) span.setAttribute("messaging.batch.message_count", deliveries.length);
    else span.setAttribute("messaging.message.id", deliveries[0]?.id ?? "");
    let failure: { error: unknown } | undefined;
    try {
      return await context.with(trace.setSpan(parent, span), call);
    } catch (error) {
      failure = { error };
      throw error;
    } finally {
      this.#duration.record(
        (performance.now() - began) / 1000,
        failure ? { ...this.#attributes, ...OTHER_ERROR } : this.#attributes,
      );
      endSpan(span, failure);
    }
  }

  countDelivery(outcome: Outcome): void {
    this.#consumed.add(1, { ...this.#attributes, "checkback.outcome": outcome });
  }
}
