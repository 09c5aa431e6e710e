// Messages that a group has moved to its dead letters: the groups that have some, and those of one group.
import { Page, useText } from "@checkback/ui";
import { Checkbox } from "antd";
import { useState } from "react";
import { type Api, api, usePage } from "../../api/client";
import { useQuery } from "../../ui/address";
import { Change, QuickChange } from "../../ui/Change";
import { Filter, Tabs } from "../../ui/fields";
import { AlertCount, count, English, type Label, Name, State, Time, text } from "../../ui/format";
import { translated } from "../../ui/Outcome";
import { PagePanel } from "../../ui/tables";
import { MessageLink } from "./columns";
import { Export } from "./Export";
import { resend } from "./resend";

const STATES: Record<Api["DeadLetter"]["state"], Label> = {
  waiting: ["bad", ["Waiting", "待处理"]],
  resent: ["good", ["Resent", "已重投"]],
  closed: ["muted", ["Closed", "已关闭"]],
};

export function DeadLetterGroups() {
  const t = useText();
  const { search } = useQuery().query;
  const page = usePage(["dead letters", search], (from) =>
    api.GET("/api/dead-letters", { params: { query: { search, from } } }),
  );
  return (
    <Page
      title={t("Dead letters", "死信")}
      lead={t(
        "A message becomes a dead letter when a group has failed at its last retry.",
        "消费组在最后一次重试仍然失败后，消息就成为死信。",
      )}
    >
      <PagePanel
        title={t("Groups with dead letters", "有死信的消费组")}
        extra={<Filter label={t("Find a group", "查找消费组")} />}
        of={page}
        id={({ group }) => group}
        empty={t("No group has dead letters.", "没有消费组存在死信。")}
        columns={[
          [t("Group", "消费组"), ({ group }) => <Name of="dead-letters" is={group} />],
          [t("Waiting", "待处理"), ({ waiting }) => <AlertCount value={waiting} />, "right"],
          [t("On disk", "磁盘上共有"), ({ total }) => count(total), "right"],
          [
            t("Action", "操作"),
            ({ group, waiting }) => <ResendAll group={group} size="small" disabled={waiting === 0} />,
            "right",
          ],
        ]}
      />
    </Page>
  );
}

export function DeadLetters({ group }: { group: string }) {
  const t = useText();
  const all = useQuery().query.show === "all";
  const page = usePage(["dead letters of", group, all], (from) =>
    api.GET("/api/dead-letters/{group}", { params: { path: { group }, query: { all, from } } }),
  );
  const [ticked, setTicked] = useState<string[]>([]);
  const letters = page.data?.rows ?? [];
  const shown = [...new Set(letters.map(({ message }) => message.id))];
  const keys = shown.filter((id) => ticked.includes(id));
  const tick = ({ message }: Api["DeadLetter"]) => (
    <div className="tick">
      <Checkbox
        aria-label={t(`Select ${message.keys ?? message.id}`, `选择 ${message.keys ?? message.id}`)}
        checked={keys.includes(message.id)}
        onChange={({ target }) =>
          setTicked(target.checked ? [...keys, message.id] : keys.filter((id) => id !== message.id))
        }
      />
      <MessageLink to={message} />
    </div>
  );
  const batch = shown.length > 0 && (
    <div className="row">
      <Checkbox
        checked={keys.length === shown.length}
        indeterminate={keys.length > 0 && keys.length < shown.length}
        onChange={({ target }) => setTicked(target.checked ? shown : [])}
      >
        {t("Select the page", "全选本页")}
      </Checkbox>
      <Export group={group} letters={letters.filter(({ message }) => keys.includes(message.id))} />
      <QuickChange
        type="primary"
        disabled={keys.length === 0}
        label={t(`Resend ${keys.length} selected`, `重投选中的 ${keys.length} 条`)}
        act={async () => {
          const done = await resend(group, { keys });
          setTicked([]);
          return done;
        }}
      />
    </div>
  );
  return (
    <Page
      title={t(`Dead letters of ${group}`, `${group} 的死信`)}
      lead={t(
        "Fix the cause first, or a resent message fails again. Only this group gets it.",
        "请先排除故障原因，否则重投的消息会再次失败。只有该消费组会收到重投的消息。",
      )}
      extra={
        <>
          <ResendAll group={group} />
          <Dismiss group={group} />
        </>
      }
    >
      <Tabs
        name="show"
        label={t("Which dead letters", "死信范围")}
        tabs={[
          ["open", ["Open", "未关闭"]],
          ["all", ["All on disk", "磁盘上的全部"]],
        ]}
      />
      <PagePanel
        title={t("Dead-letter list", "死信列表")}
        extra={batch}
        of={page}
        id={({ message }) => message.offsetId}
        empty={t("No dead letter waits.", "没有待处理的死信。")}
        columns={[
          [t("Message", "消息"), tick],
          [t("State", "状态"), ({ state }) => <State is={STATES[state]} />],
          [
            t("Error and body", "错误与消息体"),
            ({ error, message }) => (
              <>
                {error && (
                  <span className="bad">
                    <English>{error}</English>
                  </span>
                )}
                <code className="preview">{message.preview}</code>
              </>
            ),
          ],
          [
            t("Topic", "原主题"),
            ({ originalTopic }) => (originalTopic ? <Name of="topics" is={originalTopic} /> : text(originalTopic)),
          ],
          [t("Dead letter since", "成为死信的时间"), ({ message }) => <Time at={message.storedAt} />, "right"],
        ]}
      />
    </Page>
  );
}

function ResendAll({ group, ...look }: { group: string; size?: "small"; disabled?: boolean }) {
  const t = useText();
  return (
    <Change
      {...look}
      label={t("Resend all", "全部重投")}
      title={t(`Resend all dead letters of ${group}`, `重投 ${group} 的全部死信`)}
      initial={{}}
      confirm={group}
      act={(_, confirm) => resend(group, { all: true, confirm })}
    >
      {() => <p>{t("The group gets each waiting dead letter once more.", "该消费组将再次收到每一条待处理的死信。")}</p>}
    </Change>
  );
}

function Dismiss({ group }: { group: string }) {
  const t = useText();
  return (
    <Change
      danger
      label={t("Dismiss all", "全部忽略")}
      title={t(`Dismiss all dead letters of ${group}`, `忽略 ${group} 的全部死信`)}
      initial={{}}
      confirm={group}
      act={(_, confirm) =>
        translated(
          api.POST("/api/dead-letters/{group}/dismiss", { params: { path: { group } }, body: { confirm } }),
          `已忽略 ${group} 的死信。它们仍保留在磁盘上，仍可重投`,
        )
      }
    >
      {() => (
        <p>
          {t(
            "The dead letters leave the overview, and the group does not handle them. They stay on disk until their file is removed.",
            "这些死信将不再出现在概览中，消费组也不会处理它们。它们会保留在磁盘上，直到所在文件被删除。",
          )}
        </p>
      )}
    </Change>
  );
}
