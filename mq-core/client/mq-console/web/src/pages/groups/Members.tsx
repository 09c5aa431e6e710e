// The clients of a group, with the statistics that each one reports.
import { duration, Pill, useText } from "@checkback/ui";
import type { ReactNode } from "react";
import type { Api, Table } from "../../api/client";
import { AlertCount, clientLibrary, count } from "../../ui/format";
import { Facts, TablePanel } from "../../ui/tables";

type Member = Api["ConsumerGroupMember"];

// gRPC clients report no statistics.
const hasStatistics = (member: Member) => member.isReachable && member.protocol !== "grpc";

export function Members({ of }: { of: Table<Member> }) {
  const t = useText();
  const reported = (member: Member, stat: ReactNode) => (hasStatistics(member) ? stat : count(null));
  return (
    <TablePanel
      title={t("Members", "成员")}
      of={of}
      id={({ client }) => client}
      empty={t("No consumer is online.", "没有在线的消费者。")}
      columns={[
        [t("Client", "客户端"), (member) => <Client of={member} />],
        [t("Queues", "队列数"), (member) => reported(member, count(member.queues)), "right"],
        [t("Lag", "堆积"), (member) => reported(member, <AlertCount value={member.lag} tone="warn" />), "right"],
        [t("Handled per second", "每秒成功"), (member) => reported(member, count(member.handledPerSecond)), "right"],
        [
          t("Failed in an hour", "一小时内失败"),
          (member) => reported(member, <AlertCount value={member.failedInAnHour} />),
          "right",
        ],
        [t("Handler's time", "处理耗时"), (member) => reported(member, duration(member.handleMs)), "right"],
      ]}
    />
  );
}

function Client({ of }: { of: Member }) {
  const t = useText();
  const silence = of.heartbeatAgeMs != null && duration(of.heartbeatAgeMs);
  const subscriptions = of.subscriptions.map(({ topic, expression }) => `${topic} (${expression})`);
  return (
    <details>
      <summary>
        <code>{of.client}</code>{" "}
        {of.isReachable ? (
          <Pill tone="good">{t("Online", "在线")}</Pill>
        ) : (
          <Pill tone="warn">{t("No response", "无响应")}</Pill>
        )}
        {silence && <small>{t(`Last heartbeat ${silence} ago`, `最近一次心跳在 ${silence} 前`)}</small>}
        {of.differingFilters.map(({ topic, expression }) => (
          <div key={topic}>
            <Pill tone="warn">{t("Different filter", "过滤条件不一致")}</Pill> {topic} ({expression})
          </div>
        ))}
      </summary>
      <Facts
        of={[
          [t("Address", "地址"), of.address],
          [t("Language and protocol", "语言与协议"), clientLibrary(of)],
          [t("Way of consuming", "消费方式"), `${of.consumeType}, ${of.model}`],
          [t("Subscriptions", "订阅"), subscriptions.join(", ")],
          [t("Messages in memory", "缓存的消息"), count(hasStatistics(of) ? of.cachedMessages : null)],
          ...Object.entries(of.properties),
        ]}
      />
    </details>
  );
}
