// The half messages of a broker that have no verdict, and what operators have done about such messages.
import { type Column, Loaded, Page, StatList, useText } from "@checkback/ui";
import { Alert } from "antd";
import { Link } from "wouter";
import { type Api, api, usePage, useResponse } from "../../api/client";
import { NeedsCheckback, needsCheckback } from "../../ui/Apache";
import { address, useQuery } from "../../ui/address";
import { BrokerChoice, Filter, Tabs } from "../../ui/fields";
import { AlertCount, age, count, English, Name, Time, text } from "../../ui/format";
import { PagePanel, TablePanel } from "../../ui/tables";
import { Checks, type Half } from "./halfMessages";

export function Transactions() {
  const t = useText();
  const { state, broker, group, topic } = useQuery().query;
  const isParked = state === "parked";
  const query = { state: isParked ? "parked" : "pending", broker, group, topic } as const;
  const live = usePage(["transactions", query], (from) =>
    api.GET("/api/transactions", { params: { query: { ...query, from } } }),
  );
  const { data } = live;
  const last: Column<Half> = isParked
    ? [t("Reason", "原因"), ({ reason }) => <English>{reason}</English>, "right"]
    : [t("Next check", "下次回查"), ({ nextCheckAt }) => <Time at={nextCheckAt} />, "right"];
  const link = (half: Half) => (
    <>
      <Link href={address(["transactions", data?.broker ?? "", half.number])} className="name">
        {half.keys || <code>{half.transactionId}</code>}
      </Link>
      <small>
        {t("half", "半消息")} {half.number}
      </small>
    </>
  );
  const filters = (
    <div className="row">
      <Filter name="group" label={t("Whole name of a producer group", "生产组全名")} />
      <Filter name="topic" label={t("Whole name of a topic", "主题全名")} />
    </div>
  );
  return (
    <Page
      title={t("Transactions", "事务")}
      lead={t(
        "A half message is pending until its producer gives the verdict. The broker parks it after its last check.",
        "半消息在生产者给出结果之前处于未决状态。最后一次回查仍无结果时，Broker 会将其挂起，等待人工处理。",
      )}
      extra={<BrokerChoice of={data} />}
    >
      {needsCheckback(live) ? (
        <NeedsCheckback>
          {t(
            "Apache RocketMQ has no request that lists half messages with their checks. The messages that it has parked are in the topic TRANS_CHECK_MAX_TIME_TOPIC.",
            "Apache RocketMQ 没有列出半消息及其回查记录的请求。被它放弃的半消息位于主题 TRANS_CHECK_MAX_TIME_TOPIC。",
          )}
        </NeedsCheckback>
      ) : (
        <>
          <Totals of={data} />
          <Tabs
            name="state"
            label={t("State of the half messages", "半消息状态")}
            tabs={[
              ["pending", ["Pending", "未决"]],
              ["parked", ["Parked", "已挂起"]],
            ]}
          />
          <PagePanel
            title={t("Half messages, oldest first", "半消息（最早的在前）")}
            extra={filters}
            of={{ ...live, data: data?.halfMessages, command: data?.halfMessages.command }}
            id={({ number }) => number}
            empty={
              isParked
                ? t("No half message is parked.", "没有被挂起的半消息。")
                : t("No half message is pending.", "没有未决的半消息。")
            }
            columns={[
              [t("Message", "消息"), link],
              [t("Producer group", "生产组"), ({ group }) => group],
              [t("Topic", "主题"), ({ topic }) => <Name of="topics" is={topic} />],
              [t("Age", "已等待"), ({ bornAt }) => <span className="unbroken">{age(bornAt, data?.at)}</span>, "right"],
              [t("Checks used", "已用回查"), (half) => <Checks of={half} />, "right"],
              last,
            ]}
          />
          {data && <Audit broker={data.broker} />}
        </>
      )}
    </Page>
  );
}

function Totals({ of }: { of?: Api["TransactionOverview"] }) {
  const t = useText();
  return (
    <div className="panel">
      <StatList
        of={[
          [t("Pending", "未决"), count(of?.pending)],
          [t("Parked", "已挂起"), <AlertCount key="parked" value={of?.parked} />],
          [t("Broker", "Broker"), text(of?.broker)],
        ]}
      />
      {of?.quarantined.map(({ half, reason }) => (
        <Alert
          key={half}
          showIcon
          type="error"
          title={t(`The broker cannot read half message ${half}.`, `Broker 无法读取半消息 ${half}。`)}
          description={<English>{reason}</English>}
        />
      ))}
    </div>
  );
}

export function Audit({ broker, transaction }: { broker: string; transaction?: string }) {
  const t = useText();
  const live = useResponse(["audit", broker], () => api.GET("/api/audit", { params: { query: { broker } } }));
  const isWanted = (line: Api["AuditLine"]) => !transaction || line.transaction === transaction;
  if (live.problem?.name === "denied")
    return <p className="muted">{t("The audit needs Get on the cluster.", "查看审计日志需要集群的 Get 权限。")}</p>;
  return (
    <Loaded of={live}>
      {({ rows, command }) => (
        <TablePanel
          title={t("Audit", "审计日志")}
          of={{ command, rows: rows.filter(isWanted).map((line, place) => ({ ...line, place })) }}
          id={({ place }) => String(place)}
          empty={t("No operator has acted lately.", "最近没有人工操作。")}
          columns={[
            [t("Time", "时间"), ({ at }) => <Time at={at} />],
            [t("Operator", "操作人"), ({ by }) => by],
            [
              t("Action", "操作"),
              ({ action, change, transaction }) => (
                <>
                  <English>{change ? `${action}: ${change}` : action}</English>
                  <small>
                    <code>{transaction}</code>
                  </small>
                </>
              ),
            ],
            [t("Outcome", "结果"), ({ outcome }) => <English>{outcome}</English>],
          ]}
        />
      )}
    </Loaded>
  );
}
