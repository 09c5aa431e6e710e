// One broker: its store and replicas, its settings, and its raw statistics.
import { Loaded, Page, useText } from "@checkback/ui";
import { type Api, api, type Table, useResponse } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Filter, Tabs } from "../../ui/fields";
import { TimeSeries } from "../../ui/TimeSeries";
import { TablePanel } from "../../ui/tables";
import { Archive } from "./Archive";
import { BrokerTable } from "./Brokers";
import { matching, Settings } from "./Settings";
import { Store } from "./Store";

export function Broker({ name }: { name: string }) {
  const t = useText();
  const { tab } = useQuery().query;
  const live = useResponse(["broker", name], () => api.GET("/api/brokers/{name}", { params: { path: { name } } }));
  return (
    <Page title={t(`Broker ${name}`, `Broker ${name}`)}>
      <Tabs
        name="tab"
        label={t("Parts of the broker", "Broker 详情")}
        tabs={[
          ["store", ["Store and replicas", "存储与副本"]],
          ["settings", ["Settings", "配置"]],
          ["stats", ["Runtime statistics", "运行指标"]],
        ]}
      />
      <Loaded of={live}>
        {(details) => {
          if (tab === "settings") return <Settings broker={name} of={details.settings} />;
          if (tab === "stats") return <RuntimeStats of={details.stats} />;
          return (
            <>
              <Store broker={name} of={details} />
              <Archive of={details} />
              <TimeSeries of={{ broker: name }} />
              <BrokerTable title={t("Replicas", "副本")} of={details.replicas} />
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}

function RuntimeStats({ of }: { of: Table<Api["RuntimeStat"]> }) {
  const t = useText();
  const { search } = useQuery().query;
  return (
    <TablePanel
      title={t("Runtime statistics", "运行指标")}
      extra={<Filter label={t("Find a statistic", "查找指标")} />}
      of={{ ...of, rows: of.rows.filter(({ name }) => matching(search, name)) }}
      id={({ name }) => name}
      columns={[
        [t("Name", "名称"), ({ name }) => <code>{name}</code>],
        [t("Value", "值"), ({ value }) => <code>{value}</code>],
      ]}
    />
  );
}
