// Reads an error together with its causes, in which libraries keep the errors of their drivers.

import { inspect } from "node:util";

/** It also ends a cycle of causes. */
const MAX_CAUSES = 16;
/** A long wrapper would leave no room for its cause. Both ends stay, because Prisma's reason follows an excerpt of the code. */
const WRAPPER_END_LENGTH = 150;

interface Cause {
  name?: unknown;
  message?: unknown;
  cause?: unknown;
  /** PostgreSQL's SQLSTATE, or a code of Prisma or Node.js. */
  code?: unknown;
  /** MySQL's number. */
  errno?: unknown;
  /** Prisma keeps the driver's error in these two. */
  meta?: { driverAdapterError?: unknown };
  originalCode?: unknown;
  /** Drizzle's message ends with the values of its query, which may be secret. */
  params?: unknown;
}

/** Returns `error` and its causes, outermost first. */
export function causesOf(error: unknown): Cause[] {
  const causes: Cause[] = [];
  for (let next = error; typeof next === "object" && next !== null && causes.length < MAX_CAUSES; ) {
    const cause: Cause = next;
    causes.push(cause);
    next = cause.cause ?? cause.meta?.driverAdapterError;
  }
  return causes;
}

/** Returns the types and messages of `error` and its causes. */
export function describeError(error: unknown): string {
  if (!(error instanceof Error)) return inspect(error, { breakLength: Infinity });
  const texts = causesOf(error).map(({ name = "Error", message, code, params }) => {
    const whole = String(message || (code ?? ""));
    const text = (params ? whole.replace(/\nparams: .*/s, "") : whole).trim();
    return /^error$/i.test(String(name)) ? text : `${name}: ${text}`;
  });
  return texts
    .filter(Boolean)
    .map((text, index, all) => (index < all.length - 1 ? shorten(text) : text))
    .join(": ");
}

function shorten(text: string): string {
  if (text.length <= 2 * WRAPPER_END_LENGTH) return text;
  return `${text.slice(0, WRAPPER_END_LENGTH)} … ${text.slice(-WRAPPER_END_LENGTH)}`;
}

/** A numeric `code` belongs to no driver, but perhaps to a partner's API. MySQL's drivers have their number in `errno`. */
function hasCode(error: unknown, ...codes: string[]): boolean {
  return causesOf(error).some(({ code, errno, originalCode }) =>
    codes.some((known) => known === code || known === String(errno) || known === String(originalCode)),
  );
}

/** Recognises a deadlock or a serialization failure. Group Replication uses 1180, which stands for any error of InnoDB. */
export function isConflict(error: unknown): boolean {
  return (
    hasCode(error, "40001", "40P01", "1213", "1020", "3101", "P2034") ||
    (hasCode(error, "1180") && describeError(error).includes("Lock deadlock"))
  );
}

/** Recognises the constraints that PostgreSQL can defer to the commit. */
export function isViolation(error: unknown): boolean {
  return hasCode(error, "23503", "23505", "23P01");
}

/** Recognises that PostgreSQL's transaction has failed or ended before this statement. */
export function isTransactionBroken(error: unknown): boolean {
  return hasCode(error, "25P02", "34000");
}

/** The server cannot make a commit safe, so another one has probably taken its place. */
export class DemotedError extends Error {}

export function isDemoted(error: unknown): boolean {
  return error instanceof DemotedError || hasCode(error, "25006", "1290", "1792", "1836");
}

export const MIGRATION_ADVICE =
  "apply the migration that `mq outbox schema` prints, or start `mq relay` with `--create-tables`";

/** Adds advice to the error of a missing table. Other errors pass through. */
export function explainMissingTable(error: unknown): unknown {
  const isMissing = hasCode(error, "42P01", "1146") || describeError(error).includes("no such table: checkback_");
  return isMissing ? new Error(`a checkback_ table is missing: ${MIGRATION_ADVICE}`, { cause: error }) : error;
}
