// Publishing: an INSERT into the outbox, in the caller's transaction.

import { type Database, requireDatabase } from "./database.js";
import { explainMissingTable } from "./errors.js";
import { requireName } from "./limits.js";
import { outboxStatements, type PublishOptions } from "./outbox-row.js";
import { endSpan, startPublishing } from "./telemetry.js";
import type { Topic } from "./topic.js";

const MAX_GROUP_LENGTH = 120;

type Published<IsSynchronous> = IsSynchronous extends true ? undefined : Promise<void>;

/** It holds no connection, so one publisher serves the whole service. */
export class Publisher<Tx, IsSynchronous extends boolean = false> {
  readonly #database: Database<Tx, IsSynchronous>;
  readonly #group: string;

  /** `group` is the `--group` of the relay that publishes the messages. Both default to `default`. */
  constructor(database: Database<Tx, IsSynchronous>, { group = "default" }: { group?: string | undefined } = {}) {
    this.#database = requireDatabase(database);
    this.#group = requireName("producer group", group, MAX_GROUP_LENGTH);
  }

  /**
   * Inserts the message into the outbox, so consumers get it if and only if `tx` commits. Treat it like any other INSERT: await
   * it, and let its error roll the transaction back. With better-sqlite3 it is synchronous, as that library's transactions are.
   */
  publish<Input>(
    tx: Tx,
    topic: Topic<Input, unknown>,
    body: NoInfer<Input>,
    options: PublishOptions = {},
  ): Published<IsSynchronous> {
    const steps = this.#insert(tx, topic, body, options);
    return (this.#database.isSynchronous ? void [...steps] : awaitEach(steps)) as Published<IsSynchronous>;
  }

  /** Yields the result of each statement, so that synchronous and asynchronous databases share this code. */
  *#insert<Input>(tx: Tx, topic: Topic<Input, unknown>, body: Input, options: PublishOptions): Generator<unknown> {
    const database = this.#database;
    if (typeof topic?.encode !== "function")
      throw new TypeError("publish needs a topic that topic(name, schema) has declared");
    if (!tx || !database.isTransaction(tx)) {
      throw new TypeError("a message can only be published in a database transaction: begin one and pass it");
    }
    const { span, properties } = startPublishing(topic.name, options.properties);
    try {
      const statements = outboxStatements(database.dialect, this.#group, topic.name, topic.encode(body), {
        ...options,
        properties,
      });
      for (const [sql, values] of statements) yield database.execute(tx, sql, values);
    } catch (error) {
      endSpan(span, { error });
      throw explainMissingTable(error);
    }
    endSpan(span);
  }
}

async function awaitEach(steps: Generator<unknown>): Promise<void> {
  for (const step of steps) {
    try {
      await step;
    } catch (error) {
      steps.throw(error);
    }
  }
}
