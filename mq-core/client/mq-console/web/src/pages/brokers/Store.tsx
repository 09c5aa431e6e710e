// The store of a master, and the way out of a full disk.
import { Panel, StatList, useText } from "@checkback/ui";
import { Alert } from "antd";
import type { Api } from "../../api/client";
import { age, bytes, count } from "../../ui/format";
import { Disk } from "./Brokers";
import { Clean } from "./Clean";
import { ChangeSetting } from "./Settings";

export function Store({ broker, of }: { broker: string; of: Api["BrokerDetails"] }) {
  const t = useText();
  const node = of.replicas.rows.find(({ isReachable }) => isReachable);
  const store = node?.store;
  if (!store) return null;
  const setting = (wanted: string) => of.settings.rows.find(({ key }) => key === wanted);
  const retention = setting("fileReservedTime");
  const reserve = setting("minFreeDiskBytes");
  const buttons = (
    <div className="row">
      {retention && (
        <ChangeSetting broker={broker} setting={retention} label={t("Change the retention", "修改保留时间")} />
      )}
      {reserve && <ChangeSetting broker={broker} setting={reserve} label={t("Change the reserve", "修改预留空间")} />}
      <Clean {...{ broker, of, store }} />
    </div>
  );
  return (
    <Panel title={t("Store", "存储")} extra={buttons} command={of.stats.command}>
      {store.isFull && (
        <Alert
          showIcon
          type="error"
          title={t(
            "The disk has no room for another file beside the reserve minFreeDiskBytes, or the rest is needed to acknowledge a backlog. The broker rejects sends at the latest once three quarters of its last file are used.",
            "扣除预留空间 minFreeDiskBytes 后，磁盘已没有空间创建新文件，或剩余空间需用于确认堆积的消息。最迟在最后一个文件用掉四分之三后，Broker 将拒绝发送。",
          )}
          description={<FullDiskHelp />}
        />
      )}
      <StatList
        of={[
          [t("Disk used", "磁盘已用"), <Disk key="disk" of={store} />],
          [t("Free", "剩余空间"), bytes(store.diskFreeBytes)],
          [t("Reserve", "预留空间"), bytes(reserve && Number(reserve.value))],
          [t("Disk size", "磁盘容量"), bytes(store.diskTotalBytes)],
          [t("Not yet on disk", "待刷盘"), bytes(store.flushLagBytes)],
          [t("Not yet in queues", "待分发"), bytes(store.dispatchLagBytes)],
          [t("Log", "日志大小"), bytes(store.logEnd - store.logStart)],
          [t("Files", "文件数"), `${count(of.files)} × ${bytes(of.fileBytes)}`],
          [t("Oldest message", "最早消息距今"), age(store.oldestAt)],
          [t("Retention", "保留时间"), `${count(of.retentionHours)} h`],
          [t("Running for", "已运行"), age(node.startedAt)],
        ]}
      />
    </Panel>
  );
}

function FullDiskHelp() {
  const t = useText();
  return (
    <>
      <p>
        {t(
          "Free some of the disk, or delete old messages: lower the retention, remove the old files, and then raise the retention again. That frees no message that a group holds; the overview names such groups. Sends go on by themselves.",
          "请释放磁盘空间，或放弃旧消息：先调低保留时间，删除旧文件，再恢复保留时间。这不会删除消费组保留的消息，概览页会列出这些消费组。之后发送会自动恢复。",
        )}
      </p>
      <p>
        {t(
          "The rest of the last file is kept for verdicts and acknowledgements. If transactions keep the old files, resolve them first.",
          "最后一个文件的剩余空间留给事务结果和消费确认。如果旧文件被事务占用，请先处理这些事务。",
        )}
      </p>
    </>
  );
}
