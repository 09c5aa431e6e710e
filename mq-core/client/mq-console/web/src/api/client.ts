// The typed client of the console's server, and the hooks that keep its responses fresh.
import { body, type Live, Problem, type Reply, useLive, usePaging } from "@checkback/ui";
import createClient from "openapi-fetch";
import { mutate } from "swr";
import type { components, paths } from "./generated/console";

export type Api = components["schemas"];

/** Each request costs the brokers some work, so pages poll less often than the shop's. */
const POLL_MS = 2_000;
/** For a request that is too expensive to repeat, or whose response does not change. */
export const ONCE = 0;

export const api = createClient<paths>();
api.use({
  async onResponse({ response }) {
    // The session has ended, so the login takes the place of the page.
    if (response.status === 401 && !response.url.endsWith("/api/session")) void mutate(["session"]);
    if (!response.ok) throw await Problem.read(response);
  },
});

/** Polls. `key` has everything that the request depends on. With `null` nothing is fetched. */
export function useResponse<T extends object>(
  key: unknown[] | null,
  request: () => Reply<T>,
  everyMs = POLL_MS,
): Live<T> {
  const fetcher = async () => {
    const data = await body(request());
    return { data, command: "command" in data ? String(data.command) : undefined };
  };
  return useLive(key, fetcher, everyMs);
}

export interface Table<Row> {
  rows: Row[];
  command: string;
}

export interface Page<Row> extends Table<Row> {
  next?: string | null;
  total?: number | null;
}

export type Paged<T> = Live<T> & { paging: ReturnType<typeof usePaging> };

/** Fetches one page of a list. Another `key` begins at its first page. */
export function usePage<T extends object>(
  key: unknown[],
  request: (from?: string) => Reply<T>,
  everyMs?: number,
): Paged<T> {
  const paging = usePaging(JSON.stringify(key));
  return { ...useResponse([...key, paging.cursor], () => request(paging.cursor), everyMs), paging };
}

export const useSession = () => useResponse(["session"], () => api.GET("/api/session"), 10_000).data;
