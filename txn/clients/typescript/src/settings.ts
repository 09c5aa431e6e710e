// The options that all parts of a consumer read, with their defaults and limits.

import { ISOLATIONS, type Isolation } from "./database.js";
import { describeError } from "./errors.js";
import { requireInteger, requireName } from "./limits.js";
import type { Message } from "./message.js";
import { MAX_INVISIBLE_MS, type Outcome } from "./outcome.js";

const MAX_GROUP_LENGTH = 255;
/** One receive must be able to feed all workers. */
const MAX_CONCURRENCY = 1024;
const MAX_TIMEOUT_MS = 24 * 60 * 60 * 1000;

/** `console`, pino and winston fit. */
export interface Logger {
  warn(line: string): void;
  error(line: string): void;
}

export interface Options {
  /** The consumer group. Each group gets every message, and its members share the work. */
  group: string;
  /** The most handlers that run at once, for all topics together. The default is 4. */
  concurrency?: number | undefined;
  /**
   * A run of a handler that takes longer fails, and never commits. The default is one minute. Ten seconds later the run
   * is abandoned, and loses its connection. While 64 abandoned runs continue, the consumer waits for any further one.
   */
  timeoutMs?: number | undefined;
  /** The default is the database's. After a deadlock or a serialization failure, the handler runs again at once. */
  isolation?: Isolation | undefined;
  /**
   * The time after which the broker delivers a message again after a crash. The default is 30 seconds.
   * If you set it, a failed message also comes again after this time, and not by the group's retry intervals.
   */
  invisibleMs?: number | undefined;
  /** Handles the messages of each queue one after another, also without order keys. All members of the group must agree. */
  ordered?: boolean | undefined;
  /** It gets failed receives, handlers and acknowledgements. The default is `console`. */
  logger?: Logger | undefined;
  /** It gets the outcome of each delivery, before the broker does. */
  onDelivery?: ((message: Message<Buffer>, outcome: Outcome, error: unknown) => void) | undefined;
}

export class Settings {
  readonly group: string;
  readonly concurrency: number;
  readonly timeoutMs: number;
  readonly isolation: Isolation | undefined;
  readonly invisibleMs: number;
  readonly hasFixedRetryDelay: boolean;
  readonly isOrdered: boolean;
  readonly onDelivery: Options["onDelivery"];
  readonly #logger: Logger;

  constructor(options: Options) {
    if (options.isolation !== undefined && !ISOLATIONS.includes(options.isolation)) {
      throw new TypeError(`isolation must be one of: ${ISOLATIONS.join(", ")}`);
    }
    this.group = requireName("consumer group", options.group, MAX_GROUP_LENGTH);
    this.concurrency = requireInteger("concurrency", options.concurrency ?? 4, 1, MAX_CONCURRENCY);
    this.timeoutMs = requireInteger("timeoutMs", options.timeoutMs ?? 60_000, 1, MAX_TIMEOUT_MS);
    this.isolation = options.isolation;
    this.invisibleMs = requireInteger("invisibleMs", options.invisibleMs ?? 30_000, 1000, MAX_INVISIBLE_MS);
    this.hasFixedRetryDelay = options.invisibleMs !== undefined;
    this.isOrdered = options.ordered ?? false;
    this.onDelivery = options.onDelivery;
    this.#logger = options.logger ?? console;
  }

  log(level: keyof Logger, event: string, error: unknown): void {
    try {
      // Only a handler's error has a stack that helps.
      const frames = level === "error" && error instanceof Error ? (error.stack?.match(/\n +at .*/g) ?? []) : [];
      this.#logger[level](`checkback: ${event} (group ${this.group}): ${describeError(error)}${frames.join("")}`);
    } catch {
      // A logger that throws, as after its stream has closed, must not end the loop that has called it.
    }
  }
}
