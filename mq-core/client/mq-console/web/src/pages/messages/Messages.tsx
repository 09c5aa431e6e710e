// Finds messages by time and content, by key or by id, or shows them as they arrive.
import { Page, useText } from "@checkback/ui";
import { api, ONCE, usePage } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Choice, Field, Search, TimeSpanFields, TopicField, useValues } from "../../ui/fields";
import { localTime } from "../../ui/format";
import { PagePanel } from "../../ui/tables";
import { useMessageColumns } from "./columns";
import { Matches } from "./Matches";
import { Tail } from "./Tail";

type Query = ReturnType<typeof useQuery>["query"];

const number = (digits?: string) => (digits ? Number(digits) : undefined);

export function Messages() {
  const t = useText();
  const { query } = useQuery();
  return (
    <Page title={t("Messages", "消息")} lead={t("Looking at a message does not consume it.", "查看消息不会消费它。")}>
      <Form key={JSON.stringify(query)} of={query} />
      {(query.topic || query.id) && <Results by={query} />}
    </Page>
  );
}

function Results({ by }: { by: Query }) {
  const { topic, tags, property, body } = by;
  if (!topic || by.key || by.id) return <SearchResults by={by} />;
  if (by.tail) return <Tail key={JSON.stringify(by)} topic={topic} filter={{ tags, property, body }} />;
  if (!(tags || property || body)) return <SearchResults by={by} />;
  return <Matches topic={topic} filter={{ tags, property, body, since: number(by.since), until: number(by.until) }} />;
}

function Form({ of }: { of: Query }) {
  const t = useText();
  const shown = (ms?: string) => (Number(ms) ? localTime(Number(ms)) : "");
  const ms = (time: string, within = 0) => (time ? String(Date.parse(time) + within) : "");
  const [{ by, topic, key, id, since, until, tags, property, body }, bind] = useValues({
    by: ["key", "id", "tail"].find((name) => of[name]) ?? "time",
    topic: of.topic ?? "",
    key: of.key ?? "",
    id: of.id ?? "",
    since: shown(of.since),
    until: shown(of.until),
    tags: of.tags ?? "",
    property: of.property ?? "",
    body: of.body ?? "",
  });
  const wanted: Record<string, Record<string, string>> = {
    key: { key },
    id: { id },
    // The last second belongs to the span.
    time: { since: ms(since), until: ms(until, 999), tags, property, body },
    tail: { tail: "true", tags, property, body },
  };
  return (
    <Search values={{ topic, ...wanted[by] }} label={t("Find", "查询")}>
      <Choice
        label={t("Find by", "查询方式")}
        {...bind("by")}
        options={[
          ["time", t("time", "时间")],
          ["key", t("key", "Key")],
          ["id", t("id", "消息 ID")],
          ["tail", t("live tail", "实时跟踪")],
        ]}
      />
      <TopicField label={t("Topic", "主题")} required={by !== "id"} {...bind("topic")} />
      {by === "key" && <Field label={t("Key", "Key")} required {...bind("key")} />}
      {by === "id" && <Field label={t("Id (needs no topic)", "消息 ID（无需主题）")} required {...bind("id")} />}
      {by === "time" && <TimeSpanFields since={bind("since")} until={bind("until")} />}
      {(by === "time" || by === "tail") && (
        <>
          <Field label={t("Tag", "Tag")} placeholder="paid || refunded" {...bind("tags")} />
          <Field label={t("Property", "属性")} placeholder={t("name=value", "名称=值")} {...bind("property")} />
          <Field label={t("Body contains", "消息体包含")} {...bind("body")} />
        </>
      )}
    </Search>
  );
}

function SearchResults({ by }: { by: Query }) {
  const t = useText();
  const { topic, key, id, broker } = by;
  const query = {
    topic,
    key,
    id,
    broker,
    since: number(by.since),
    until: number(by.until),
    queue: number(by.queue),
    offset: number(by.offset),
  };
  const page = usePage(
    ["messages", query],
    (from) => api.GET("/api/messages", { params: { query: { ...query, from } } }),
    ONCE,
  );
  const columns = useMessageColumns();
  const isNewest = !(key || id || by.since || by.until || by.offset);
  return (
    <PagePanel
      title={isNewest ? t("The newest messages", "最新消息") : t("Found messages", "查询结果")}
      of={page}
      id={({ offsetId }) => offsetId}
      empty={t("No message was found.", "没有找到消息。")}
      columns={columns}
    />
  );
}
