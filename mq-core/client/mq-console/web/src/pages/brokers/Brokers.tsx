import { Loaded, Page, Pill, useText } from "@checkback/ui";
import { type Api, api, type Table, useResponse } from "../../api/client";
import { bytes, count, English, Meter, Name, Time, text } from "../../ui/format";
import { TablePanel } from "../../ui/tables";

/** From here on a broker removes old files at any hour, unless `diskMaxUsedSpaceRatio` says otherwise. */
const FILLING_PERCENT = 75;

export function Brokers() {
  const t = useText();
  const live = useResponse(["brokers"], () => api.GET("/api/brokers"));
  return (
    <Page
      title={t("Brokers", "Broker")}
      lead={t(
        "Each master and each replica, including those that have stopped lately.",
        "所有主节点和副本，包括最近停止的节点。",
      )}
    >
      <Loaded of={live}>{(brokers) => <BrokerTable title={t("All brokers", "全部 Broker")} of={brokers} />}</Loaded>
    </Page>
  );
}

export function BrokerTable({ title, of }: { title: string; of: Table<Api["BrokerNodeRow"]> }) {
  const t = useText();
  const pair = (first?: number | null, second?: number | null) => (
    <span className="unbroken">
      {count(first)} / {count(second)}
    </span>
  );
  return (
    <TablePanel
      title={title}
      of={of}
      id={({ name, address }) => `${name}/${address}`}
      empty={t("No broker has registered with the name servers.", "还没有 Broker 注册到 NameServer。")}
      columns={[
        [
          t("Broker", "Broker"),
          (broker) => (
            <>
              <Name of="brokers" is={broker.name} />
              <small>{broker.address}</small>
            </>
          ),
        ],
        [
          t("Role", "角色"),
          (broker) => (
            <>
              <code className="unbroken">{text(broker.role)}</code>
              <small>{broker.cluster}</small>
            </>
          ),
        ],
        [t("State", "状态"), (broker) => <Health of={broker} />],
        [
          t("Version", "版本"),
          (broker) => (
            <>
              {broker.isReachable && (broker.checkback ? "Checkback" : "Apache")}
              <small>{text(broker.version)}</small>
            </>
          ),
        ],
        [
          t("In / out per second", "每秒写入 / 消费"),
          (broker) => pair(broker.inPerSecond, broker.outPerSecond),
          "right",
        ],
        [t("In / out today", "今日写入 / 消费"), (broker) => pair(broker.inToday, broker.outToday), "right"],
        [t("Disk", "磁盘"), (broker) => <Disk of={broker.store} />, "right"],
      ]}
    />
  );
}

function Health({ of }: { of: Api["BrokerNodeRow"] }) {
  const t = useText();
  const pill = () => {
    if (of.isOffline) return <Pill tone="bad">{t("Offline", "离线")}</Pill>;
    if (!of.isReachable) return <Pill tone="bad">{t("No response", "无响应")}</Pill>;
    if (of.store?.isFull) return <Pill tone="bad">{t("Disk full", "磁盘已满")}</Pill>;
    if (of.inSync === false)
      return (
        <Pill tone="warn">
          {t("Behind", "落后")} {bytes(of.lagBytes)}
        </Pill>
      );
    return (
      <Pill tone={of.problem ? "warn" : "good"}>{of.inSync ? t("In sync", "已同步") : t("Running", "运行中")}</Pill>
    );
  };
  return (
    <>
      {pill()} {of.isDraining && <Pill tone="warn">{t("Draining", "迁出中")}</Pill>}{" "}
      {of.pendingSettings.length > 0 && (
        <>
          <Pill tone="warn">{t("Needs a restart", "待重启")}</Pill>
          <small>{of.pendingSettings.join(", ")}</small>
        </>
      )}
      {of.seenAt && (
        <small>
          {t("Last seen", "最后出现于")} <Time at={of.seenAt} />
        </small>
      )}
      {of.problem && (
        <small>
          <English>{of.problem}</English>
        </small>
      )}
    </>
  );
}

export function Disk({ of }: { of?: Api["StoreStatus"] | null }) {
  const percent = of?.diskUsedPercent;
  if (percent == null) return count(percent);
  const filling = percent > FILLING_PERCENT ? "warn" : "accent";
  return <Meter share={percent / 100} tone={of?.isFull ? "bad" : filling}>{`${count(percent)} %`}</Meter>;
}
