// The driver's flags, its responses, and the points at which a case stops.

import { parseArgs } from "node:util";
import { type Opened, open } from "./variants.js";

const flag = { type: "string", default: "" } as const;
export const { values: flags } = parseArgs({
  options: { database: flag, broker: flag, group: flag, topic: flag, variant: flag },
});

/** A line `NAME KEY WORD...`. The words of the form `NAME=VALUE` are its options. */
export interface Command {
  name: string;
  key: string;
  words: string[];
  options: Partial<Record<string, string>>;
}

export class BusinessError extends Error {
  constructor() {
    super("the business logic failed");
  }
}

export function report(key: string, response: string): void {
  process.stdout.write(`${key} ${response.replace(/\s+/g, " ")}\n`);
}

/** A key that has been resumed does not stop again. */
const stops = new Map<string, Promise<void>>();
const resumptions = new Map<string, () => void>();

export function stop(key: string): Promise<void> {
  const resumed = stops.get(key) ?? new Promise<void>((resolve) => resumptions.set(key, resolve));
  stops.set(key, resumed);
  report(key, "stopped");
  return resumed;
}

export function resume(key: string): void {
  resumptions.get(key)?.();
}

const databases = new Map<string | undefined, Promise<Opened>>();

/** Returns the database of `--database`, or another one on its server. */
export function databaseNamed(name?: string): Promise<Opened> {
  const opened = databases.get(name) ?? open(flags.variant, name ? new URL(name, flags.database).href : flags.database);
  databases.set(name, opened);
  return opened;
}
