// What is due when: the timers and the delay levels of a broker.
import { duration, Loaded, Page, useText } from "@checkback/ui";
import { Alert } from "antd";
import { type Api, api, useResponse } from "../api/client";
import { NeedsCheckback, needsCheckback } from "../ui/Apache";
import { useQuery } from "../ui/address";
import { BrokerChoice } from "../ui/fields";
import { age, count, Meter, Name, Time } from "../ui/format";
import { TablePanel } from "../ui/tables";
import { MessageLink } from "./messages/columns";

const whole = (ms: number) => duration(ms).replace(".0 ", " ");

export function Timers() {
  const t = useText();
  const { broker } = useQuery().query;
  const live = useResponse(["timers", broker], () => api.GET("/api/timers", { params: { query: { broker } } }), 5_000);
  return (
    <Page
      title={t("Delay and timers", "延时与定时")}
      lead={t(
        "These messages wait for their time. Retries wait in the delay levels.",
        "这些消息在等待投递时间。重试消息在延时级别中等待。",
      )}
      extra={<BrokerChoice of={live.data} />}
    >
      {needsCheckback(live) ? (
        <NeedsCheckback>
          {t(
            "Apache RocketMQ has no request that says what is due when.",
            "Apache RocketMQ 没有查询消息到期时间的请求。",
          )}
        </NeedsCheckback>
      ) : (
        <Loaded of={live}>{(timers) => <Due of={timers} />}</Loaded>
      )}
    </Page>
  );
}

function Due({ of }: { of: Api["TimerOverview"] }) {
  const t = useText();
  const most = Math.max(1, ...of.ranges.rows.map(({ messages }) => messages));
  const range = (row: Api["DueTimeBucket"]) => {
    const before = of.ranges.rows[of.ranges.rows.indexOf(row) - 1];
    const from = whole((before?.withinSeconds ?? 0) * 1_000);
    if (row.withinSeconds == null) return t(`In more than ${from}`, `${from} 以后`);
    const until = whole(row.withinSeconds * 1_000);
    return before ? t(`In ${from} to ${until}`, `${from} 至 ${until}`) : t(`Within ${until}`, `${until} 内`);
  };
  // The broker does not read a slot of very many timers, and only counts them.
  const message = (due: Api["DueMessage"]) =>
    due.messages > 1 ? t(`${count(due.messages)} messages`, `${count(due.messages)} 条消息`) : <MessageLink to={due} />;
  return (
    <>
      {of.lateSeconds > 1 && (
        <Alert
          showIcon
          type="warning"
          title={t(`The timers are ${of.lateSeconds} s late.`, `定时消息已延误 ${of.lateSeconds} 秒。`)}
        />
      )}
      <div className="two-columns">
        <TablePanel
          title={t("Timers by time", "按到期时间")}
          of={of.ranges}
          id={range}
          columns={[
            [t("Due", "到期"), range],
            [
              t("Messages", "消息数"),
              ({ messages }) => <Meter share={messages / most}>{count(messages)}</Meter>,
              "right",
            ],
          ]}
        />
        <TablePanel
          title={t("Timers by topic", "按主题")}
          of={of.topics}
          id={({ topic }) => topic}
          empty={t("No timer waits.", "没有等待中的定时消息。")}
          columns={[
            [t("Topic", "主题"), ({ topic }) => <Name of="topics" is={topic} />],
            [t("Messages", "消息数"), ({ messages }) => count(messages), "right"],
          ]}
        />
      </div>
      <TablePanel
        title={t("Due next", "即将到期")}
        of={of.next}
        id={({ offsetId, dueAt }) => `${offsetId}/${dueAt}`}
        empty={t("No message waits for its time.", "没有等待投递的消息。")}
        columns={[
          [t("Message", "消息"), message],
          [t("Topic", "主题"), ({ topic }) => <Name of="topics" is={topic} />],
          [t("Waits in", "类型"), ({ level }) => (level ? t(`Level ${level}`, `级别 ${level}`) : t("Timer", "定时"))],
          [t("Due", "到期时间"), ({ dueAt }) => <Time at={dueAt} />, "right"],
          [t("Time left", "剩余"), ({ dueAt }) => age(of.at, dueAt), "right"],
        ]}
      />
      <TablePanel
        title={t("Delay levels", "延时级别")}
        of={{ ...of.levels, rows: of.levels.rows.filter(({ messages }) => messages > 0) }}
        id={({ level }) => String(level)}
        empty={t("No message waits in a delay level.", "延时级别中没有等待的消息。")}
        columns={[
          [t("Level", "级别"), ({ level }) => level],
          [t("Delay", "延时"), ({ delayMs }) => whole(delayMs)],
          [t("Messages", "消息数"), ({ messages }) => count(messages), "right"],
          [t("Next due", "下一条到期"), ({ nextDueAt }) => <Time at={nextDueAt} />, "right"],
        ]}
      />
    </>
  );
}
