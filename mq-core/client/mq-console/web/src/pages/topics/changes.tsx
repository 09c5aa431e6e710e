// The dialogs that add, change and delete a topic, and that send it a message.
import { body, useText } from "@checkback/ui";
import { Checkbox } from "antd";
import { type Api, api } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { Change } from "../../ui/Change";
import { Choice, Field, Lines } from "../../ui/fields";
import { translated } from "../../ui/Outcome";
import { KINDS, permission, USER_KINDS } from "./kinds";

const OFFERED = ["rw", "r", "w"] as const;

/** Adds a topic, or changes an `existing` one of a user. */
export function PutTopic({ existing }: { existing?: Api["TopicDetails"] }) {
  const t = useText();
  const route = existing?.route.rows[0];
  const kind = existing ? USER_KINDS.find((kind) => kind === existing.kind) : "normal";
  if (!kind) return null;
  const perm = OFFERED.find((perm) => perm === route?.perm) ?? "rw";
  // The server rejects fewer queues than any broker reads.
  const queues = Math.max(0, ...(existing?.route.rows.map(({ readQueues }) => readQueues) ?? []));
  const retained = String(existing?.retentionHours ?? "");
  const label = existing ? t("Change", "修改") : t("Add a topic", "新建主题");
  return (
    <Change
      needs={existing ? NEEDS.changeTopic(existing.name) : NEEDS.addTopic}
      type={existing ? "default" : "primary"}
      // Without the route, the dialog would offer defaults in place of the topic's own values.
      disabled={existing && !route}
      label={label}
      title={existing ? t(`Change ${existing.name}`, `修改 ${existing.name}`) : label}
      initial={{ name: existing?.name ?? "", queues: String(queues || 8), kind, perm, retention: retained }}
      act={({ retention, ...values }) =>
        translated(
          api.POST("/api/topics", {
            body: {
              ...values,
              queues: Number(values.queues),
              // An empty field is 0, which restores the broker's default.
              retentionHours: retention === retained ? undefined : Number(retention),
              onlyIfNew: !existing,
            },
          }),
          `主题 ${values.name} 在每个 Broker 上有 ${values.queues} 个队列`,
        )
      }
    >
      {(_, bind) => (
        <>
          {!existing && <Field label={t("Name", "名称")} required {...bind("name")} />}
          <div className="fields">
            <Choice
              label={t("Kind", "类型")}
              options={USER_KINDS.map((kind) => [kind, t(...KINDS[kind][1])])}
              {...bind("kind")}
            />
            <Field
              label={t("Queues on each broker", "每个 Broker 的队列数")}
              type="number"
              min={queues || 1}
              required
              {...bind("queues")}
            />
            <Choice
              label={t("Permission", "权限")}
              options={OFFERED.map((perm) => [perm, t(...permission(perm))])}
              {...bind("perm")}
            />
          </div>
          <Field
            label={t(
              "Hours in the archive (empty: the broker's default)",
              "归档保留小时数（留空则使用 Broker 默认值）",
            )}
            type="number"
            min={1}
            {...bind("retention")}
          />
        </>
      )}
    </Change>
  );
}

export function DeleteTopic({ topic }: { topic: string }) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.deleteTopic(topic)}
      danger
      label={t("Delete", "删除")}
      title={t(`Delete ${topic}`, `删除 ${topic}`)}
      initial={{}}
      confirm={topic}
      leadsTo="/topics"
      act={(_, confirm) =>
        translated(
          api.POST("/api/topics/{topic}/delete", { params: { path: { topic } }, body: { confirm } }),
          `已删除主题 ${topic} 及其消息`,
        )
      }
    >
      {() => (
        <p>
          {t(
            "Every broker forgets the topic and its messages. This cannot be undone.",
            "所有 Broker 都将删除该主题及其消息，且无法撤销。",
          )}
        </p>
      )}
    </Change>
  );
}

const words = (text: string, separator: RegExp) => text.split(separator).filter(Boolean);

function propertiesOf(lines: string) {
  const pairs = words(lines, /\n/).map((line) => line.split("="));
  return Object.fromEntries(pairs.map(([name = "", ...value]) => [name.trim(), value.join("=")]));
}

export function Send({ topic }: { topic: string }) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.send(topic)}
      type="primary"
      label={t("Send a message", "发送消息")}
      title={t(`Send a message to ${topic}`, `向 ${topic} 发送消息`)}
      initial={{ body: "", keys: "", tags: "", delay: "", properties: "", trace: false }}
      act={async (values) => {
        const message = {
          body: values.body,
          keys: words(values.keys, /\s+/),
          tags: values.tags || undefined,
          delaySeconds: Number(values.delay) || undefined,
          properties: propertiesOf(values.properties),
          trace: values.trace,
        };
        const { id, broker } = await body(
          api.POST("/api/topics/{topic}/send", { params: { path: { topic } }, body: message }),
        );
        return { done: `${broker} has stored the message \`${id}\`.`, chinese: `${broker} 已保存消息 \`${id}\`。` };
      }}
    >
      {({ trace }, bind) => (
        <>
          <Lines label={t("Body", "消息体")} rows={5} required {...bind("body")} />
          <div className="fields">
            <Field label={t("Keys", "Key")} {...bind("keys")} />
            <Field label={t("Tag", "Tag")} {...bind("tags")} />
            <Field label={t("Delay in seconds", "延时（秒）")} type="number" min={0} {...bind("delay")} />
          </div>
          <Lines
            label={t("Properties, one name=value a line", "属性，每行一个 name=value")}
            rows={2}
            {...bind("properties")}
          />
          <Checkbox checked={trace} onChange={(event) => bind("trace").onChange(event.target.checked)}>
            {t("Write a trace", "记录消息轨迹")}
          </Checkbox>
        </>
      )}
    </Change>
  );
}
