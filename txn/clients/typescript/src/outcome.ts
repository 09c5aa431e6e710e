// What can become of a message, and the errors with which a handler chooses that.

import { causesOf } from "./errors.js";
import { TimeoutError } from "./handler.js";

/** The broker hides a message for at most 12 hours. */
export const MAX_INVISIBLE_MS: number = 12 * 60 * 60 * 1000;

/** A `postponed` message has gone back without using an attempt, for example in an outage of the database. */
export type Outcome = "handled" | "duplicate" | "failed" | "later" | "permanent" | "postponed";

/** A handler throws it to get the message again after `delayMs`, at most 12 hours, without using an attempt. */
export class RetryAfter extends Error {
  override name = "RetryAfter";
  readonly delayMs: number;

  constructor(delayMs: number) {
    super(`the handler asks for a retry after ${delayMs} ms`);
    this.delayMs = Math.min(Math.max(Math.ceil(delayMs) || 0, 0), MAX_INVISIBLE_MS);
  }
}

/** A handler throws it if no retry can succeed. The message becomes a dead letter at once, and holds its order key. */
export class PermanentError extends Error {
  override name = "PermanentError";
}

/** Returns what follows the error of a message that has run alone. */
export function outcomeOf(error: unknown): { outcome: Outcome; delayMs: number } {
  // Whatever the handler has thrown, its timeout may have caused it.
  const causes = error instanceof TimeoutError ? [] : causesOf(error);
  if (causes.some((cause) => cause instanceof PermanentError)) return { outcome: "permanent", delayMs: 0 };
  const later = causes.find((cause) => cause instanceof RetryAfter);
  return later ? { outcome: "later", delayMs: later.delayMs } : { outcome: "failed", delayMs: 0 };
}
