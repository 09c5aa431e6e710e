// A topic's name, and how its bodies become bytes and values again.

import { isDeepStrictEqual } from "node:util";
import { requireName } from "./limits.js";

const MAX_TOPIC_LENGTH = 127;

/** The part of [Standard Schema](https://standardschema.dev) that a topic uses. Zod and Valibot implement it. */
export interface Schema<Input, Output> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** A publisher passes an `Input`, and a handler gets an `Output`. Both functions throw for an invalid body. */
export interface Topic<Input, Output> {
  readonly name: string;
  readonly encode: (body: Input) => Buffer;
  readonly decode: (bytes: Buffer) => Output;
}

/** Declares a topic whose bodies are JSON. The schema checks each one when it is published, and before it is handled. */
export function topic<Input, Output>(name: string, schema: Schema<Input, Output>): Topic<Input, Output>;
/** Declares a topic whose bodies are bytes. A string is published as UTF-8. */
export function topic(name: string): Topic<string | Uint8Array, Buffer>;
export function topic(name: string, schema?: Schema<unknown, unknown>): Topic<never, unknown> {
  requireName("topic", name, MAX_TOPIC_LENGTH);
  if (schema === undefined) {
    // A handler gets a copy, because it may change its body, and may have to run again.
    return { name, encode: (body: string | Uint8Array) => toBytes(name, body), decode: (bytes) => Buffer.from(bytes) };
  }
  if (!schema?.["~standard"]) throw new TypeError(`the schema of ${name} must implement Standard Schema`);
  return {
    name,
    encode: (body: unknown) => Buffer.from(toJson(name, schema, body)),
    decode: (bytes) => parse(name, schema, bytes.toString()),
  };
}

/** Leaves out the fields that the schema drops, because TypeScript accepts a whole user where a body needs only its id. */
function toJson(name: string, schema: Schema<unknown, unknown>, body: unknown): string {
  const json = JSON.stringify(body) ?? "null";
  // The handler's schema sees the JSON, in which a Date has become a string.
  const output = parse(name, schema, json);
  const stripped = JSON.stringify(keepFields(JSON.parse(json), output));
  // A transform may read a field that its output lacks.
  return stripped !== json && yields(() => parse(name, schema, stripped), output) ? stripped : json;
}

function yields(compute: () => unknown, expected: unknown): boolean {
  try {
    // The clone of a class's instance is a plain object, so instances count as different: their private fields may be.
    return isDeepStrictEqual(structuredClone(compute()), expected);
  } catch {
    return false;
  }
}

/** Returns `input` with only the fields that `output` has, at every depth. */
function keepFields(input: unknown, output: unknown): unknown {
  if (Array.isArray(input))
    return Array.isArray(output) ? input.map((item, at) => keepFields(item, output[at])) : input;
  if (!isRecord(input) || !isRecord(output)) return input;
  const kept = Object.entries(input).filter(([field]) => Object.hasOwn(output, field));
  return Object.fromEntries(kept.map(([field, value]) => [field, keepFields(value, output[field])]));
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}

function toBytes(name: string, body: string | Uint8Array): Buffer {
  if (typeof body === "string" || body instanceof Uint8Array) return Buffer.from(body);
  throw new TypeError(`the body of ${name} must be a string or bytes: for JSON, declare the topic with a schema`);
}

function parse<Output>(name: string, schema: Schema<unknown, Output>, json: string): Output {
  const result = schema["~standard"].validate(JSON.parse(json));
  if (result instanceof Promise) {
    result.catch(() => {});
    throw new TypeError(`the schema of ${name} must validate synchronously, and must not throw`);
  }
  if (!result.issues) return result.value;
  throw new TypeError(`the body of ${name} fails its schema: ${result.issues.map(describeIssue).join("; ")}`);
}

function describeIssue({ path = [], message }: Issue): string {
  const keys = path.map((part) => String(typeof part === "object" ? part.key : part));
  return keys.length > 0 ? `${keys.join(".")}: ${message}` : message;
}
