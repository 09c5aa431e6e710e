// The messages of a topic that match a filter. The server reads a limited number for each page, so a page may be empty.
import { useText } from "@checkback/ui";
import { api, ONCE, usePage } from "../../api/client";
import { count, Time } from "../../ui/format";
import { PagePanel } from "../../ui/tables";
import { useMessageColumns } from "./columns";

export interface MessageFilter {
  tags?: string;
  property?: string;
  body?: string;
  since?: number;
  until?: number;
}

export function Matches({ topic, filter }: { topic: string; filter: MessageFilter }) {
  const t = useText();
  const columns = useMessageColumns();
  const page = usePage(
    ["search", topic, filter],
    (from) => api.GET("/api/topics/{topic}/search", { params: { path: { topic }, query: { ...filter, from } } }),
    ONCE,
  );
  const progress = page.data?.scannedUntil != null && (
    <span className="muted">
      {t(`Searched ${count(page.data.scanned)} messages, up to`, `已搜索 ${count(page.data.scanned)} 条消息，截至`)}{" "}
      <Time at={page.data.scannedUntil} />
    </span>
  );
  return (
    <PagePanel
      title={t("Matching messages", "匹配的消息")}
      extra={progress}
      of={page}
      id={({ offsetId }) => offsetId}
      empty={
        page.data?.next
          ? t("None of these messages matches. The next page searches further.", "这些消息均不匹配。下一页将继续搜索。")
          : t("No message matches up to the end of the search.", "直到搜索结束都没有匹配的消息。")
      }
      columns={columns}
    />
  );
}
