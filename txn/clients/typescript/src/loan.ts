// Lends a transaction to a handler. `Promise.all` rejects at its first error, while its other branches still run. Their later
// statements would commit by themselves, or join the next transaction of the connection.

const ORIGINAL = Symbol("original");

/** Returns the transaction behind a view, and throws if the view has ended. Any other transaction passes through. */
export function originalOf<Tx extends object>(tx: Tx): Tx {
  return (tx as { [ORIGINAL]?: Tx })[ORIGINAL] ?? tx;
}

/** Runs `borrower` with a view of `tx`, whose methods throw once it has ended. */
export async function lend<Tx>(tx: Tx, borrower: (view: Tx) => Promise<void>): Promise<void> {
  let hasEnded = false;
  const original = () => {
    if (hasEnded) throw new Error("the handler has ended, so its transaction cannot be used");
    return tx;
  };
  const view = new Proxy(tx as object, {
    get(target, name) {
      if (name === ORIGINAL) return original();
      const member: unknown = Reflect.get(target, name);
      if (typeof member !== "function" || name === "constructor") return member;
      return (...values: unknown[]) => Reflect.apply(member, original(), values);
    },
  });
  try {
    await borrower(view as Tx);
  } finally {
    hasEnded = true;
  }
}
