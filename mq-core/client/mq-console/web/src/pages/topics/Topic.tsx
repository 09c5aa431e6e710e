// One topic: who reads it, its queues, and its route.
import { Loaded, Page, StatList, useText } from "@checkback/ui";
import { Link } from "wouter";
import { type Api, api, useResponse } from "../../api/client";
import { address } from "../../ui/address";
import { AlertCount, count, Name, State, Time, text } from "../../ui/format";
import { TimeSeries } from "../../ui/TimeSeries";
import { TablePanel } from "../../ui/tables";
import { GroupName } from "../groups/GroupName";
import { Reset } from "../groups/Reset";
import { DeleteTopic, PutTopic, Send } from "./changes";
import { KINDS, permission } from "./kinds";

export function Topic({ topic }: { topic: string }) {
  const t = useText();
  const live = useResponse(["topic", topic], () => api.GET("/api/topics/{topic}", { params: { path: { topic } } }));
  const buttons = live.data && (
    <>
      <Send topic={topic} />
      <PutTopic existing={live.data} />
      <DeleteTopic topic={topic} />
    </>
  );
  return (
    <Page title={t(`Topic ${topic}`, `主题 ${topic}`)} extra={buttons}>
      <Loaded of={live}>{(details) => <Details of={details} />}</Loaded>
    </Page>
  );
}

function Details({ of }: { of: Api["TopicDetails"] }) {
  const t = useText();
  const topic = of.name;
  const stored = of.queues.rows.reduce((sum, { first, next }) => sum + next - first, 0);
  const lag = ({ group, lag }: Api["TopicGroupLag"]) =>
    lag == null ? (
      <small>{t(`Needs Get on Group:${group}`, `需要 Group:${group} 的 Get 权限`)}</small>
    ) : (
      <AlertCount value={lag} tone="warn" />
    );
  return (
    <>
      <div className="panel">
        <StatList
          of={[
            [t("Kind", "类型"), <State key="kind" is={KINDS[of.kind]} />],
            [t("Messages", "消息数"), count(stored)],
            [t("In per second", "每秒写入"), count(of.inPerSecond)],
            [t("Queues", "队列数"), count(of.queues.rows.length)],
            [
              t("Archive retention", "归档保留时间"),
              of.retentionHours ? `${count(of.retentionHours)} h` : t("Default", "默认"),
            ],
          ]}
        />
      </div>
      <TimeSeries of={{ topic }} />
      <TablePanel
        title={t("Groups that read it", "订阅的消费组")}
        of={of.groups}
        id={({ group }) => group}
        empty={t("No group reads this topic.", "没有消费组订阅此主题。")}
        columns={[
          [t("Group", "消费组"), ({ group, restriction }) => <GroupName name={group} restriction={restriction} />],
          [t("Lag", "堆积"), lag, "right"],
          [t("Action", "操作"), ({ group }) => <Reset group={group} topics={[topic]} size="small" />, "right"],
        ]}
      />
      <TablePanel
        title={t("Queues", "队列")}
        extra={
          <span className="row">
            <Link href={address(["messages"], { topic })}>{t("Show the newest messages", "查看最新消息")}</Link>
            <Link href={address(["messages"], { topic, tail: "true" })}>{t("Live tail", "实时跟踪")}</Link>
          </span>
        }
        of={of.queues}
        id={({ broker, queue }) => `${broker}/${queue}`}
        columns={[
          [t("Broker", "Broker"), ({ broker }) => broker],
          [t("Queue", "队列"), ({ queue }) => queue, "right"],
          [t("First offset", "最小位点"), ({ first }) => count(first), "right"],
          [t("Next offset", "最大位点"), ({ next }) => count(next), "right"],
          [t("Last message", "最后写入"), ({ lastStoredAt }) => <Time at={lastStoredAt} />, "right"],
        ]}
      />
      <TablePanel
        title={t("Route", "路由")}
        of={of.route}
        id={({ broker }) => broker}
        columns={[
          [t("Broker", "Broker"), ({ broker }) => <Name of="brokers" is={broker} />],
          [t("Cluster", "集群"), ({ cluster }) => text(cluster)],
          [t("Addresses", "地址"), ({ addresses }) => <code>{addresses.join(", ")}</code>],
          [t("Permission", "权限"), ({ perm }) => t(...permission(perm))],
          [t("Read queues", "读队列"), ({ readQueues }) => readQueues, "right"],
          [t("Write queues", "写队列"), ({ writeQueues }) => writeQueues, "right"],
        ]}
      />
    </>
  );
}
