// The rejected rows of the outboxes. Their relays retry or discard them, so the operator needs no login at a database.
import { LivePanel, Page, Rows, useText } from "@checkback/ui";
import { type Api, api, useResponse, useSession } from "../api/client";
import { NEEDS } from "../api/needs";
import { useQuery } from "../ui/address";
import { Change } from "../ui/Change";
import { Field, Search, useValues } from "../ui/fields";
import { English, Name, Time, text } from "../ui/format";
import { OperatorField, useOperator } from "../ui/Operator";
import { translated } from "../ui/Outcome";
import { Facts } from "../ui/tables";
import { Audit } from "./transactions/Transactions";

type Row = Api["RejectedRow"];

/** Each request reads the relays' databases. */
const POLL_MS = 5_000;

export function Outboxes() {
  const t = useText();
  const session = useSession();
  const { key } = useQuery().query;
  const live = useResponse(
    ["rejected rows", key],
    () => api.GET("/api/outboxes/rejected", { params: { query: { key } } }),
    POLL_MS,
  );
  // A change is audited by the first broker to which its relay is connected.
  const [broker] = Object.keys(session?.clusters ?? {});
  return (
    <Page
      title={t("Outboxes", "发件箱")}
      lead={t(
        "A rejected row holds back the later rows of its order key. Each database lists its oldest ten; find others by their key.",
        "被拒绝的行会阻塞同一顺序键的后续行。每个数据库列出最早的十行，其余可按 Key 查找。",
      )}
    >
      <KeyForm key={key} wanted={key ?? ""} />
      <LivePanel title={t("Rejected rows", "被拒绝的行")} of={live}>
        {({ rows, problems }) => (
          <>
            <RowList rows={rows} />
            {problems.map((problem) => (
              <p key={problem} className="muted">
                {t("Not searched: ", "未查找：")}
                <English>{problem}</English>
              </p>
            ))}
          </>
        )}
      </LivePanel>
      {session?.checkback && broker && <Audit broker={broker} />}
    </Page>
  );
}

function KeyForm(initial: { wanted: string }) {
  const t = useText();
  const [{ wanted }, bind] = useValues(initial);
  return (
    <Search values={{ key: wanted }} label={t("Find", "查询")}>
      <Field label={t("Key or message id (optional)", "Key 或消息 ID（可选）")} {...bind("wanted")} />
    </Search>
  );
}

function RowList({ rows }: { rows: Row[] }) {
  const t = useText();
  const name = ({ address: { seq, messageId }, keys, databaseName }: Row) => (
    <div className="outbox-row">
      <span className="name">{keys || messageId}</span>
      <small>{t(`row ${seq} in ${databaseName}`, `${databaseName} 第 ${seq} 行`)}</small>
    </div>
  );
  const buttons = (row: Row) =>
    row.address.relay ? (
      <div className="row end">
        <RowChange verb="retry" row={row} />
        <RowChange verb="discard" row={row} />
      </div>
    ) : (
      <small>{t("Start a relay of this producer group first.", "请先启动该生产组的投递进程。")}</small>
    );
  return (
    <Rows
      rows={rows}
      id={({ address }) => `${address.database}/${address.seq}/${address.messageId}`}
      empty={t("No relay reports a rejected row.", "没有投递进程报告被拒绝的行。")}
      columns={[
        [t("Row", "行"), name],
        [t("Topic", "主题"), ({ address }) => <Name of="topics" is={address.topic} />],
        [t("Producer group", "生产组"), ({ address }) => address.group],
        [t("Reason", "原因"), ({ reason }) => <English>{reason}</English>],
        [t("Created", "写入时间"), ({ createdAt }) => <Time at={createdAt} />, "right"],
        [t("Action", "操作"), buttons, "right"],
      ]}
    />
  );
}

function RowChange({ verb, row }: { verb: "retry" | "discard"; row: Row }) {
  const t = useText();
  const by = useOperator()[0] || undefined;
  const { seq, group, topic } = row.address;
  const isRetry = verb === "retry";
  return (
    <Change
      size="small"
      danger={!isRetry}
      needs={NEEDS.changeOutboxRow(group, topic)}
      label={isRetry ? t("Retry", "重试") : t("Discard", "丢弃")}
      title={isRetry ? t(`Retry row ${seq}`, `重试第 ${seq} 行`) : t(`Discard row ${seq}`, `丢弃第 ${seq} 行`)}
      initial={{}}
      confirm={isRetry ? undefined : String(seq)}
      act={(_, confirm) =>
        translated(
          api.POST(`/api/outboxes/${verb}`, { body: { row: row.address, confirm, by } }),
          isRetry ? `投递进程将重试第 ${seq} 行；若原因仍在，它会再次被拒绝` : `已丢弃第 ${seq} 行，其消息不会发布`,
        )
      }
    >
      {() => (
        <>
          <p>
            {isRetry
              ? t(
                  "Fix the cause first, in the row or in the broker's settings.",
                  "请先排除原因：修正该行，或修改 Broker 配置。",
                )
              : t(
                  "The message is never published, although its transaction has committed. This cannot be undone.",
                  "事务虽已提交，这条消息却永远不会发布，且无法撤销。",
                )}
          </p>
          <Facts
            of={[
              [t("Keys", "Key"), text(row.keys)],
              [t("Reason", "原因"), <English key="reason">{row.reason}</English>],
            ]}
          />
          <OperatorField />
        </>
      )}
    </Change>
  );
}
