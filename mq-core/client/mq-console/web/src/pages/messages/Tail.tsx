// Shows the new messages of a topic as they arrive. The cursor survives a pause or a failed request, so no message is skipped.
import { body, type Live, LivePanel, Problem, Rows, useText } from "@checkback/ui";
import { Button } from "antd";
import { useEffect, useRef, useState } from "react";
import { type Api, api } from "../../api/client";
import { Time } from "../../ui/format";
import { useMessageColumns } from "./columns";
import type { MessageFilter } from "./Matches";

const MAX_ROWS = 200;
const POLL_MS = 1_000;
const CATCH_UP_MS = 200;
const RETRY_MS = 3_000;

interface TailProps {
  topic: string;
  filter: MessageFilter;
}

/** Returns the last page, with the newest rows of all pages so far. */
function useTail({ topic, filter: { tags, property, body: text } }: TailProps, isPaused: boolean) {
  const [live, setLive] = useState<Live<Api["MessageSearchPage"]>>({});
  const cursor = useRef<string>(undefined);
  useEffect(() => {
    if (isPaused) return;
    let isStopped = false;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const poll = async () => {
      const query = { tags, property, body: text, tail: true, from: cursor.current, limit: MAX_ROWS };
      try {
        const page = await body(api.GET("/api/topics/{topic}/search", { params: { path: { topic }, query } }));
        if (isStopped) return;
        cursor.current = page.next ?? undefined;
        setLive(({ data }) => {
          const rows = [...page.rows.toReversed(), ...(data?.rows ?? [])].slice(0, MAX_ROWS);
          return { data: { ...page, rows }, command: page.command };
        });
        timer = setTimeout(poll, page.isComplete ? POLL_MS : CATCH_UP_MS);
      } catch (error) {
        if (isStopped) return;
        setLive((old) => ({ ...old, problem: Problem.from(error) }));
        timer = setTimeout(poll, RETRY_MS);
      }
    };
    void poll();
    return () => {
      isStopped = true;
      clearTimeout(timer);
    };
  }, [topic, tags, property, text, isPaused]);
  return live;
}

export function Tail(props: TailProps) {
  const [run, setRun] = useState(0);
  return <TailPanel key={run} {...props} restart={() => setRun(run + 1)} />;
}

function TailPanel({ restart, ...props }: TailProps & { restart: () => void }) {
  const t = useText();
  const columns = useMessageColumns();
  const [isPaused, setPaused] = useState(false);
  const live = useTail(props, isPaused);
  const buttons = (
    <div className="row">
      <Button onClick={() => setPaused(!isPaused)}>{isPaused ? t("Resume", "继续") : t("Pause", "暂停")}</Button>
      <Button onClick={restart}>{t("Restart at the end", "从末尾重新开始")}</Button>
    </div>
  );
  return (
    <LivePanel title={t("Live tail", "实时跟踪")} extra={buttons} of={live}>
      {({ rows, isComplete, scannedUntil }) => (
        <>
          {!isComplete && (
            <p className="warn">
              {t("The tail is behind. It has read up to", "跟踪已落后，当前读到")} <Time at={scannedUntil} />
            </p>
          )}
          <Rows
            rows={rows}
            id={({ offsetId }) => offsetId}
            empty={t("No matching message has arrived yet.", "尚无匹配的新消息。")}
            columns={columns}
          />
        </>
      )}
    </LivePanel>
  );
}
