// The first page: what needs attention, then the rates.
import { LivePanel, Page, Panel, StatList, usePreference, useText } from "@checkback/ui";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { type Api, api, useResponse } from "../../api/client";
import { BesideApache } from "../../ui/Apache";
import { Choice } from "../../ui/fields";
import { AlertCount, count, English } from "../../ui/format";
import { TimeSeries } from "../../ui/TimeSeries";
import { BrokerTable } from "../brokers/Brokers";
import { AttentionList } from "./Attention";

export function Overview() {
  const t = useText();
  const [threshold, setThreshold] = usePreference("threshold", "30");
  const query = { threshold: Number(threshold) };
  const live = useResponse(["overview", query], () => api.GET("/api/overview", { params: { query } }));
  const choice = (
    <Choice
      label={t("Report what waits", "等待多久后报告")}
      value={threshold}
      onChange={setThreshold}
      options={[
        ["0", t("at once", "立即")],
        ["30", t("after 30 s", "30 秒")],
        ["300", t("after 5 min", "5 分钟")],
        ["3600", t("after 1 h", "1 小时")],
      ]}
    />
  );
  if (live.problem?.name === "denied") {
    return (
      <Page title={t("Overview", "概览")}>
        <Panel title={t("This page needs the right Get on the cluster", "此页面需要集群的 Get 权限")}>
          <p>
            {t(
              "The pages of topics, groups and messages show what your access list allows.",
              "主题、消费组和消息页面会显示你的访问规则所允许的内容。",
            )}
          </p>
          <p className="muted">
            <English>{live.problem.message}</English>
          </p>
        </Panel>
      </Page>
    );
  }
  return (
    <Page title={t("Overview", "概览")}>
      <BesideApache>
        {t(
          "These brokers are Apache RocketMQ's. They do not report their transactions, so this page cannot warn of parked ones.",
          "这些 Broker 是 Apache RocketMQ，不报告事务状态，因此本页无法提示被挂起的事务。",
        )}
      </BesideApache>
      <LivePanel title={t("Needs attention", "需要关注")} of={live} extra={choice}>
        {({ attention, more, at }) =>
          // An old response must not say that all is well while no new one comes.
          (attention.length > 0 || !live.problem) && <AttentionList items={attention} more={more} now={at} />
        }
      </LivePanel>
      {live.data && (
        <>
          {/* The numbers of an old response are no longer known. */}
          <Totals of={live.problem ? {} : live.data} />
          <TimeSeries of={{}}>
            <StatList
              of={[
                [t("In per second now", "当前每秒写入"), count(live.problem ? null : live.data.inPerSecond)],
                [t("Out per second now", "当前每秒消费"), count(live.problem ? null : live.data.outPerSecond)],
              ]}
            />
          </TimeSeries>
          <BrokerTable title={t("Brokers", "Broker")} of={live.data.brokers} />
        </>
      )}
    </Page>
  );
}

function Totals({ of }: { of: Partial<Api["Overview"]> }) {
  const t = useText();
  const tile = (href: string, name: string, value: ReactNode) => (
    <Link href={href} className="panel">
      <span className="muted">{name}</span> <b>{value}</b>
    </Link>
  );
  return (
    <div className="tiles">
      {tile("/topics", t("Topics", "主题"), count(of.topics))}
      {tile("/groups", t("Groups", "消费组"), count(of.groups))}
      {tile("/groups", t("Lag", "堆积"), count(of.lag))}
      {tile("/dead-letters", t("Dead letters", "死信"), <AlertCount value={of.deadLetters} />)}
      {tile("/transactions", t("Pending", "未决事务"), count(of.pendingHalfMessages))}
      {tile("/transactions?state=parked", t("Parked", "挂起事务"), <AlertCount value={of.parkedHalfMessages} />)}
      {tile("/timers", t("Timers", "定时消息"), count(of.timers))}
    </div>
  );
}
