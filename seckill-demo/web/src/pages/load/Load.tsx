import {
  duration,
  LivePanel,
  NumberField,
  Page,
  Panel,
  Pill,
  ProblemAlert,
  Rows,
  type Text,
  useAction,
  useText,
} from "@checkback/ui";
import { Button, Form } from "antd";
import { useState } from "react";
import { operator, visitor } from "../../api/clients";
import { useEvents, useSetup } from "../../api/live";
import type { Demo } from "../../api/types";
import { JobFailure } from "../../ui/JobFailure";
import { Chart, type Measure, MODES, peak } from "./Chart";
import { OrderRate } from "./OrderRate";

const ARRIVALS: Required<Measure> = { field: "arrivals", name: ["Buyers who arrive", "到达的买家"] };
const DATABASE_LOAD: Measure[] = [{ field: "database_purchases" }];

const MORE_CHARTS: { title: Text; measures: Measure[]; isLogarithmic?: boolean }[] = [
  { title: ["Backlog", "积压"], measures: [{ field: "waiting" }] },
  {
    title: ["Response time, ms", "响应时间（毫秒）"],
    measures: [
      { field: "p99_ms", name: ["p99", "p99"] },
      { field: "p50_ms", name: ["p50", "p50"] },
    ],
    isLogarithmic: true,
  },
  {
    title: ["Outcomes per second", "每秒结果"],
    measures: [
      { field: "accepted", name: ["accepted", "成功"] },
      { field: "sold_out", name: ["sold out", "售罄"] },
      { field: "failed", name: ["failed", "失败"] },
    ],
  },
  { title: ["Stock in the database", "数据库中的库存"], measures: [{ field: "left" }] },
];

export default function Load() {
  const t = useText();
  const job = useEvents<Demo["Job_of_LoadComparison"]>((stream) => visitor.GET("/demo/load/events", stream));
  const starting = useAction(({ users, rate, units }: Record<keyof Demo["LoadRequest"], string>) =>
    operator.POST("/demo/load", { body: { users: Number(users), rate: Number(rate), units: Number(units) } }),
  );
  const suggested = useSetup().data?.suggested_load;
  const running = job.data?.state === "running" && job.data.progress;
  return (
    <Page
      title={t("Load", "压测")}
      lead={t(
        "The same crowd buys twice: first with Redis and the queue, then straight in the database. The demo is compiled without optimisation, so compare the two lines and not the numbers.",
        "同一批用户抢购两次：先经过 Redis 和队列，再直连数据库。演示程序未经编译优化，请比较两条曲线，而不是绝对数值。",
      )}
    >
      <div className="two-columns">
        <Panel title={t("The crowd", "压测参数")}>
          <Form
            key={suggested?.rate}
            layout="vertical"
            requiredMark={false}
            initialValues={suggested}
            onFinish={starting.run}
          >
            <div className="fields">
              <NumberField name="users" label={t("Buyers", "用户数")} />
              <NumberField name="rate" label={t("Arrivals per second", "每秒到达人数")} />
              <NumberField name="units" label={t("Units for sale", "库存")} />
            </div>
            <div className="row">
              <Button type="primary" htmlType="submit" loading={starting.isRunning || Boolean(running)}>
                {t("Send the crowd", "开始压测")}
              </Button>
              <span role="status" className="muted">
                {running && t(...stage(running))}
              </span>
            </div>
          </Form>
          <ProblemAlert problem={starting.problem} />
          <JobFailure error={job.data?.error} />
        </Panel>
        <OrderRate />
      </div>
      <LivePanel title={t("Second by second", "逐秒数据")} of={job}>
        {({ state, progress }) => {
          if (state === "idle")
            return <p className="empty">{t("Send the crowd to see the charts.", "开始压测后，这里会显示图表。")}</p>;
          return (
            <>
              {state === "done" && <b>{t(...conclusion(progress))}</b>}
              <Chart
                title={["Purchases that reach the database, per second", "每秒到达数据库的抢购"]}
                measures={DATABASE_LOAD}
                area={ARRIVALS}
                height={260}
                comparison={progress}
              />
              <MoreCharts comparison={progress} />
            </>
          );
        }}
      </LivePanel>
      {job.data?.state === "done" && <Results comparison={job.data.progress} command={job.command} />}
    </Page>
  );
}

/** The charts exist only while they are shown, because a hidden chart has no width. */
function MoreCharts({ comparison }: { comparison: Demo["LoadComparison"] }) {
  const t = useText();
  const [isOpen, setOpen] = useState(false);
  return (
    <details className="more-charts" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{t("More charts", "更多图表")}</summary>
      <div className="two-columns">
        {isOpen && MORE_CHARTS.map((chart) => <Chart key={chart.title[0]} {...chart} comparison={comparison} />)}
      </div>
      <p className="muted">
        {t(
          "The backlog counts the purchases that the database has not processed yet. With the queue their buyers have their response already. Without it their requests hang.",
          "积压指数据库尚未处理的买家数。有队列时他们已经得到答复；没有队列时，请求只能一直挂起。",
        )}
      </p>
    </details>
  );
}

function stage({ queued }: Demo["LoadComparison"]): Text {
  if (queued.samples.length === 0) return ["The buyers solve their proofs of work…", "用户正在完成工作量证明…"];
  return queued.totals ? ["Now straight to the database…", "正在直连数据库…"] : ["With the queue…", "正在经过队列…"];
}

function conclusion({ queued, direct }: Demo["LoadComparison"]): Text {
  const withQueue = peak(queued, "database_purchases");
  const withoutQueue = peak(direct, "database_purchases");
  const p99 = ({ totals }: Demo["LoadRun"]) => duration(totals?.responses.p99_ms ?? 0);
  return [
    `With the queue, the load on the database peaked at ${withQueue} purchases a second instead of ${withoutQueue}, and 99 % of the buyers had a response within ${p99(queued)} instead of ${p99(direct)}.`,
    `经过队列时，数据库的峰值负载为每秒 ${withQueue} 次抢购（直连为 ${withoutQueue} 次），99% 的买家在 ${p99(queued)} 内得到响应（直连为 ${p99(direct)}）。`,
  ];
}

function Results({ comparison, command }: { comparison: Demo["LoadComparison"]; command?: string }) {
  const t = useText();
  const rows = MODES.flatMap(({ mode, name }) => {
    const { totals } = comparison[mode];
    return totals ? [{ name: t(...name), ...totals }] : [];
  });
  const zero = (count: number) => <Pill tone={count === 0 ? "good" : "bad"}>{count}</Pill>;
  return (
    <Panel title={t("What the tables say", "数据表中的结果")} command={command}>
      <Rows
        rows={rows}
        id={(row) => row.name}
        columns={[
          [t("Mode", "方式"), (row) => <b>{row.name}</b>],
          ["p50", (row) => duration(row.responses.p50_ms), "right"],
          ["p99", (row) => duration(row.responses.p99_ms), "right"],
          [t("Failed", "失败"), (row) => row.responses.count - row.accepted - row.sold_out, "right"],
          [t("Stock", "库存"), (row) => row.database.units, "right"],
          [t("Accepted", "抢购成功"), (row) => row.accepted, "right"],
          [t("Orders", "订单"), (row) => row.database.orders, "right"],
          [t("Lost", "丢单"), (row) => zero(row.lost), "right"],
          [t("Oversold", "超卖"), (row) => zero(row.oversold), "right"],
        ]}
      />
    </Panel>
  );
}
