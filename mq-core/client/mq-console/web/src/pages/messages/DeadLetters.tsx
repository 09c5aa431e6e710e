// Messages that a group has moved to its dead letters: the groups that have some, and those of one group.
import { LivePanel, Page, Rows, useText } from "@checkback/ui";
import { Checkbox } from "antd";
import { useState } from "react";
import { Link } from "wouter";
import { type Api, api, usePage, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { BesideApache } from "../../ui/Apache";
import { useQuery } from "../../ui/address";
import { QuickChange } from "../../ui/Change";
import { Field, Filter, Tabs, TimeSpanFields } from "../../ui/fields";
import { AlertCount, count, English, type Label, Name, State, Time, text } from "../../ui/format";
import { PagePanel } from "../../ui/tables";
import { MessageLink } from "./columns";
import { ChangeDeadLetters, type Conditions, changeDeadLetters, ErrorPattern, fetchErrors } from "./deadLetterChanges";
import { Export } from "./Export";

/** The brokers read every open dead letter to group them by error. */
const ERRORS_POLL_MS = 10_000;

const STATES: Record<Api["DeadLetterState"], Label> = {
  open: ["bad", ["Waiting", "待处理"]],
  resent: ["good", ["Resent", "已重投"]],
  dismissed: ["muted", ["Dismissed", "已忽略"]],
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
            ({ group, waiting }) => (
              <ChangeDeadLetters
                verb="resend"
                label={t("Resend all", "全部重投")}
                group={group}
                size="small"
                disabled={waiting === 0}
              />
            ),
            "right",
          ],
        ]}
      />
    </Page>
  );
}

type Selection = { group: string; conditions: Conditions };

const parseTime = (time?: string) => (time && Date.parse(time)) || undefined;

export function DeadLetters({ group }: { group: string }) {
  const t = useText();
  const { error, key, topic, since, until } = useQuery().query;
  const conditions = { error, key, topic, since: parseTime(since), until: parseTime(until) };
  const isFiltered = Object.values(conditions).some(Boolean);
  const selection = { group, conditions };
  return (
    <Page
      title={t(`Dead letters of ${group}`, `${group} 的死信`)}
      lead={t(
        "Fix the cause first, or a resent message fails again. Only this group gets it.",
        "请先排除故障原因，否则重投的消息会再次失败。只有该消费组会收到重投的消息。",
      )}
      extra={
        <>
          <ChangeDeadLetters
            verb="resend"
            label={isFiltered ? t("Resend the matches", "重投筛选结果") : t("Resend all", "全部重投")}
            {...selection}
          />
          <ChangeDeadLetters
            verb="dismiss"
            label={isFiltered ? t("Dismiss the matches", "忽略筛选结果") : t("Dismiss all", "全部忽略")}
            {...selection}
          />
        </>
      }
    >
      <BesideApache>
        {t(
          "Apache's broker closes a dead letter only with all earlier ones, and lists each closed one as dismissed. Until then, a resent one stays open.",
          "Apache Broker 只能连同更早的死信一起关闭一条死信，已关闭的死信均显示为已忽略。在此之前，已重投的死信仍显示为待处理。",
        )}
      </BesideApache>
      <ConditionFields />
      <Errors {...selection} />
      <Tabs
        name="show"
        label={t("Which dead letters", "死信范围")}
        tabs={[
          ["open", ["Open", "未关闭"]],
          ["all", ["All on disk", "磁盘上的全部"]],
        ]}
      />
      <List {...selection} />
    </Page>
  );
}

/** The fields are the query of the page's address. */
function ConditionFields() {
  const t = useText();
  const { query, change, addressWith } = useQuery();
  const bind = (name: string) => ({ value: query[name] ?? "", onChange: (value: string) => change({ [name]: value }) });
  return (
    <search className="panel">
      <div className="search">
        <Field label={t("Key", "Key")} {...bind("key")} />
        <Field label={t("Topic", "原主题")} {...bind("topic")} />
        <TimeSpanFields since={bind("since")} until={bind("until")} />
        {query.error && <Link href={addressWith({ error: "" })}>{t("Show all errors", "显示全部错误")}</Link>}
      </div>
    </search>
  );
}

