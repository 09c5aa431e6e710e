// The store of a master, and the way out of a full disk.
import { body, Figures, Panel, useText } from "@checkback/ui";
import { Alert } from "antd";
import { type Api, api } from "../../api/client";
import { Change } from "../../ui/Change";
import { Choice } from "../../ui/fields";
import { age, bytes, count } from "../../ui/format";
import { Disk } from "./Brokers";
import { ChangeSetting } from "./Settings";

export function Store({ broker, of }: { broker: string; of: Api["BrokerDetails"] }) {
  const t = useText();
  const store = of.replicas.rows[0]?.store;
  if (!store) return null;
  const retention = of.settings.rows.find(({ key }) => key === "fileReservedTime");
  const buttons = (
    <div className="row">
      {retention && (
        <ChangeSetting broker={broker} setting={retention} label={t("Change the retention", "修改保留时间")} />
      )}
      <Clean broker={broker} hours={count(of.retentionHours)} />
    </div>
  );
  return (
    <Panel title={t("Store", "存储")} extra={buttons} command={of.figures.command}>
      {store.isFull && (
        <Alert
          showIcon
          type="error"
          title={t(
            "The disk has no room for another file. The broker refuses sends once its last file is full.",
            "磁盘已没有空间创建新文件。最后一个文件写满后，Broker 将拒绝发送。",
          )}
          description={t(
            "Free some of the disk, or give up old messages: lower the retention, remove the old files, and then raise the retention again. Sends go on by themselves.",
            "请释放磁盘空间，或放弃旧消息：先调低保留时间，删除旧文件，再恢复保留时间。之后发送会自动恢复。",
          )}
        />
      )}
      <Figures
        of={[
          [t("Disk used", "磁盘已用"), <Disk key="disk" of={store} />],
          [t("Free", "剩余空间"), bytes(store.diskFreeBytes)],
          [t("Disk size", "磁盘容量"), bytes(store.diskTotalBytes)],
          [t("Not yet on disk", "待刷盘"), bytes(store.flushLagBytes)],
          [t("Not yet in queues", "待分发"), bytes(store.dispatchLagBytes)],
          [t("Log", "日志大小"), bytes(store.logEnd - store.logStart)],
          [t("Files", "文件数"), `${count(of.files)} × ${bytes(of.fileBytes)}`],
          [t("Oldest message", "最早消息距今"), age(store.oldestAt)],
          [t("Retention", "保留时间"), `${count(of.retentionHours)} h`],
          [t("Running for", "已运行"), age(of.replicas.rows[0]?.startedAt)],
        ]}
      />
    </Panel>
  );
}

function Clean({ broker, hours }: { broker: string; hours: string }) {
  const t = useText();
  return (
    <Change
      danger
      label={t("Remove old files", "删除旧文件")}
      title={t(`Remove old files of ${broker}`, `删除 ${broker} 的旧文件`)}
      initial={{ what: "log" as "log" | "queues" | "topics" }}
      confirm={broker}
      act={({ what }, confirm) =>
        body(api.POST("/api/brokers/{name}/clean", { params: { path: { name: broker } }, body: { what, confirm } }))
      }
    >
      {({ what }, bind) => (
        <>
          <Choice
            label={t("Files", "文件")}
            {...bind("what")}
            options={[
              ["log", t(`Files of the log that are older than ${hours} h`, `早于 ${hours} 小时的日志文件`)],
              ["queues", t("Files of queues whose messages are gone", "消息已删除的队列文件")],
              ["topics", t("Queues of deleted topics", "已删除主题的队列")],
            ]}
          />
          {what === "log" && (
            <p>
              {t(
                "The messages in these files are gone for good, also those that a group has not consumed. The broker removes up to ten files at a time.",
                "这些文件中的消息将永久删除，包括尚未被消费的消息。Broker 每次最多删除十个文件。",
              )}
            </p>
          )}
        </>
      )}
    </Change>
  );
}
