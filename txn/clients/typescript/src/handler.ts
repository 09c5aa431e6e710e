// Calls a user's handler, which may exceed its timeout or never return.

import type { Message } from "./message.js";

/** A handler that ignores its timeout is abandoned so much later. */
export const GRACE_MS = 10_000;
/** It limits the memory and the sockets that abandoned handlers hold. */
export const MAX_ABANDONED_CALLS = 64;

export interface Context<Tx> {
  /**
   * The transaction for the handler's writes. The consumer commits it. With pg, mysql2, better-sqlite3 and Drizzle, it
   * throws once the handler has ended. What the handler has made from it earlier, such as a prepared statement or a
   * query of Drizzle, still runs, outside the transaction.
   */
  readonly tx: Tx;
  /** It aborts at the handler's timeout. */
  readonly signal: AbortSignal;
}

export type Handler<Body, Tx> = (message: Message<Body>, context: Context<Tx>) => unknown;
export type BatchHandler<Body, Tx> = (messages: Message<Body>[], context: Context<Tx>) => unknown;

/** A handler with its messages. */
export type Effect<Tx> = (context: Context<Tx>) => unknown;

export class TimeoutError extends Error {
  override name = "TimeoutError";
}

export function handlerTimeout(timeoutMs: number, options?: ErrorOptions): TimeoutError {
  return new TimeoutError(`the handler has exceeded its timeout of ${timeoutMs} ms`, options);
}

class Call {
  readonly #timeoutMs: number;
  readonly #began = performance.now();
  #controller: AbortController | undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(timeoutMs: number) {
    this.#timeoutMs = timeoutMs;
  }

  // Most handlers use no signal, and so pay for no controller and no timer.
  get signal(): AbortSignal {
    if (!this.#controller) {
      const controller = new AbortController();
      this.#controller = controller;
      this.#timer = setTimeout(
        () => controller.abort(handlerTimeout(this.#timeoutMs)),
        Math.max(this.#remainingMs(), 0),
      );
    }
    return this.#controller.signal;
  }

  /** Throws if the call has taken too long. The clock decides, because a handler can block the timers. */
  end(options?: ErrorOptions): void {
    clearTimeout(this.#timer);
    if (this.#controller?.signal.aborted || this.#remainingMs() < 0) throw handlerTimeout(this.#timeoutMs, options);
  }

  #remainingMs(): number {
    return this.#began + this.#timeoutMs - performance.now();
  }
}

/** Fails if the handler returns after its timeout, even without an error. */
export async function callHandler<Tx>(effect: Effect<Tx>, tx: Tx, timeoutMs: number): Promise<void> {
  const call = new Call(timeoutMs);
  try {
    // The getter is an own property, so that `{ ...context }` keeps the signal.
    await effect({
      tx,
      get signal() {
        return call.signal;
      },
    });
  } catch (cause) {
    call.end({ cause });
    throw cause;
  }
  call.end();
}

/** Counts the handlers that still run, although no worker waits for them. */
export class AbandonedCalls {
  #count = 0;

  /** Returns at once, but beyond the limit only when `call` has ended. */
  async add(call: Promise<unknown>): Promise<void> {
    const ended = Promise.allSettled([call]).then(() => this.#count--);
    if (++this.#count > MAX_ABANDONED_CALLS) await ended;
  }
}

/** Calls a handler that has no transaction, and stops waiting for one that hangs. */
export function callOrAbandon<Tx>(effect: Effect<Tx>, timeoutMs: number, abandoned: AbandonedCalls): Promise<void> {
  return new Promise((resolve, reject) => {
    const abandon = () => abandoned.add(call).then(() => reject(handlerTimeout(timeoutMs)));
    const timer = setTimeout(abandon, timeoutMs + GRACE_MS);
    const call = callHandler(effect, undefined as Tx, timeoutMs);
    call.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
