// Lends a transaction to a handler. `Promise.all` rejects at its first error, while its other branches still run. Their later
// statements would commit by themselves, or join the next transaction of the connection.

/** Runs `borrower` with a view of `tx`, whose methods throw once it has ended. */
export async function lend<Tx>(tx: Tx, borrower: (view: Tx) => Promise<void>): Promise<void> {
  let hasEnded = false;
  const view = new Proxy(tx as object, {
    get(target, name) {
      const member: unknown = Reflect.get(target, name);
      if (typeof member !== "function" || name === "constructor") return member;
      return (...values: unknown[]) => {
        if (hasEnded) throw new Error("the handler has ended, so its transaction cannot be used");
        return Reflect.apply(member, target, values);
      };
    },
  });
  try {
    await borrower(view as Tx);
  } finally {
    hasEnded = true;
  }
}
