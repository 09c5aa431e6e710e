// Keeps what a page shows up to date by polling. It goes on after a failure, and keeps the last value meanwhile.
import useSWR from "swr";
import { Problem } from "./problem";

export const RETRY_MS = 1_000;

/** A server logs each request that it denies, and rights change rarely. */
const FORBIDDEN_RETRY_MS = 15_000;

export interface Live<T> {
  data?: T;
  /** Why the data are missing, or may be old. */
  problem?: Problem;
  /** The shell command that shows the same data. */
  command?: string;
}

/** Polls, or fetches once if `everyMs` is 0. `key` has everything that the request depends on. With `null` nothing is fetched. */
export function useLive<T>(key: unknown[] | null, request: () => Promise<Live<T>>, everyMs: number): Live<T> {
  const { data, error } = useSWR(key, request, {
    refreshInterval: everyMs,
    dedupingInterval: 0,
    focusThrottleInterval: 0,
    onErrorRetry: (error, _key, _options, again) =>
      setTimeout(again, error.status === 403 ? FORBIDDEN_RETRY_MS : RETRY_MS),
  });
  return { ...data, problem: error && Problem.from(error) };
}
