import { Action, LivePanel, Page, Pill, Rows, StatList, type Text, useText } from "@checkback/ui";
import { Radio } from "antd";
import { type ReactNode, useState } from "react";
import { operator, visitor } from "../../api/clients";
import { useEvents } from "../../api/live";
import type { Demo } from "../../api/types";
import { JobFailure } from "../../ui/JobFailure";
import { Story } from "./Story";

type Row = Demo["CrashPointComparison"];

const TARGETS: Record<Demo["CrashTarget"], Text> = {
  producer: ["Producer", "生产者"],
  broker: ["Broker", "消息代理"],
  master: ["Master", "主节点"],
  consumer: ["Consumer", "消费者"],
};
const VARIANTS: [Demo["ShopVariant"], Text][] = [
  ["commit_then_send", ["Commit, then send", "先提交，再发送"]],
  ["send_in_transaction", ["Send, then commit", "先发送，再提交"]],
  ["polled_outbox", ["Outbox, unique key", "本地消息表 + 唯一键"]],
  ["transactional", ["Checkback", "Checkback"]],
];
const HARMS: [keyof Demo["RedPacketAudit"], Text][] = [
  ["lost_minor", ["lost", "漏发"]],
  ["doubled_minor", ["doubled", "重发"]],
  ["invented_minor", ["invented", "错发"]],
];
const CRASHES: Record<Demo["CrashKind"], Text> = {
  kill: ["kill -9", "kill -9"],
  power_cut: ["power cut", "断电"],
  lost_disk: ["lost disk", "磁盘损坏"],
};
const CHINESE_POINTS: Record<string, string> = {
  "before the half message": "发送半消息之前",
  "after the half message": "发送半消息之后",
  "before commit": "提交之前",
  "before commit, never paid": "提交之前，订单最终未支付",
  "between commit and send": "提交之后、发送之前",
  "after the send": "发送之后",
  "after append": "追加日志之后",
  "before flush": "刷盘之前",
  "after flush": "刷盘之后",
  "under ASYNC_FLUSH": "异步刷盘期间",
  "torn commit": "提交只写了一半",
  "between half message and commit": "半消息之后、提交之前",
  "no replicas": "没有副本",
  "three replicas": "三个副本",
  "before the work": "处理业务之前",
  "after the inbox row": "写入收件箱记录之后",
  "before the acknowledgement": "确认之前",
};

export default function Replay() {
  const t = useText();
  const job = useEvents<Demo["Job_of_ReplayProgress"]>((stream) => visitor.GET("/demo/replay/events", stream));
  const story = job.data?.progress.story ?? [];
  const [target, setTarget] = useState("");
  const targets = [
    { value: "", label: t("All", "全部") },
    ...Object.entries(TARGETS).map(([value, name]) => ({ value, label: t(...name) })),
  ];
  return (
    <Page
      title={t("Replay: paid, but no red packet", "回放：已支付，却没有红包")}
      lead={t(
        "At each crash point a small shop of real processes pays three orders, and one process dies during the second. Each paid order earns a red packet of 88 cents. Three usual designs are compared with Checkback, and they retry each send until it is acknowledged. A dash means that a design has no such step. Without replicas, no design survives a lost disk.",
        "在每个崩溃点，一个由真实进程组成的小商城支付三笔订单，其中一个进程在第二笔时崩溃。每笔已支付订单应得 88 分的红包。三种常见做法与 Checkback 对比，它们都会重试发送，直到收到确认。短横线表示该做法没有这一步。没有副本时，任何做法都无法承受磁盘损坏。",
      )}
    >
      <div className="row">
        <Action
          type="primary"
          disabled={job.data?.state === "running"}
          act={() => operator.POST("/demo/replay", { body: { points: target ? [target] : [] } })}
        >
          {t("Run the replay", "开始回放")}
        </Action>
        <Radio.Group
          aria-label={t("Who dies", "崩溃的进程")}
          options={targets}
          value={target}
          onChange={(event) => setTarget(event.target.value)}
        />
      </div>
      {story.length > 0 && <Story story={story} />}
      <LivePanel title={t("Red packets after each crash", "每次崩溃后的红包")} of={job}>
        {({ state, error, progress: { rows } }) => (
          <>
            <JobFailure error={error} />
            <div role="status">{state !== "idle" && <Totals rows={rows} />}</div>
            <Rows
              rows={rows}
              id={(row) => row.target + row.point + row.crash}
              columns={[
                [t("Who dies", "崩溃的进程"), (row) => t(...TARGETS[row.target])],
                [t("Where", "崩溃点"), ({ point }) => t(point, CHINESE_POINTS[point] ?? point)],
                [t("How", "方式"), (row) => t(...CRASHES[row.crash])],
                ...VARIANTS.map(([variant, name]): [string, (row: Row) => ReactNode] => [
                  t(...name),
                  (row) => <Audit row={row} variant={variant} isRunning={state === "running"} />,
                ]),
              ]}
            />
          </>
        )}
      </LivePanel>
    </Page>
  );
}

function Totals({ rows }: { rows: Row[] }) {
  const t = useText();
  const done = rows.filter((row) => row.results.every((result) => result.audit)).length;
  const total = (variant: Demo["ShopVariant"]) => {
    const results = rows.flatMap((row) => row.results).filter((result) => result.variant === variant);
    const amounts = results.flatMap(({ audit }) => HARMS.map(([harm]) => audit?.[harm] ?? 0));
    const wrong = amounts.reduce((sum, cents) => sum + cents, 0);
    return <span className={wrong > 0 ? "bad" : "good"}>{results.length > 0 ? wrong : "–"}</span>;
  };
  return (
    <StatList
      of={[
        [t("Crash points done", "已完成的崩溃点"), `${done} / ${rows.length}`],
        ...VARIANTS.map(([variant, name]): [string, ReactNode] => [
          t(...name) + t(": wrong cents", "：差错（分）"),
          total(variant),
        ]),
      ]}
    />
  );
}

function Audit({ row, variant, isRunning }: { row: Row; variant: Demo["ShopVariant"]; isRunning: boolean }) {
  const t = useText();
  const result = row.results.find((one) => one.variant === variant);
  if (!result) return <span className="muted">–</span>;
  const { audit } = result;
  if (!audit)
    return <span className="muted">{isRunning ? t("running…", "进行中…") : t("not run yet", "尚未运行")}</span>;
  const harms = HARMS.filter(([harm]) => audit[harm] > 0).map(([harm, name]) => `${t(...name)} ${audit[harm]}`);
  return <Pill tone={harms.length > 0 ? "bad" : "good"}>{harms.join(", ") || t("ok", "正确")}</Pill>;
}
