// Keeps what a page shows up to date, by server-sent events or by polling. Both go on after a failure and keep the last value
// meanwhile, because the services of this shop die all the time.
import { type Live, Problem, RETRY_MS, type Reply, useLive } from "@checkback/ui";
import { EventSourceParserStream } from "eventsource-parser/stream";
import { useEffect, useEffectEvent, useState, useSyncExternalStore } from "react";
import { curlOf, visitor } from "./clients";

const POLL_MS = 1_000;

/** Polls a request. `key` has everything that the request depends on. With `null` nothing is requested. */
export function usePolled<T>(key: unknown[] | null, request: () => Reply<T>, intervalMs = POLL_MS): Live<T> {
  const fetcher = async () => {
    const { data, response } = await request();
    return { data, command: curlOf(response) };
  };
  return useLive(key, fetcher, intervalMs);
}

export const useSetup = () => usePolled(["setup"], () => visitor.GET("/demo"), 0);

/** The command with which an operator posts to this path. */
export function usePostCommand(path: string) {
  const { data } = useSetup();
  return data && `curl -X POST '${location.origin}${path}' -H 'x-admin-token: ${data.admin_token}'`;
}

export const useOrderRate = () => usePolled(["order-rate"], () => visitor.GET("/demo/order-rate"));
export const useSales = () => usePolled(["sales"], () => visitor.GET("/sales"));
export const useProducts = () => usePolled(["products"], () => visitor.GET("/products"), 0);

type Open = (options: { parseAs: "stream"; signal: AbortSignal }) => Reply<unknown>;

/**
 * Follows one stream until its final event. `EventSource` would send no session, and would give up for good at a 503.
 * A hidden tab closes its stream, because all tabs share six connections.
 */
export function useEvents<T>(open: Open, isFinal?: (data: T) => boolean): Live<T> {
  const [live, setLive] = useState<Live<T>>({});
  const isOver = live.data !== undefined && isFinal?.(live.data);
  const isHidden = useSyncExternalStore(onVisibilityChange, () => document.hidden);
  const follow = useEffectEvent(async (signal: AbortSignal) => {
    while (!signal.aborted) {
      try {
        const { response } = await open({ parseAs: "stream", signal });
        const command = curlOf(response);
        const events = response.body?.pipeThrough(new TextDecoderStream()).pipeThrough(new EventSourceParserStream());
        let previous: string | undefined;
        const write = ({ data }: { data: string }) => {
          if (data !== previous) setLive({ data: JSON.parse(data), command });
          previous = data;
        };
        await events?.pipeTo(new WritableStream({ write }));
      } catch (error) {
        if (!signal.aborted) setLive((last) => ({ ...last, problem: Problem.from(error) }));
      }
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  });
  useEffect(() => {
    const following = new AbortController();
    if (!isHidden && !isOver) void follow(following.signal);
    return () => following.abort();
  }, [isHidden, isOver]);
  return live;
}

function onVisibilityChange(changed: () => void) {
  document.addEventListener("visibilitychange", changed);
  return () => document.removeEventListener("visibilitychange", changed);
}
