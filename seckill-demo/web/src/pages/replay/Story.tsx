// Follows one order through the crash that gives the replay its name.
import { Panel, Rows, type Text, useText } from "@checkback/ui";
import type { Demo } from "../../api/types";

type Step = { afterMs?: number; name: Text; text: Text };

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
        ["OP record", "OP 记录"],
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

export function Story({ story }: { story: Demo["OrderStep"][] }) {
  const t = useText();
  return (
    <Panel title={t("One order", "一笔订单的经过")}>
      <p>
        {t(
          "The usual code commits the payment, and dies before it sends the event. The order is paid, and the red packet service never hears of it. With Checkback, the same crash only delays the packet:",
          "常见的代码提交了支付，却在发送事件之前崩溃。订单已支付，红包服务却永远不会知道。使用 Checkback，同样的崩溃只会让红包晚到一会儿：",
        )}
      </p>
      <Rows
        rows={story.flatMap(stepsOf).map((step, place) => ({ ...step, place }))}
        id={({ place }) => String(place)}
        columns={[
          [t("After", "经过时间"), ({ afterMs }) => (afterMs === undefined ? "" : `${afterMs} ms`), "right"],
          [t("Step", "步骤"), ({ name }) => <b>{t(...name)}</b>],
          [t("What happens", "发生了什么"), ({ text }) => t(...text)],
        ]}
      />
    </Panel>
  );
}
