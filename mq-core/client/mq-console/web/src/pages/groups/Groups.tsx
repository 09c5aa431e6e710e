import { Page, Pill, useText } from "@checkback/ui";
import { Checkbox } from "antd";
import { api, usePage } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Filter, Tabs } from "../../ui/fields";
import { AlertCount, age, count } from "../../ui/format";
import { PagePanel } from "../../ui/tables";
import { PutGroup } from "./changes";
import { GroupName } from "./GroupName";

export function Groups() {
  const t = useText();
  const { query: given, change } = useQuery();
  const query = { search: given.search, sort: given.sort === "name" ? "name" : "lag", system: !!given.system } as const;
  const page = usePage(["groups", query], (from) => api.GET("/api/groups", { params: { query: { ...query, from } } }));
  const filters = (
    <div className="row">
      <Checkbox checked={query.system} onChange={(event) => change({ system: event.target.checked ? "shown" : "" })}>
        {t("Show the system's groups", "显示系统消费组")}
      </Checkbox>
      <Filter label={t("Find a group", "查找消费组")} />
    </div>
  );
  return (
    <Page title={t("Groups", "消费组")} extra={<PutGroup />}>
      <Tabs
        name="sort"
        label={t("Order of the groups", "排序")}
        tabs={[
          ["lag", ["Most lag first", "按堆积排序"]],
          ["name", ["By name", "按名称排序"]],
        ]}
      />
      <PagePanel
        title={t("Consumer groups", "消费组列表")}
        extra={filters}
        of={page}
        id={({ name }) => name}
        empty={t("There is no such group.", "没有符合条件的消费组。")}
        columns={[
          [t("Group", "消费组"), ({ name, restriction }) => <GroupName {...{ name, restriction }} />],
          [t("Members", "成员"), ({ members, lag }) => <Online members={members} lag={lag} />],
          [t("Lag", "堆积"), ({ lag }) => <AlertCount value={lag} tone="warn" />, "right"],
          [t("Longest wait", "最长等待"), ({ waitingSince }) => age(waitingSince), "right"],
          [t("In flight", "处理中"), ({ inFlight }) => count(inFlight), "right"],
          [t("Out per second", "每秒消费"), ({ outPerSecond }) => count(outPerSecond), "right"],
          [t("Dead letters", "死信"), ({ deadLetters }) => <AlertCount value={deadLetters} />, "right"],
        ]}
      />
    </Page>
  );
}

function Online({ members, lag }: { members: number; lag: number }) {
  const t = useText();
  if (members > 0) return <Pill tone="good">{t(`${members} online`, `${members} 个在线`)}</Pill>;
  return <Pill tone={lag > 0 ? "warn" : "muted"}>{t("Offline", "离线")}</Pill>;
}
