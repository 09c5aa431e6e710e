// What tracing clients have reported about messages, on a time axis.
import { duration, LivePanel, Page, Rows, useText } from "@checkback/ui";
import { type Api, api, useResponse } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Choice, Field, Search, useValues } from "../../ui/fields";
import { type Label, State, Time, text } from "../../ui/format";

type Event = Api["TraceEvent"];

const EVENTS: Record<Event["event"], Label> = {
  sent: ["accent", ["Sent", "已发送"]],
  begun: ["muted", ["Received", "开始消费"]],
  handled: ["accent", ["Handled", "消费结束"]],
  ended: ["accent", ["Verdict", "事务结果"]],
  checked: ["warn", ["Checkback", "回查"]],
};

const OUTCOMES: Record<NonNullable<Event["outcome"]>, Label> = {
  success: ["good", ["Success", "成功"]],
  failed: ["bad", ["Failed", "失败"]],
  committed: ["good", ["Committed", "已提交"]],
  rolledBack: ["muted", ["Rolled back", "已回滚"]],
  unknown: ["warn", ["Unknown", "未知"]],
};

export function Traces() {
  const t = useText();
  const { key, id, topic } = useQuery().query;
  const query = { key, id, topic };
  const live = useResponse(key || id ? ["traces", query] : null, () => api.GET("/api/traces", { params: { query } }));
  return (
    <Page
      title={t("Traces", "消息轨迹")}
      lead={t(
        "Clients with tracing report each send and each delivery. The broker needs traceTopicEnable=true to keep the reports.",
        "开启轨迹的客户端会上报每次发送和消费。Broker 需设置 traceTopicEnable=true 才会保存。",
      )}
    >
      <Form key={JSON.stringify(query)} by={id ? "id" : "key"} wanted={id ?? key ?? ""} topic={topic ?? ""} />
      {(key || id) && (
        <LivePanel title={t("Timeline", "时间线")} of={live}>
          {({ rows }) => <Timeline events={rows} />}
        </LivePanel>
      )}
    </Page>
  );
}

function Form(initial: { by: string; wanted: string; topic: string }) {
  const t = useText();
  const [{ by, wanted, topic }, bind] = useValues(initial);
  return (
    <Search values={{ [by]: wanted, topic }} label={t("Find", "查询")}>
      <Choice
        label={t("Find by", "查询方式")}
        {...bind("by")}
        options={[
          ["key", t("key", "Key")],
          ["id", t("id", "消息 ID")],
        ]}
      />
      <Field label={by === "id" ? t("Id", "消息 ID") : t("Key", "Key")} required {...bind("wanted")} />
      <Field label={t("Topic of the traces", "轨迹主题")} placeholder="RMQ_SYS_TRACE_TOPIC" {...bind("topic")} />
    </Search>
  );
}

function Timeline({ events }: { events: Event[] }) {
  const t = useText();
  const start = events[0]?.at ?? 0;
  const end = Math.max(start + 1, ...events.map(({ at, tookMs }) => at + (tookMs ?? 0)));
  const share = (ms: number) => `${(100 * ms) / (end - start)}%`;
  const axis = ({ at, tookMs, event, outcome }: Event) => (
    <span className="axis" aria-hidden>
      <span className="bar" style={{ left: share(at - start), width: share(tookMs ?? 0) }} />
      <span className={`dot ${(outcome ? OUTCOMES[outcome] : EVENTS[event])[0]}`} style={{ left: share(at - start) }} />
    </span>
  );
  return (
    <Rows
      rows={events.map((event, place) => ({ ...event, place }))}
      id={({ place }) => String(place)}
      empty={t("No client has reported a trace of this message.", "没有客户端上报过这条消息的轨迹。")}
      columns={[
        [t("Time", "时间"), ({ at, place }) => (place === 0 ? <Time at={at} /> : `+${duration(at - start)}`)],
        [t("Event", "事件"), ({ event }) => <State is={EVENTS[event]} />],
        [
          t("Group", "生产组 / 消费组"),
          ({ group, messageId }) => (
            <>
              {group}
              <small title={messageId}>…{messageId.slice(-8)}</small>
            </>
          ),
        ],
        [t("Outcome", "结果"), ({ outcome }) => (outcome ? <State is={OUTCOMES[outcome]} /> : text(outcome))],
        [t("Course", "过程"), axis],
        [t("Took", "耗时"), ({ tookMs }) => (tookMs == null ? text(null) : duration(tookMs)), "right"],
      ]}
    />
  );
}
