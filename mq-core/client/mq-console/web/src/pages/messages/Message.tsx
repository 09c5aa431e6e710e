// One message: its body, its properties, and what each group has done with it.
import { Loaded, Page, Panel, Pill, useText } from "@checkback/ui";
import { Link } from "wouter";
import { type Api, api, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { address } from "../../ui/address";
import { Change } from "../../ui/Change";
import { bytes, English, type Label, Name, State, Time, text } from "../../ui/format";
import { OperatorField, useOperator } from "../../ui/Operator";
import { translated } from "../../ui/Outcome";
import { Facts, TablePanel } from "../../ui/tables";

const TRACKS: Record<Api["MessageTrack"]["state"], Label> = {
  // A broker knows only that the group's offset is past the message.
  consumed: ["good", ["Consumed or skipped", "已消费或已跳过"]],
  waiting: ["warn", ["Waiting", "等待消费"]],
  noConsumer: ["warn", ["Waiting for a consumer", "等待消费者上线"]],
  filtered: ["muted", ["Filtered out", "已被过滤"]],
  retried: ["warn", ["Retried", "已重试"]],
  deadLetter: ["bad", ["Dead letter", "死信"]],
};

export function Message({ offsetId }: { offsetId: string }) {
  const t = useText();
  const live = useResponse(["message", offsetId], () =>
    api.GET("/api/messages/{offsetId}", { params: { path: { offsetId } } }),
  );
  const message = live.data?.message;
  const links = message && (
    <>
      <Link href={address(["explain"], { key: message.id, topic: message.topic })}>{t("Explain it", "诊断")}</Link>
      <Link href={address(["traces"], { id: message.id })}>{t("Show its trace", "查看轨迹")}</Link>
    </>
  );
  return (
    <Page title={`${t("Message", "消息")} ${message?.keys ?? ""}`.trim()} extra={links}>
      <Loaded of={live}>
        {(details) => (
          <>
            <div className="two-columns">
              <Envelope of={details} />
              <Body of={details} />
            </div>
            <TablePanel
              title={t("Track of each group", "各消费组的消费情况")}
              of={details.track}
              id={({ group }) => group}
              empty={
                details.trackDenial ? (
                  <>
                    {t("You lack a right to see the track.", "你缺少查看消费情况所需的权限。")}{" "}
                    <English>{details.trackDenial}</English>
                  </>
                ) : (
                  t("No group reads this topic.", "没有消费组订阅此主题。")
                )
              }
              columns={[
                [t("Group", "消费组"), ({ group }) => <Name of="groups" is={group} />],
                [t("State", "状态"), ({ state }) => <State is={TRACKS[state]} />],
                [t("Consumers", "消费者"), ({ online }) => (online ? t("Online", "在线") : t("Offline", "离线"))],
                [t("Action", "操作"), (track) => <Resend message={details.message} to={track} />, "right"],
              ]}
            />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Envelope({ of: { message, properties, command } }: { of: Api["MessageDetails"] }) {
  const t = useText();
  const { broker, queue, offset } = message;
  return (
    <Panel title={t("Details", "详情")} command={command}>
      <Facts
        of={[
          [t("Topic", "主题"), <Name key="topic" of="topics" is={message.topic} />],
          [t("Id", "消息 ID"), <code key="id">{message.id}</code>],
          [t("Offset id", "Offset ID"), <code key="offsetId">{message.offsetId}</code>],
          [t("Tag", "Tag"), text(message.tags)],
          [
            t("Place", "位置"),
            t(`${broker}, queue ${queue}, offset ${offset}`, `${broker}，队列 ${queue}，位点 ${offset}`),
          ],
          [t("Sent", "发送时间"), <Time key="born" at={message.bornAt} />],
          [t("Stored", "存储时间"), <Time key="stored" at={message.storedAt} />],
          [t("Failed deliveries", "失败次数"), message.failures],
        ]}
      />
      <details>
        <summary>{t("Properties", "属性")}</summary>
        <Facts of={Object.entries(properties)} />
      </details>
    </Panel>
  );
}

/** Indents JSON, unless that would change a value: JavaScript rounds long numbers. */
function readable(body: string) {
  try {
    const value = JSON.parse(body);
    return JSON.stringify(value) === body ? JSON.stringify(value, null, 2) : body;
  } catch {
    return body;
  }
}

function Body({ of }: { of: Api["MessageDetails"] }) {
  const t = useText();
  const notes = (
    <div className="row">
      {!of.message.isText && <Pill tone="muted">{t("Hexadecimal", "十六进制")}</Pill>}
      {of.isCut && <Pill tone="warn">{t("Only the beginning", "仅显示开头")}</Pill>}
      <span className="muted">{bytes(of.message.bodyBytes)}</span>
    </div>
  );
  return (
    <Panel title={t("Body", "消息体")} extra={notes}>
      <pre>{of.message.isText ? readable(of.body) : of.body}</pre>
    </Panel>
  );
}

type ResendProps = { message: Api["Message"]; to: Api["MessageTrack"] };

function Resend({ message: { offsetId, topic }, to: { group, online } }: ResendProps) {
  const t = useText();
  const [by] = useOperator();
  return (
    <Change
      needs={NEEDS.redeliver(group, topic)}
      size="small"
      disabled={!online}
      label={t("Resend", "重新投递")}
      title={t(`Let ${group} handle this message again`, `让 ${group} 重新处理这条消息`)}
      initial={{}}
      confirm={group}
      act={(_, confirm) =>
        translated(
          api.POST("/api/messages/{offsetId}/resend", {
            params: { path: { offsetId } },
            body: { group, confirm, by: by || undefined },
          }),
          `已将这条消息再次交给消费组 ${group}`,
        )
      }
    >
      {() => (
        <>
          <p>
            {t(
              "The group gets the message again, and its effect may happen a second time. A Rust consumer handles it even if its inbox has it. In other languages, an inbox that has it skips it. No other group sees it.",
              "消费组将再次收到这条消息，效果可能再次发生。Rust 消费者即使收件箱中已有记录也会处理它；其他语言的收件箱会跳过已处理的消息。其他消费组不受影响。",
            )}
          </p>
          <OperatorField />
        </>
      )}
    </Change>
  );
}
