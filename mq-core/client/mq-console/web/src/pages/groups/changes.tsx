// The dialogs that add, change and delete a group, and that take it past one message.
import { Loaded, useText } from "@checkback/ui";
import { type Api, api, ONCE, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { Change } from "../../ui/Change";
import { Field } from "../../ui/fields";
import { Time, text } from "../../ui/format";
import { translated } from "../../ui/Outcome";
import { Facts } from "../../ui/tables";
import { DeadLetterPreview } from "../messages/deadLetterChanges";

export function PutGroup({ existing }: { existing?: Api["GroupDetails"] }) {
  const t = useText();
  const label = existing ? t("Change", "修改") : t("Add a group", "新建消费组");
  return (
    <Change
      needs={existing ? NEEDS.changeGroup(existing.name) : NEEDS.addGroup}
      type={existing ? "default" : "primary"}
      label={label}
      title={existing ? t(`Change ${existing.name}`, `修改 ${existing.name}`) : label}
      initial={{ name: existing?.name ?? "", retries: String(existing?.retries ?? 16) }}
      act={({ name, retries }) =>
        translated(
          api.POST("/api/groups", { body: { name, retries: Number(retries), onlyIfNew: !existing } }),
          `已在所有 Broker 上设置消费组 ${name}`,
        )
      }
    >
      {(_, bind) => (
        <>
          {!existing && <Field label={t("Name", "名称")} required {...bind("name")} />}
          <Field
            label={t("Retries before a message becomes a dead letter", "消息成为死信前的重试次数")}
            type="number"
            min={0}
            required
            {...bind("retries")}
          />
        </>
      )}
    </Change>
  );
}

export function DeleteGroup({ group, hasDeadLetters }: { group: string; hasDeadLetters: boolean }) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.deleteGroup(group)}
      danger
      label={t("Delete", "删除")}
      title={t(`Delete ${group}`, `删除 ${group}`)}
      initial={{}}
      confirm={group}
      leadsTo="/groups"
      act={(_, confirm) =>
        translated(
          api.POST("/api/groups/{group}/delete", { params: { path: { group } }, body: { confirm } }),
          `已删除消费组 ${group} 及其位点`,
        )
      }
    >
      {() => (
        <>
          <p>
            {t(
              "Every broker forgets the group and its offsets, and dismisses its dead letters. This cannot be undone.",
              "所有 Broker 都将删除该消费组及其位点，并忽略其死信，且无法撤销。",
            )}
          </p>
          {hasDeadLetters && <DeadLetterPreview group={group} conditions={{}} />}
        </>
      )}
    </Change>
  );
}

interface MessageLocation {
  topic: string;
  broker: string;
  queue: number;
  offset: number;
}

type SkipProps = { group: string; of: Api["GroupQueueProgress"] };

/** Takes the group past the oldest message of a queue, on which its consumer is stuck. */
export function Skip({ group, of: { topic, broker, queue, committed } }: SkipProps) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.moveOffsets(group, [topic])}
      danger
      size="small"
      label={t("Skip one message", "跳过一条消息")}
      title={t(`Let ${group} skip one message`, `让 ${group} 跳过一条消息`)}
      initial={{ topic, broker, queue, offset: committed }}
      confirm={group}
      act={(place, confirm) =>
        translated(
          api.POST("/api/groups/{group}/skip", { params: { path: { group } }, body: { ...place, confirm } }),
          `消费组 ${group} 已跳过 ${topic} 队列 ${queue} 中位点为 ${place.offset} 的消息`,
        )
      }
    >
      {(place) => (
        <>
          <p>
            {t(
              "This is the oldest message that the group has not finished. If a consumer is stuck on it, the group goes on with the next one. Checkback's broker makes the message a dead letter, which you can resend or dismiss.",
              "这是该消费组尚未处理完的最早一条消息。如果消费者卡在这条消息上，跳过后将继续处理下一条。Checkback Broker 会把这条消息转为死信，之后可以重投或忽略。",
            )}
          </p>
          <BlockingMessage at={place} />
        </>
      )}
    </Change>
  );
}

function BlockingMessage({ at }: { at: MessageLocation }) {
  const t = useText();
  const live = useResponse(
    ["blocking", at],
    () => api.GET("/api/messages", { params: { query: { ...at, limit: 1 } } }),
    ONCE,
  );
  return (
    <Loaded of={live}>
      {({ rows }) => {
        // The list begins at a later message if the file of this one was removed.
        const message = rows.find(({ offset }) => offset === at.offset);
        if (!message) return <p>{t("This message is no longer on disk.", "这条消息已不在磁盘上。")}</p>;
        return (
          <>
            <Facts
              of={[
                [
                  t("Place", "位置"),
                  t(
                    `${at.topic}, queue ${at.queue}, offset ${at.offset}`,
                    `${at.topic}，队列 ${at.queue}，位点 ${at.offset}`,
                  ),
                ],
                [t("Keys", "Key"), text(message.keys)],
                [t("Stored", "存储时间"), <Time key="stored" at={message.storedAt} />],
              ]}
            />
            <pre>{text(message.preview)}</pre>
          </>
        );
      }}
    </Loaded>
  );
}
