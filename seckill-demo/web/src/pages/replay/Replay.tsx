import { Action, LivePanel, Page, Panel, StatList, useText } from "@checkback/ui";
import { Radio } from "antd";
import { type ReactNode, useState } from "react";
import { operator, visitor } from "../../api/clients";
import { useEvents } from "../../api/live";
import type { Demo } from "../../api/types";
import { JobFailure } from "../../ui/JobFailure";
import { LostDisk } from "./LostDisk";
import { auditOf, harmsOf, Results, type Row } from "./Results";
import { Story } from "./Story";
import { TARGETS, VARIANTS } from "./words";

export default function Replay() {
  const t = useText();
  const job = useEvents<Demo["Job_of_ReplayProgress"]>((stream) => visitor.GET("/demo/replay/events", stream));
  const isRunning = job.data?.state === "running";
  const story = job.data?.progress.story ?? [];
  const rows = job.data?.progress.rows ?? [];
  const crashes = rows.filter((row) => row.crash !== "lost_disk");
  const lostDisks = rows.filter((row) => row.crash === "lost_disk");
  const [target, setTarget] = useState("");
  const targets = [
    { value: "", label: t("All", "全部") },
    ...Object.entries(TARGETS).map(([value, name]) => ({ value, label: t(...name) })),
  ];
  return (
    <Page
      title={t("Replay: paid, but no red packet", "回放：已支付，却没有红包")}
      lead={t(
        "At each crash point a small shop of real processes pays three orders, and one process dies during the second. Each paid order earns a red packet of 88 cents. Three usual designs are compared with Checkback.",
        "在每个崩溃点，一个由真实进程组成的小商城支付三笔订单，其中一个进程在第二笔时崩溃。每笔已支付订单应得 88 分的红包。三种常见做法与 Checkback 对比。",
      )}
    >
      <div className="row">
        <Action
          type="primary"
          disabled={isRunning}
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
      <JobFailure error={job.data?.error} />
      {crashes.length > 0 && <Headline crashes={crashes} />}
      {story.length > 0 && <Story story={story} rows={crashes} />}
      <LivePanel title={t("Red packets after each crash", "每次崩溃后的红包")} of={job}>
        {() => (
          <>
            <p className="muted">
              {t(
                "The usual designs retry each send until it is acknowledged. A dash means that a design has no such step. The numbers are cents.",
                "常见做法都会重试发送，直到收到确认。短横线表示该做法没有这一步。数字的单位是分。",
              )}
            </p>
            <Results rows={crashes} isRunning={isRunning} />
          </>
        )}
      </LivePanel>
      {lostDisks.length > 0 && <LostDisk rows={lostDisks} repair={job.data?.progress.repair} isRunning={isRunning} />}
    </Page>
  );
}

/** Counts for each design the crashes that did harm, among those that it has run. */
function Headline({ crashes }: { crashes: Row[] }) {
  const t = useText();
  const done = crashes.filter((row) => row.results.every((result) => result.audit)).length;
  const score = (variant: Demo["ShopVariant"]) => {
    const audits = crashes.flatMap((row) => auditOf(row, variant) ?? []);
    if (audits.length === 0) return <span className="muted">–</span>;
    const harmful = audits.filter((audit) => harmsOf(audit).length > 0).length;
    return (
      <span className={harmful > 0 ? "bad" : "good"}>
        {t(`${harmful} of ${audits.length}`, `${harmful} 次，共 ${audits.length} 次`)}
      </span>
    );
  };
  return (
    <Panel title={t("Crashes that lost, doubled or invented money", "造成漏发、重发或错发的崩溃")}>
      <div role="status">
        <StatList
          of={[
            ...VARIANTS.map(([variant, name]): [string, ReactNode] => [t(...name), score(variant)]),
            [t("Crash points done", "已完成的崩溃点"), `${done} / ${crashes.length}`],
          ]}
        />
      </div>
    </Panel>
  );
}