function Errors({ group, conditions }: Selection) {
  const t = useText();
  const { addressWith } = useQuery();
  const live = useResponse(
    ["dead letters by error", group, conditions],
    () => fetchErrors(group, conditions),
    ERRORS_POLL_MS,
  );
  const error = ({ pattern }: Api["DeadLetterError"]) => {
    const name = <ErrorPattern is={pattern} />;
    return pattern ? <Link href={addressWith({ error: pattern })}>{name}</Link> : name;
  };
  const buttons = ({ pattern }: Api["DeadLetterError"]) => {
    const selection = { group, conditions: { ...conditions, error: pattern } };
    return (
      <div className="row end">
        <ChangeDeadLetters verb="resend" label={t("Resend", "重投")} size="small" {...selection} />
        <ChangeDeadLetters verb="dismiss" label={t("Dismiss", "忽略")} size="small" {...selection} />
      </div>
    );
  };
  return (
    <LivePanel title={t("By error", "按错误分组")} of={{ ...live, command: live.data?.errors.command }}>
      {({ errors }) => (
        <Rows
          rows={errors.rows}
          id={({ pattern }) => pattern}
          empty={t("No dead letter is open.", "没有未关闭的死信。")}
          columns={[
            [t("Error", "错误"), error],
            [t("Count", "数量"), (row) => <AlertCount value={row.count} />, "right"],
            [t("Topics", "原主题"), ({ topics }) => text(topics.join(", "))],
            [t("Oldest", "最早"), ({ oldest }) => <Time at={oldest} />, "right"],
            [t("Newest", "最新"), ({ newest }) => <Time at={newest} />, "right"],
            [t("Action", "操作"), buttons, "right"],
          ]}
        />
      )}
    </LivePanel>
  );
}

function List({ group, conditions }: Selection) {
  const t = useText();
  const all = useQuery().query.show === "all";
  const page = usePage(["dead letters of", group, conditions, all], (from) =>
    api.GET("/api/dead-letters/{group}", { params: { path: { group }, query: { ...conditions, all, from } } }),
  );
  const [ticked, setTicked] = useState<string[]>([]);
  const letters = page.data?.rows ?? [];
  const idsOf = (rows: Api["DeadLetter"][]) => rows.map(({ message }) => message.offsetId);
  const selected = letters.filter(({ message }) => ticked.includes(message.offsetId));
  const open = idsOf(selected.filter(({ state }) => state === "open"));
  const tick = ({ message }: Api["DeadLetter"]) => (
    <div className="tick">
      <Checkbox
        aria-label={t(`Select ${message.keys ?? message.id}`, `选择 ${message.keys ?? message.id}`)}
        checked={ticked.includes(message.offsetId)}
        onChange={({ target }) =>
          setTicked(target.checked ? [...ticked, message.offsetId] : ticked.filter((id) => id !== message.offsetId))
        }
      />
      <MessageLink to={message} />
    </div>
  );
  const state = ({ state, message }: Api["DeadLetter"]) => (
    <div className="row">
      <State is={STATES[state]} />
      {state === "dismissed" && (
        <QuickChange
          needs={NEEDS.resend(group)}
          size="small"
          label={t("Send it after all", "仍然重投")}
          act={() => changeDeadLetters("resend", group, { ids: [message.offsetId], dismissed: true })}
        />
      )}
    </div>
  );
  const batch = letters.length > 0 && (
    <div className="row">
      <Checkbox
        checked={selected.length === letters.length}
        indeterminate={selected.length > 0 && selected.length < letters.length}
        onChange={({ target }) => setTicked(target.checked ? idsOf(letters) : [])}
      >
        {t("Select the page", "全选本页")}
      </Checkbox>
      <Export group={group} letters={selected} />
      <QuickChange
        needs={NEEDS.resend(group)}
        type="primary"
        disabled={open.length === 0}
        label={t(`Resend ${open.length} selected`, `重投选中的 ${open.length} 条`)}
        act={async () => {
          const done = await changeDeadLetters("resend", group, { ids: open });
          setTicked([]);
          return done;
        }}
      />
    </div>
  );
  return (
    <PagePanel
      title={t("Dead-letter list", "死信列表")}
      extra={batch}
      of={page}
      id={({ message }) => message.offsetId}
      empty={t("No dead letter waits.", "没有待处理的死信。")}
      columns={[
        [t("Message", "消息"), tick],
        [t("State", "状态"), state],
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
  );
}
