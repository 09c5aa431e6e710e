import { Page, useText } from "@checkback/ui";
import { api, usePage } from "../api/client";
import { useQuery } from "../ui/address";
import { Filter } from "../ui/fields";
import { clientLibrary, Name, Time } from "../ui/format";
import { PagePanel } from "../ui/tables";

export function Producers() {
  const t = useText();
  const { search } = useQuery().query;
  const page = usePage(["producers", search], (from) =>
    api.GET("/api/producers", { params: { query: { search, from } } }),
  );
  return (
    <Page
      title={t("Producers", "生产者")}
      lead={t(
        "A broker can ask about a half message only while a producer of its group is connected.",
        "只有生产组中有生产者在线时，Broker 才能回查该组的半消息。",
      )}
    >
      <PagePanel
        title={t("Connected producers", "在线的生产者")}
        extra={<Filter label={t("Find a producer group", "查找生产组")} />}
        of={page}
        id={({ broker, group, client, address }) => [broker, group, client, address].join()}
        empty={t("No such producer is connected.", "没有符合条件的在线生产者。")}
        columns={[
          [t("Producer group", "生产组"), ({ group }) => <span className="name">{group}</span>],
          [
            t("Client", "客户端"),
            ({ client, address }) => (
              <>
                <code>{client}</code>
                <small>{address}</small>
              </>
            ),
          ],
          [t("Language and protocol", "语言与协议"), clientLibrary],
          [t("Broker", "Broker"), ({ broker }) => <Name of="brokers" is={broker} />],
          [t("Last heartbeat", "最近心跳"), ({ lastHeartbeatAt }) => <Time at={lastHeartbeatAt} />, "right"],
        ]}
      />
    </Page>
  );
}
