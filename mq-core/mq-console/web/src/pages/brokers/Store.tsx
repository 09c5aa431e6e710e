// The store of a master, and the way out of a full disk.
import { body, Figures, Panel, useText } from "@checkback/ui";
import { Alert } from "antd";
import { Link } from "wouter";
import { type Api, api } from "../../api/client";
import { address } from "../../ui/address";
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
            "The disk has no room for another file beside the reserve minFreeDiskBytes. The broker refuses sends once its last file is full.",
            "扣除预留空间 minFreeDiskBytes 后，磁盘已没有空间创建新文件。最后一个文件写满后，Broker 将拒绝发送。",
          )}
          description={<WayOut />}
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

function WayOut() {
  const t = useText();
  return (
    <>
      <p>
        {t(
          "Free some of the disk, or give up old messages: lower the retention, remove the old files, and then raise the retention again. Sends go on by themselves.",
          "请释放磁盘空间，或放弃旧消息：先调低保留时间，删除旧文件，再恢复保留时间。之后发送会自动恢复。",
        )}
      </p>
      <p>
        {t(
          "If transactions keep the old files, and cannot be resolved because the disk is full, first lower minFreeDiskBytes in this broker's settings. Then resolve them, remove the old files, and raise minFreeDiskBytes again.",
          "如果旧文件被事务占用，而事务又因磁盘已满无法处理，请先在该 Broker 的配置中调低 minFreeDiskBytes，然后处理事务、删除旧文件，最后恢复 minFreeDiskBytes。",
        )}
      </p>
    </>
  );
}

function WhyFilesStay({ broker }: { broker: string }) {
  const t = useText();
  return (
    <>
      <p>
        {t(
          "A file stays while it holds a pending or parked half message, a delayed message or a timer, or is younger than the retention time. The files after it stay too, and so does the last file.",
          "文件中仍有未决或已挂起的半消息、延时消息或定时消息，或文件尚未超过保留时间时，该文件不会被删除。它之后的文件和最后一个文件也会保留。",
        )}
      </p>
      <p className="row">
        <Link href={address(["transactions"], { broker })}>{t("Open the transactions", "查看事务")}</Link>
        <Link href={address(["timers"], { broker })}>{t("Open the timers", "查看定时消息")}</Link>
      </p>
    </>
  );
}

/** How a Checkback broker begins its answer if it has kept all files of its log. */
const NONE_REMOVED = /\b0 files of the commit log were removed/;

function Clean({ broker, hours }: { broker: string; hours: string }) {
  const t = useText();
  return (
    <Change
      danger
      label={t("Remove old files", "删除旧文件")}
      title={t(`Remove old files of ${broker}`, `删除 ${broker} 的旧文件`)}
      initial={{ what: "log" as "log" | "queues" | "topics" }}
      confirm={broker}
      act={async ({ what }, confirm) => {
        const answer = await body(
          api.POST("/api/brokers/{name}/clean", { params: { path: { name: broker } }, body: { what, confirm } }),
        );
        if (!NONE_REMOVED.test(answer.done)) return answer;
        return { ...answer, isPartial: true, advice: <WhyFilesStay broker={broker} /> };
      }}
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
