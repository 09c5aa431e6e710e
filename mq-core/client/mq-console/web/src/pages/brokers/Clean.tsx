// Removes old files of a broker. The dialog first says what would be lost, as far as the broker's statistics show.
import { body, Loaded, useText } from "@checkback/ui";
import { Alert } from "antd";
import { Link } from "wouter";
import { type Api, api, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { address } from "../../ui/address";
import { Change } from "../../ui/Change";
import { Choice } from "../../ui/fields";
import { bytes, count, Time } from "../../ui/format";
import { Facts } from "../../ui/tables";

const NAMED_GROUPS = 5;
const HOUR_MS = 3_600_000;

interface Props {
  broker: string;
  of: Api["BrokerDetails"];
  store: Api["StoreStatus"];
}

export function Clean(props: Props) {
  const t = useText();
  const { broker } = props;
  const hours = count(props.of.retentionHours);
  const localSeconds = props.of.stats.rows.find(({ name }) => name === "tieredStoreLocalReservedTime")?.value;
  const logFiles =
    localSeconds === undefined
      ? t(`Files of the log that are older than ${hours} h`, `早于 ${hours} 小时的日志文件`)
      : t(
          `Archived files of the log that are older than ${localSeconds} s`,
          `已归档且早于 ${localSeconds} 秒的日志文件`,
        );
  return (
    <Change
      needs={NEEDS.changeBroker(broker)}
      danger
      label={t("Remove old files", "删除旧文件")}
      title={t(`Remove old files of ${broker}`, `删除 ${broker} 的旧文件`)}
      initial={{ what: "log" as Api["CleanupKind"] }}
      confirm={broker}
      act={async ({ what }, confirm) => {
        const change = await body(
          api.POST("/api/brokers/{name}/clean", { params: { path: { name: broker } }, body: { what, confirm } }),
        );
        return change.removedFiles === 0
          ? { ...change, isPartial: true, advice: <NoneRemoved broker={broker} /> }
          : change;
      }}
    >
      {({ what }, bind) => (
        <>
          <Choice
            label={t("Files", "文件")}
            {...bind("what")}
            options={[
              ["log", logFiles],
              ["queues", t("Files of queues whose messages are gone", "消息已删除的队列文件")],
              ["topics", t("Queues of deleted topics", "已删除主题的队列")],
            ]}
          />
          {what === "log" && <Forecast {...props} />}
        </>
      )}
    </Change>
  );
}

/** The broker does not report the age of each file, so this gives upper limits. */
function Forecast({ of, store }: Props) {
  const t = useText();
  const isForced =
    store.isFull && of.settings.rows.some(({ key, value }) => key === "cleanFileForciblyEnable" && value === "true");
  const until = Date.now() - (isForced ? 0 : (of.retentionHours ?? 0) * HOUR_MS);
  const stat = (wanted: string) => Number(of.stats.rows.find(({ name }) => name === wanted)?.value ?? 0);
  // Apache's broker reports no limit.
  const files = Math.min(stat("maxFilesPerCleaning") || Infinity, (of.files ?? Infinity) - 1);
  const halfMessages = stat("pendingHalfMessages") + stat("parkedHalfMessages");
  const timers = stat("timerCongestNum");
  if (files < 1)
    return <p>{t("The log has only its last file, which always stays.", "日志只剩最后一个文件，它不会被删除。")}</p>;
  if (!isForced && of.stats.rows.some(({ name }) => name === "tieredStoreLocalReservedTime"))
    return (
      <p>
        {t(
          "The broker removes only files that the archive has, and consumers read their messages from there.",
          "Broker 只删除已归档的文件，消费者会从归档中读取其中的消息。",
        )}
      </p>
    );
  if ((store.oldestAt ?? 0) > until)
    return (
      <p>
        {t(
          "No message is older than the retention, so no file is due.",
          "没有超过保留时间的消息，因此没有可删除的文件。",
        )}
      </p>
    );
  // Apache's broker keeps nothing for a group.
  const losesAll = isForced || !of.replicas.rows.some(({ checkback }) => checkback);
  const size = bytes(of.fileBytes && files * of.fileBytes);
  const most = Number.isFinite(files)
    ? t(`${files} of ${count(of.files)} files, ${size}`, `${count(of.files)} 个文件中的 ${files} 个，共 ${size}`)
    : t("all files but the last", "除最后一个之外的所有文件");
  const facts: Parameters<typeof Facts>[0]["of"] = [
    [t("At most", "最多删除"), most],
    [t("Messages from", "消息起始时间"), <Time key="from" at={store.oldestAt} />],
    [t("Messages until, at most", "消息最晚截至"), <Time key="until" at={until} />],
    [t("Groups that may lose some", "可能丢失消息的消费组"), <Unconsumed key="groups" {...{ until, losesAll }} />],
  ];
  if (halfMessages + timers > 0)
    facts.push([
      t("May keep files", "可能占用文件"),
      t(
        `half messages: ${count(halfMessages)}, timers: ${count(timers)}`,
        `${count(halfMessages)} 条半消息，${count(timers)} 条定时消息`,
      ),
    ]);
  return (
    <>
      <Facts of={facts} />
      <Alert
        showIcon
        role="note"
        type="warning"
        title={
          losesAll
            ? t(
                "The messages in these files are gone for good, also those that a group has not consumed.",
                "这些文件中的消息将永久删除，包括尚未被消费的消息。",
              )
            : t(
                "The messages in these files are gone for good, except the unread messages and open dead letters that a group keeps.",
                "这些文件中的消息将永久删除，但消费组保留的未消费消息和未处理死信除外。",
              )
        }
        description={
          isForced &&
          t(
            "The disk is full and cleanFileForciblyEnable is on, so younger files and parked half messages go too.",
            "磁盘已满且 cleanFileForciblyEnable 已开启，因此未超过保留时间的文件和已挂起的半消息也会被删除。",
          )
        }
      />
    </>
  );
}

/** Names the groups whose messages are not kept and expire, on any broker. With `losesAll`, no message before `until` is kept. */
function Unconsumed({ until, losesAll }: { until: number; losesAll: boolean }) {
  const t = useText();
  const live = useResponse(["most lag"], () => api.GET("/api/groups", { params: { query: { sort: "lag" } } }));
  const mayLose = ({ expiring, deadLetters, waitingSince }: Api["Group"]) =>
    expiring > 0 || (losesAll && (deadLetters > 0 || (waitingSince ?? Infinity) <= until));
  return (
    <Loaded of={live}>
      {({ rows, next }) => {
        const names = rows.filter(mayLose).map(({ name }) => name);
        const mayBeMore = names.length > NAMED_GROUPS || (next && rows.every(({ lag }) => lag > 0));
        return [...names.slice(0, NAMED_GROUPS), ...(mayBeMore ? ["…"] : [])].join(", ") || t("none", "无");
      }}
    </Loaded>
  );
}

function NoneRemoved({ broker }: { broker: string }) {
  const t = useText();
  return (
    <>
      <p>
        {t(
          "No file was removed. A file stays while it holds many messages that a group has not finished, a pending or parked half message, a delayed message or a timer, is younger than the retention time, or is not archived yet by a broker that has a tier. The files after it stay too, and so does the last file.",
          "没有删除任何文件。文件中仍有大量消费组尚未处理完的消息、未决或已挂起的半消息、延时消息或定时消息，文件尚未超过保留时间，或启用分层存储后文件尚未归档时，该文件不会被删除。它之后的文件和最后一个文件也会保留。",
        )}
      </p>
      <p className="row">
        <Link href={address(["groups"])}>{t("Open the groups", "查看消费组")}</Link>
        <Link href={address(["transactions"], { broker, state: "parked" })}>
          {t("Open the parked transactions", "查看挂起的事务")}
        </Link>
        <Link href={address(["transactions"], { broker })}>{t("Open the pending transactions", "查看未决的事务")}</Link>
        <Link href={address(["timers"], { broker })}>{t("Open the timers", "查看定时消息")}</Link>
      </p>
    </>
  );
}
