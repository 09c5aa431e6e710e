// The commands that publish.

import { context, propagation } from "@opentelemetry/api";
import { Publisher, type PublishOptions, topic } from "checkback";
import { migrate, published } from "checkback/testing";
import { BusinessError, type Command, databaseNamed, flags, stop } from "./protocol.js";
import { insert } from "./variants.js";

type Step = (tx: unknown) => Promise<unknown>;

/** Returns the response, unless that is `done`. */
export async function runCase({ name, key, words, options }: Command): Promise<string | undefined> {
  const { database, pool } = await databaseNamed(options.database);
  const publisher = new Publisher(database, { group: flags.group });
  const events = topic(flags.topic);
  const execute = async (tx: unknown, sql: string) => database.execute(tx, sql, []);
  const addRow = (tx: unknown, body = key) => insert(database, tx, "orders", body);
  const publish = async (tx: unknown, body = key, more?: PublishOptions) =>
    publisher.publish(tx, events, body, { keys: [body], ...more });
  const fail = () => Promise.reject(new BusinessError());
  const transact = (...steps: Step[]) =>
    database.transaction(async (tx) => {
      for (const step of steps) await step(tx);
    });

  const order =
    (body = key): Step =>
    async (tx) => {
      await addRow(tx, body);
      await publish(tx, body);
    };

  const savepoint =
    (step: Step, isUndone = false): Step =>
    async (tx) => {
      await execute(tx, "SAVEPOINT nested");
      await step(tx);
      await execute(tx, `${isUndone ? "ROLLBACK TO" : "RELEASE"} SAVEPOINT nested`);
    };

  const orderWithOptions: Step = async (tx) => {
    await addRow(tx);
    const traced = propagation.extract(context.active(), { traceparent: options.trace });
    await context.with(traced, () =>
      publish(tx, key, { delayMs: Number(options.delay ?? 0), orderKey: options.order }),
    );
    if (options.end?.startsWith("stop")) await stop(key);
    if (options.end?.endsWith("rollback")) await fail();
  };

  /** An entry has the form `ID:ACCOUNT[:undo]`. */
  const book = (method: string | undefined, entry: string): Step => {
    const [id = "", account, undo] = entry.split(":");
    return savepoint(async (tx) => {
      await execute(tx, `UPDATE accounts SET version = version + 1 WHERE id = ${account}`);
      await execute(
        tx,
        `INSERT INTO entries (id, account, version, booking_id, method)
        SELECT ${id}, ${account}, version, ${key}, '${method}' FROM accounts WHERE id = ${account}`,
      );
      await publish(tx, id, { orderKey: `account-${account}` });
    }, undo !== undefined);
  };

  const rollBack = (...steps: Step[]) =>
    transact(...steps, fail).catch((error) => {
      if (!(error instanceof BusinessError)) throw error;
    });
  const nested = [order(`${key}-1`), savepoint(order(`${key}-2`), true), savepoint(order(`${key}-3`))];

  const cases: Record<string, () => Promise<unknown>> = {
    commit: () => transact(order()),
    twice: () => transact(order(`${key}-1`), order(`${key}-2`)),
    nested: () => transact(...nested),
    publish: () => transact(orderWithOptions),
    exception: () => transact(order(), fail),
    savepoint: () => transact(savepoint(order(), true)),
    "first-commit": () => transact(publish, addRow),
    "first-exception": () => transact(publish, addRow, fail),
    "stop-before-commit": () => transact(order(), () => stop(key)),
    "stop-after-commit": () => transact(order()).then(() => stop(key)),
    "rollback-only": () => transact(order(), (tx) => execute(tx, "ROLLBACK")),
    "flush-fails": () => transact(order(), addRow),
    "swallowed-error": () => transact(order(), (tx) => addRow(tx).catch(() => {})),
    "nested-rollback": () => transact(savepoint(order()), fail),
    "publish-fails": () => transact(addRow, async (tx) => publisher.publish(tx, topic("no such topic!"), key)),
    "no-transaction": () => publish(pool),
    "read-first": () =>
      transact(
        async (tx) => database.query(tx, "SELECT count(*) FROM orders", []),
        () => stop(key),
        orderWithOptions,
      ),
    migrate: () => migrate(database).then(() => migrate(database)),
    book() {
      const [method, end, ...entries] = words;
      return (end === "rollback" ? rollBack : transact)(...entries.map((entry) => book(method, entry)));
    },
    async record() {
      await transact(...nested);
      await rollBack(order(`${key}-4`));
      return `published ${(await published(database, events)).map(({ body }) => body).join(",")}`;
    },
  };
  const run = cases[name];
  if (!run) throw new Error(`unknown command ${name}`);
  const response = await run();
  return typeof response === "string" ? response : undefined;
}
