// One topic of a consumer: where its messages go, and how its handler is called.

import { AbandonedCalls, type BatchHandler, type Context, callOrAbandon } from "./handler.js";
import type { Commit, Inbox } from "./inbox.js";
import { inboxRowsOf } from "./inbox-row.js";
import { type Delivery, type Message, toMessage } from "./message.js";
import type { Route, Task } from "./run.js";
import type { Settings } from "./settings.js";
import { TagFilter } from "./tags.js";
import { TopicTelemetry } from "./telemetry.js";
import type { Topic } from "./topic.js";

export interface SubscriptionOptions<Body> {
  /** Selects the messages with one of these tags. The default is all messages. */
  tags?: readonly string[] | undefined;
  /** Returns a business key. Then only the first message with that key has an effect, in each topic and tag. */
  key?: ((message: Message<Body>) => string) | undefined;
  /** Returns the index of the message's database. It must depend only on the message. */
  shard?: ((message: Message<Body>) => number) | undefined;
}

/** The subscriptions of each consumer by their topics. The test helpers read it, too. */
export const subscriptionsOf: WeakMap<object, ReadonlyMap<string, Subscription>> = new WeakMap();

/** `Consumer.on` has checked that the topic, the handler and the options agree on their types. */
export class Subscription {
  readonly topic: string;
  readonly filter: TagFilter;
  readonly batchSize: number;
  readonly #settings: Settings;
  readonly #inboxes: readonly Inbox<unknown>[];
  readonly #decode: (bytes: Buffer) => unknown;
  readonly #handler: BatchHandler<unknown, unknown>;
  readonly #options: SubscriptionOptions<unknown>;
  readonly #rowOf: ReturnType<typeof inboxRowsOf>;
  readonly #abandoned = new AbandonedCalls();
  #telemetry: TopicTelemetry | undefined;

  constructor(
    settings: Settings,
    inboxes: readonly Inbox<unknown>[],
    topic: Topic<never, unknown>,
    handler: BatchHandler<never, never>,
    batchSize: number,
    options: SubscriptionOptions<never>,
  ) {
    if (inboxes.length > 1 && !options.shard)
      throw new TypeError(`with several databases, ${topic.name} needs the option shard`);
    if (inboxes.length === 0 && (options.key || options.shard))
      throw new TypeError("the options key and shard need a database");
    this.topic = topic.name;
    this.filter = new TagFilter(options.tags);
    this.batchSize = batchSize;
    this.#settings = settings;
    this.#inboxes = inboxes;
    this.#decode = topic.decode;
    this.#handler = handler as BatchHandler<unknown, unknown>;
    this.#options = options as SubscriptionOptions<unknown>;
    this.#rowOf = inboxRowsOf(settings.group, topic.name);
  }

  /** It is created late, because instruments that precede the global meter provider record nothing. */
  get telemetry(): TopicTelemetry {
    this.#telemetry ??= new TopicTelemetry(this.#settings.group, this.topic);
    return this.#telemetry;
  }

  /** Decodes a message, and finds its database and its row. */
  route(delivery: Delivery): Route {
    try {
      // A retry may come from a member of the group that had other tags.
      if (!this.filter.selects(delivery.tag)) {
        throw new Error(
          `the message has the tag "${delivery.tag ?? ""}", but this consumer subscribes to "${this.filter.expression}": ` +
            "run a consumer of the group with that tag",
        );
      }
      const message = this.#toMessage(delivery);
      if (this.#inboxes.length === 0) return { message };
      const { key, shard } = this.#options;
      const index = shard ? shard(message) : 0;
      const inbox = this.#inboxes[index];
      if (!inbox) throw new RangeError(`the chosen shard ${index} must be from 0 to ${this.#inboxes.length - 1}`);
      return { message, inbox, row: this.#rowOf(delivery, key && (key(message) ?? "")) };
    } catch (error) {
      return { defect: { error } };
    }
  }

  /** Runs the handler for messages of one database. Without a database, it returns no commit. */
  handle(tasks: readonly Pick<Task, "delivery" | "route">[]): Promise<Commit | undefined> {
    const effect = (context: Context<unknown>) => {
      const messages = tasks.map(({ delivery, route }) => {
        const message = route.message ?? this.#toMessage(delivery);
        // The handler may change its message, and may have to run again.
        route.message = undefined;
        return message;
      });
      return this.#handler(messages, context);
    };
    const deliveries = tasks.map((task) => task.delivery);
    return this.telemetry.process(deliveries, async () => {
      const { defect, inbox } = tasks[0]?.route ?? {};
      if (defect) throw defect.error;
      if (inbox)
        return await inbox.commit(
          tasks.flatMap((task) => task.route.row ?? []),
          effect,
        );
      await callOrAbandon(effect, this.#settings.timeoutMs, this.#abandoned);
      return undefined;
    });
  }

  #toMessage(delivery: Delivery): Message<unknown> {
    return toMessage(delivery, this.#decode(delivery.body));
  }
}
