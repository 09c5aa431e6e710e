// Follows one order through the crash that gives the replay its name, with the usual code and with Checkback.
import { type Column, Panel, Rows, type Text, useText } from "@checkback/ui";
import type { Demo } from "../../api/types";
import { Audit, auditOf, type Row } from "./Results";

type Step = { afterMs?: number; name: Text; text: Text };

/** The crash point of this story. */
const POINT = "between commit and send";

/** The usual code sends nothing before the crash, so no server has the time of a step. */
const USUAL_STEPS: Step[] = [
  { name: ["Commit", "提交"], text: ["The database commits the payment.", "数据库提交支付。"] },
  {
    name: ["Crash", "崩溃"],
    text: ["The order service dies before it sends the event PAID.", "订单服务在发送 PAID 事件之前崩溃。"],
  },
];

/** The crash point lies after the commit. Neither the database nor the broker has the time of these two steps. */
const UNTIMED_STEPS: Step[] = [
  {
    name: ["Commit", "提交"],
    text: ["The database commits the payment with a marker row.", "数据库提交支付和一条标记记录。"],
  },
  {
    name: ["Crash", "崩溃"],
    text: [
      "The order service dies before it sends the verdict, and restarts.",
      "订单服务在发送事务结果之前崩溃，随后重启。",
    ],
  },
];

function stepsOf({ after_ms: afterMs, stage, detail }: Demo["OrderStep"]): Step[] {
  const step = (name: Text, text: Text) => ({ afterMs, name, text });
  if (stage === "half") {
    const text: Text = [
      "The broker stores the event PAID. No consumer sees it.",
      "消息代理保存 PAID 事件，消费者还看不到它。",
    ];
    return [step(["Half message", "半消息"], text), ...UNTIMED_STEPS];
  }
  if (detail === "checkSent") {
    const text: Text = [
      "The broker asks the order service, which reads the marker.",
      "消息代理回查订单服务，后者读取标记记录。",
    ];
    return [step(["Checkback", "回查"], text)];
  }
  if (detail === "committed") {
    return [
      step(
        ["Verdict (OP record)", "事务结果（OP 记录）"],
        ["The broker records the commit, and publishes the event.", "消息代理记录提交结果，并发布事件。"],
      ),
    ];
  }
  if (stage === "inbox") {
    return [
      step(
        ["Red packet", "红包"],
        ["The red packet service issues the packet, once.", "红包服务发放红包，且只发一次。"],
      ),
    ];
  }
  return [];
}

export function Story({ story, rows }: { story: Demo["OrderStep"][]; rows: Row[] }) {
  const t = useText();
  const row = rows.find(({ point }) => point === POINT);
  return (
    <div className="two-columns">
      <Timeline
        title={t("One order with the usual code", "一笔订单：常见的代码")}
        audit={row && auditOf(row, "commit_then_send")}
        steps={USUAL_STEPS}
        note={t(
          "Nothing follows. The order is paid, and the red packet service never hears of it.",
          "之后什么都不会发生。订单已支付，红包服务却永远不会知道。",
        )}
      />
      <Timeline
        title={t("One order with Checkback", "一笔订单：使用 Checkback")}
        audit={row && auditOf(row, "transactional")}
        steps={story.flatMap(stepsOf)}
        note={t(
          "The same crash only delays the packet. The replay shortens the wait for the checkback to 1 s. The default is 6 s.",
          "同样的崩溃只会让红包晚到一会儿。回放把回查前的等待缩短为 1 秒，默认是 6 秒。",
        )}
      />
    </div>
  );
}

interface TimelineProps {
  title: string;
  audit?: Demo["RedPacketAudit"] | null;
  steps: Step[];
  note: string;
}

function Timeline({ title, audit, steps, note }: TimelineProps) {
  const t = useText();
  const time: Column<Step> = [
    t("After", "经过时间"),
    ({ afterMs }) => afterMs !== undefined && <span className="unbroken">{afterMs} ms</span>,
    "right",
  ];
  const columns: Column<Step>[] = [
    [t("Step", "步骤"), ({ name }) => <b>{t(...name)}</b>],
    [t("What happens", "发生了什么"), ({ text }) => t(...text)],
  ];
  const hasTimes = steps.some(({ afterMs }) => afterMs !== undefined);
  return (
    <Panel title={title} extra={audit && <Audit audit={audit} />}>
      <Rows rows={steps} id={(step) => String(steps.indexOf(step))} columns={hasTimes ? [time, ...columns] : columns} />
      <p>{note}</p>
    </Panel>
  );
}
