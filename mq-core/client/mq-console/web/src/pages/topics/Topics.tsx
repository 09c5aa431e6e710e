import { Page, type Text, useText } from "@checkback/ui";
import { api, usePage } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Filter, Tabs } from "../../ui/fields";
import { count, Name, State } from "../../ui/format";
import { PagePanel } from "../../ui/tables";
import { PutTopic } from "./changes";
import { KINDS, type Kind, permission } from "./kinds";

const TABS: [string, Text][] = [
  ["user", ["Of users", "用户主题"]],
  ...Object.entries(KINDS).map(([kind, [, name]]): [string, Text] => [kind, name]),
  ["all", ["All", "全部"]],
];

export function Topics() {
  const t = useText();
  const { kind, search } = useQuery().query;
  const query = { kind: kind as Kind | undefined, search };
  const page = usePage(["topics", query], (from) => api.GET("/api/topics", { params: { query: { ...query, from } } }));
  return (
    <Page title={t("Topics", "主题")} extra={<PutTopic />}>
      <Tabs name="kind" label={t("Kinds of topics", "主题类型")} tabs={TABS} />
      <PagePanel
        title={t("Topics by name", "主题列表")}
        extra={<Filter label={t("Find a topic", "查找主题")} />}
        of={page}
        id={({ name }) => name}
        empty={t("There is no such topic.", "没有符合条件的主题。")}
        columns={[
          [t("Topic", "主题"), ({ name }) => <Name of="topics" is={name} />],
          [t("Kind", "类型"), ({ kind }) => <State is={KINDS[kind]} />],
          [t("Permission", "权限"), ({ perm }) => t(...permission(perm))],
          [t("Queues", "队列数"), ({ queues }) => count(queues), "right"],
          [t("Messages", "消息数"), ({ messages }) => count(messages), "right"],
          [t("In per second", "每秒写入"), ({ inPerSecond }) => count(inPerSecond), "right"],
        ]}
      />
    </Page>
  );
}
