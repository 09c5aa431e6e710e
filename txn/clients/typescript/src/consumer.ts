// The consumer: it collects the handlers of a group, and starts and stops the parts that feed them.

import { setMaxListeners } from "node:events";
import { type BrokerOptions, resolveBroker } from "./broker.js";
import { MessageBuffer } from "./buffer.js";
import { type Database, requireDatabase } from "./database.js";
import { Dispatcher } from "./dispatcher.js";
import type { BatchHandler, Handler } from "./handler.js";
import { Inbox } from "./inbox.js";
import { requireInteger } from "./limits.js";
import type { Message } from "./message.js";
import { GroupMember } from "./protocol.js";
import { Receiver } from "./receiver.js";
import { Reporter } from "./reporter.js";
import { type Options, Settings } from "./settings.js";
import { Subscription, type SubscriptionOptions, subscriptionsOf } from "./subscription.js";
import { claimFilter } from "./tags.js";
import type { Topic } from "./topic.js";
import { isOutage, Transport } from "./transport.js";

const MAX_BATCH_SIZE = 32;
/** It keeps one lost connection from failing a readiness probe. */
const NOT_READY_AFTER_MS = 3000;

export interface ConsumerOptions<Tx> extends Options {
  /**
   * The database of the inbox and of the handlers' transactions, or one for each shard.
   * Without it, handlers get no transaction, and may run more than once for a message.
   */
  database?: Database<Tx, boolean> | readonly Database<Tx, boolean>[];
  /** Its unset fields come from the environment. */
  broker?: BrokerOptions | undefined;
}

/** Passes the messages of some topics to their handlers. With a database, each message takes effect once. */
export class Consumer<Tx = undefined> {
  readonly #settings: Settings;
  readonly #broker: BrokerOptions;
  readonly #inboxes: Inbox<unknown>[];
  readonly #subscriptions = new Map<string, Subscription>();
  #receivers: Receiver[] = [];
  #running: { stop: AbortController; ended: Promise<unknown> } | undefined;

  constructor(options: ConsumerOptions<Tx>) {
    const settings = new Settings(options);
    // A variable that is still undefined must not turn the inbox off.
    const databases = ("database" in options ? [options.database].flat() : []) as Database<unknown, boolean>[];
    if (options.database && databases.length === 0) throw new TypeError("the list of databases must not be empty");
    this.#settings = settings;
    this.#broker = options.broker ?? {};
    this.#inboxes = databases.map(
      (database) => new Inbox(requireDatabase(database), settings.timeoutMs, settings.isolation),
    );
    subscriptionsOf.set(this, this.#subscriptions);
  }

  /** Sets the handler of a topic. If it throws, the message is retried, unless `RetryAfter` or `PermanentError` says otherwise. */
  on<Body>(topic: Topic<never, Body>, handler: Handler<Body, Tx>, options: SubscriptionOptions<Body> = {}): this {
    if (typeof handler !== "function") throw new TypeError("the handler must be a function");
    return this.onBatch(topic, ([message], context) => handler(message as Message<Body>, context), {
      ...options,
      size: 1,
    });
  }

