// The archive of a broker in object storage: what it has, what it lacks, and why an upload fails.
import { duration, Panel, StatList, useText } from "@checkback/ui";
import { Alert } from "antd";
import type { Api } from "../../api/client";
import { AlertCount, age, bytes, count, English, text } from "../../ui/format";

export function Archive({ of }: { of: Api["BrokerDetails"] }) {
  const t = useText();
  const archive = of.replicas.rows.find(({ isReachable }) => isReachable)?.archive;
  if (!archive) return null;
  const retention = of.settings.rows.find(({ key }) => key === "tieredStoreFileReservedTime");
  return (
    <Panel title={t("Archive", "归档")} command={of.archiveCommand}>
      {archive.error && (
        <Alert
          showIcon
          type={archive.isConflict ? "error" : "warning"}
          title={
            archive.isConflict
              ? t(
                  "The bucket conflicts with the log. Nothing is uploaded or removed until an operator acts.",
                  "存储桶与日志冲突。人工处理之前，不会上传或删除任何数据。",
                )
              : t("The last attempt has failed. The broker retries it.", "上次操作失败，Broker 会自动重试。")
          }
          description={<English>{archive.error}</English>}
        />
      )}
      <StatList
        of={[
          [t("Archived log", "已归档日志"), bytes(Math.max(0, archive.logEnd - archive.logStart))],
          [t("Oldest archived message", "最早归档消息距今"), age(archive.oldestAt)],
          [t("Kept by default", "默认保留"), `${count(retention && Number(retention.value))} h`],
          [t("Not yet uploaded", "待上传"), bytes(archive.pendingBytes)],
          [t("Upload lag", "上传延迟"), duration(archive.pendingMs)],
          [t("Gaps", "缺口"), <AlertCount key="gaps" value={archive.gaps} tone="warn" />],
          [t("Damaged reads", "读取到损坏数据"), <AlertCount key="damaged" value={archive.damagedReads} />],
          [t("Encrypted", "加密"), archive.isEncrypted ? t("Yes", "是") : t("No", "否")],
        ]}
      />
      <p className="muted">
        {t(
          `Branch ${text(archive.branch)} in ${archive.bucket} has the log offsets ${archive.logStart} to ${archive.logEnd}.`,
          `${archive.bucket} 中的分支 ${text(archive.branch)} 包含日志位点 ${archive.logStart} 至 ${archive.logEnd}。`,
        )}
      </p>
    </Panel>
  );
}
