// Moves a group's offsets in a topic. The dialog shows the dry run first, and only then takes the confirmation.
import { body, Command, Loaded, Rows, StatList, type Text, useText } from "@checkback/ui";
import { Alert } from "antd";
import { type ReactNode, useId } from "react";
import { type Api, api, ONCE, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { Change } from "../../ui/Change";
import { Choice, Field } from "../../ui/fields";
import { AlertCount, count, localTime } from "../../ui/format";

type Plan = Api["OffsetResetPlan"];

const HOUR_MS = 3_600_000;

const target = ({ to, time }: { to: string; time: string }) => (to === "time" ? String(Date.parse(time)) : to);

function describeTarget({ to, time }: { to: string; time: string }): Text {
  if (to === "start") return ["the oldest message", "最早的消息"];
  if (to === "end") return ["the end", "末尾"];
  const shown = time.replace("T", " ");
  return [shown, shown];
}

export function Reset({ group, topics, size }: { group: string; topics: string[]; size?: "small" }) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.moveOffsets(group, topics)}
      danger
      size={size}
      disabled={topics.length === 0}
      label={t("Reset offsets", "重置位点")}
      title={t(`Reset the offsets of ${group}`, `重置 ${group} 的位点`)}
      initial={{ topic: topics[0] ?? "", to: "time", time: localTime(Date.now() - HOUR_MS) }}
      confirm={group}
      act={async (values, confirm) => {
        const { topic } = values;
        const { command } = await body(
          api.POST("/api/groups/{group}/reset", {
            params: { path: { group } },
            body: { topic, to: target(values), confirm },
          }),
        );
        const [english, chinese] = describeTarget(values);
        return {
          done: `group ${group} continues in ${topic} from ${english}`,
          chinese: `消费组 ${group} 在 ${topic} 中的位点已重置到 ${chinese}`,
          command,
        };
      }}
      preview={(values, finish) =>
        (values.to !== "time" || values.time) && (
          <DryRun key={JSON.stringify(values)} group={group} topic={values.topic} to={target(values)} finish={finish} />
        )
      }
    >
      {({ to }, bind) => (
        <div className="fields">
          <Choice label={t("Topic", "主题")} options={topics.map((topic) => [topic, topic])} {...bind("topic")} />
          <Choice
            label={t("Go on from", "重置到")}
            {...bind("to")}
            options={[
              ["time", t("a time", "指定时间")],
              ["start", t("the oldest message", "最早的消息")],
              ["end", t("the end", "末尾（跳过堆积）")],
            ]}
          />
          {to === "time" && (
            <Field label={t("Time", "时间")} type="datetime-local" step={1} required {...bind("time")} />
          )}
        </div>
      )}
    </Change>
  );
}

function DryRun({ group, finish, ...query }: { group: string; topic: string; to: string; finish: ReactNode }) {
  const t = useText();
  // An earlier dry run is out of date, so each one has a place of its own in the cache.
  const run = useId();
  const request = () => api.GET("/api/groups/{group}/reset", { params: { path: { group }, query } });
  return (
    <Loaded of={useResponse(["dry run", run, group, query], request, ONCE)}>
      {(plan) => (
        <>
          <h3>{t("Dry run: nothing has changed yet", "预演：尚未做任何修改")}</h3>
          <StatList
            of={[
              [t("Delivered again", "将重新投递"), count(plan.again)],
              [t("Never delivered", "将被跳过"), <AlertCount key="skipped" value={plan.skipped} />],
              [t("Retries left by a skip", "跳过后仍会重试"), <AlertCount key="retries" value={plan.retries} />],
            ]}
          />
          {plan.inbox.state !== "notNeeded" && (
            <Alert role="note" showIcon type="info" title={t(...aboutInbox(plan.inbox))} />
          )}
          <Rows
            rows={plan.moves.rows}
            id={({ broker, queue }) => `${broker}/${queue}`}
            columns={[
              [t("Broker", "Broker"), ({ broker }) => broker],
              [t("Queue", "队列"), ({ queue }) => queue, "right"],
              [t("Offset now", "当前位点"), ({ from }) => count(from), "right"],
              [t("Offset then", "重置后位点"), ({ to }) => count(to), "right"],
            ]}
          />
          <Command text={plan.moves.command} />
          {finish}
        </>
      )}
    </Loaded>
  );
}

function aboutInbox({ state, sampled, skips }: Plan["inbox"]): Text {
  if (state === "sampled")
    return [
      `The group's inbox will skip ${skips} of the ${sampled} messages that were sampled. A skipped message has no second effect.`,
      `在抽查的 ${sampled} 条消息中，消费组的收件箱将跳过 ${skips} 条。被跳过的消息不会再次生效。`,
    ];
  if (state === "noConsumer")
    return [
      "No consumer is online, and no relay reports the group's inbox. An inbox skips each message that it has handled before.",
      "没有在线的消费者，也没有投递进程报告该消费组的收件箱。收件箱会跳过已处理过的消息。",
    ];
  return [
    "No consumer or relay has reported an inbox. That of a consumer in Go, Python, Spring or TypeScript is visible only through a relay on its database. Without an inbox, each of these messages is handled a second time.",
    "没有消费者或投递进程报告收件箱。Go、Python、Spring 和 TypeScript 消费者的收件箱只能通过其数据库上的投递进程查询。若没有收件箱，这些消息都会被再次处理。",
  ];
}