  /**
   * Sets a handler that gets up to `size` messages in one transaction. The default and the limit are 32. It does not wait for a
   * full batch. A batch that fails is rolled back and split, so only a message that fails alone uses an attempt.
   */
  onBatch<Body>(
    topic: Topic<never, Body>,
    handler: BatchHandler<Body, Tx>,
    options: SubscriptionOptions<Body> & { size?: number | undefined } = {},
  ): this {
    if (typeof topic?.decode !== "function")
      throw new TypeError("a handler needs a topic that topic(name, schema) has declared");
    if (typeof handler !== "function") throw new TypeError("the handler must be a function");
    if (this.#running) throw new Error("set all handlers before the consumer starts");
    if (this.#subscriptions.has(topic.name))
      throw new Error(`${topic.name} has a handler already: use one, and switch on the tag`);
    const size = requireInteger("size", options.size ?? MAX_BATCH_SIZE, 1, MAX_BATCH_SIZE);
    this.#subscriptions.set(topic.name, new Subscription(this.#settings, this.#inboxes, topic, handler, size, options));
    return this;
  }

  /**
   * It is for a readiness probe, and sends no query. It is false unless the consumer runs, while the broker rejects it, and once
   * the database, or every shard, has been unavailable for three seconds.
   */
  get isReady(): boolean {
    const hasDatabase =
      this.#inboxes.length === 0 || this.#inboxes.some(({ outage }) => outage.durationMs < NOT_READY_AFTER_MS);
    return hasDatabase && this.#receivers.length > 0 && !this.#receivers.some((receiver) => receiver.isRejected);
  }

  /**
   * Joins the group, and handles messages in the background. A new group starts at the oldest message.
   * It fails if the broker rejects the consumer. If the broker is down, it succeeds, and the consumer connects later.
   */
  async start(): Promise<void> {
    if (this.#running) throw new Error("the consumer has started already");
    if (this.#subscriptions.size === 0) throw new Error("the consumer has no handler: call on(topic, handler) first");
    const stop = new AbortController();
    // Each topic has two loops that listen.
    setMaxListeners(0, stop.signal);
    await new Promise<void>((onStarted, onFailed) => {
      const ended = this.#run(stop.signal, onStarted).finally(() => {
        this.#running = undefined;
      });
      this.#running = { stop, ended: ended.catch(onFailed) };
    });
  }

  /** Waits for the running handlers, and returns all other messages to the broker without using their attempts. */
  async stop(): Promise<void> {
    this.#running?.stop.abort();
    await this.#running?.ended;
  }

  async #run(stopped: AbortSignal, onStarted: () => void): Promise<void> {
    const broker = resolveBroker(this.#broker);
    const transport = new Transport(broker);
    const member = new GroupMember(transport, this.#settings, stopped);
    const claims: (() => void)[] = [];
    try {
      for (const { topic, filter } of this.#subscriptions.values()) {
        claims.push(claimFilter(broker.addresses.join(";"), this.#settings.group, topic, filter));
      }
      const consuming = this.#consume(member, await this.#join(member, transport, stopped), stopped);
      onStarted();
      await consuming;
      // If this fails, the membership expires by itself.
      await member.leave().catch(() => {});
    } finally {
      for (const release of claims) release();
      transport.close();
    }
  }

  /** Returns false if the broker is down, or the consumer stops first. */
  async #join(member: GroupMember, transport: Transport, stopped: AbortSignal): Promise<boolean> {
    try {
      for (const { topic, filter } of this.#subscriptions.values()) await member.join(topic, filter);
      return true;
    } catch (error) {
      if (stopped.aborted) return false;
      if (!isOutage(error)) throw error;
      await transport.verifyCertificates();
      this.#settings.log("warn", "consumer starts without the broker", error);
      return false;
    }
  }

  async #consume(member: GroupMember, hasJoined: boolean, stopped: AbortSignal): Promise<void> {
    const settings = this.#settings;
    const buffer = new MessageBuffer(settings.concurrency);
    const onRoom = () => {
      for (const receiver of receivers) receiver.checkRoom();
    };
    const reporter = new Reporter(settings, buffer, member, onRoom);
    const dispatcher = new Dispatcher(settings, buffer, reporter, onRoom);
    const parts = {
      settings,
      inboxes: this.#inboxes,
      buffer,
      member,
      stopped,
      onMessages: () => dispatcher.dispatch(),
    };
    const receivers = [...this.#subscriptions.values()].map((subscription) => new Receiver(subscription, parts));
    this.#receivers = stopped.aborted ? [] : receivers;
    stopped.addEventListener("abort", () => {
      this.#receivers = [];
      buffer.isClosed = true;
      dispatcher.dispatch();
    });

    const reporting = reporter.run();
    await Promise.all(receivers.map((receiver) => receiver.run(hasJoined)));
    await dispatcher.drain();
    reporter.close();
    await reporting;
  }
}
