// What the adapters need from a pool of pg, which also runs beneath Drizzle and Kysely.

interface Client {
  on(event: "error", listener: () => void): unknown;
  release(destroy: boolean): void;
}

export interface PgPool {
  readonly idleCount: number;
  connect(): Promise<Client>;
  on(event: "error", listener: () => void): unknown;
  on(event: "acquire", listener: (client: Client) => void): unknown;
}

const watched = new WeakSet<object>();

function ignoreErrors(emitter: PgPool | Client): boolean {
  if (watched.has(emitter)) return false;
  watched.add(emitter);
  emitter.on("error", () => {});
  return true;
}

/**
 * Keeps a lost connection from ending the process, as an `error` event without a listener would. Its next query fails instead.
 * The server closes the connection of each handler that exceeds its timeout, so this is no rare event.
 */
export function surviveLostConnections(pool: PgPool): void {
  if (ignoreErrors(pool)) pool.on("acquire", ignoreErrors);
}

export function discardIdle(pool: PgPool): void {
  for (let idle = pool.idleCount; idle > 0; idle--) {
    pool.connect().then(
      (client) => client.release(true),
      () => {},
    );
  }
}
