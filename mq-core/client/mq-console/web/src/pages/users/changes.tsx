// The dialogs that change users and their access lists. Each change goes to every broker.
import { body, type Reply, useText } from "@checkback/ui";
import { Checkbox } from "antd";
import { type Api, api } from "../../api/client";
import { Change, QuickChange } from "../../ui/Change";
import { Choice, Field } from "../../ui/fields";
import { type ActionResult, translated } from "../../ui/Outcome";
import { ACTIONS } from "./labels";

const pathOf = (user: string) => ({ path: { user } });

function NewSecret({ secret }: { secret: string }) {
  const t = useText();
  return (
    <p>
      {t("Copy the secret now. It is not shown again:", "请立即复制密钥，之后不再显示：")}{" "}
      <code className="selectable">{secret}</code>
    </p>
  );
}

async function withSecret(reply: Reply<Api["NewSecretResponse"]>, chinese: string): Promise<ActionResult> {
  const { secret, ...result } = await body(reply);
  return { ...result, chinese: result.isPartial ? undefined : chinese, advice: <NewSecret secret={secret} /> };
}

export function AddUser() {
  const t = useText();
  const label = t("Add a user", "新建用户");
  return (
    <Change
      needs="super"
      type="primary"
      label={label}
      title={label}
      initial={{ name: "", isSuper: false }}
      act={(values) => withSecret(api.POST("/api/users", { body: values }), `已新建用户 ${values.name}`)}
    >
      {({ isSuper }, bind) => (
        <>
          <Field label={t("Name", "名称")} required {...bind("name")} />
          <Checkbox checked={isSuper} onChange={(event) => bind("isSuper").onChange(event.target.checked)}>
            {t("A Super user, which may do everything", "超级用户，可执行所有操作")}
          </Checkbox>
        </>
      )}
    </Change>
  );
}

export function SetStatus({ of: { name, isEnabled } }: { of: Api["User"] }) {
  const t = useText();
  const act = () =>
    translated(
      api.POST("/api/users/{user}/status", { params: pathOf(name), body: { isEnabled: !isEnabled } }),
      `已${isEnabled ? "禁用" : "启用"}用户 ${name}`,
    );
  if (!isEnabled) return <QuickChange needs="super" label={t("Enable", "启用")} act={act} />;
  return (
    <Change
      needs="super"
      danger
      label={t("Disable", "禁用")}
      title={t(`Disable ${name}`, `禁用 ${name}`)}
      initial={{}}
      act={act}
    >
      {() => <p>{t("Brokers reject its next request.", "Broker 将拒绝该用户之后的所有请求。")}</p>}
    </Change>
  );
}

export function RotateSecret({ user }: { user: string }) {
  const t = useText();
  return (
    <Change
      needs="super"
      label={t("Rotate the secret", "轮换密钥")}
      title={t(`Rotate the secret of ${user}`, `轮换 ${user} 的密钥`)}
      initial={{ grace: "3600" }}
      confirm={user}
      act={({ grace }, confirm) =>
        withSecret(
          api.POST("/api/users/{user}/rotate", {
            params: pathOf(user),
            body: { gracePeriodSeconds: Number(grace), confirm },
          }),
          `用户 ${user} 已有新密钥`,
        )
      }
    >
      {(_, bind) => (
        <Choice
          label={t("The old secret expires", "旧密钥失效时间")}
          options={[
            ["0", t("at once", "立即")],
            ["3600", t("after 1 h", "1 小时后")],
            ["86400", t("after 24 h", "24 小时后")],
          ]}
          {...bind("grace")}
        />
      )}
    </Change>
  );
}

export function SetQuotas({ of: { name, quotas } }: { of: Api["User"] }) {
  const t = useText();
  return (
    <Change
      needs="super"
      label={t("Set quotas", "设置配额")}
      title={t(`Set the quotas of ${name}`, `设置 ${name} 的配额`)}
      initial={{
        messages: String(quotas.messagesPerSecond ?? ""),
        bytes: String(quotas.bytesPerSecond ?? ""),
        connections: String(quotas.connections ?? ""),
      }}
      act={({ messages, bytes, connections }) =>
        translated(
          api.POST("/api/users/{user}/quotas", {
            params: pathOf(name),
            body: {
              messagesPerSecond: Number(messages),
              bytesPerSecond: Number(bytes),
              connections: Number(connections),
            },
          }),
          `已设置用户 ${name} 的配额`,
        )
      }
    >
      {(_, bind) => (
        <>
          <p>
            {t("Each broker counts by itself. An empty field is no limit.", "每个 Broker 单独计数，留空表示不限。")}
          </p>
          <div className="fields">
            <Field label={t("Messages per second", "每秒消息数")} type="number" min={1} {...bind("messages")} />
            <Field label={t("Bytes per second", "每秒字节数")} type="number" min={1} {...bind("bytes")} />
            <Field label={t("Connections", "连接数")} type="number" min={1} {...bind("connections")} />
          </div>
        </>
      )}
    </Change>
  );
}

export function DeleteUser({ user }: { user: string }) {
  const t = useText();
  return (
    <Change
      needs="super"
      danger
      label={t("Delete", "删除")}
      title={t(`Delete ${user}`, `删除 ${user}`)}
      initial={{}}
      confirm={user}
      leadsTo="/users"
      act={(_, confirm) =>
        translated(
          api.POST("/api/users/{user}/delete", { params: pathOf(user), body: { confirm } }),
          `已删除用户 ${user} 及其访问规则`,
        )
      }
    >
      {() => (
        <p>
          {t(
            "Every broker forgets the user and its access list. This cannot be undone.",
            "所有 Broker 都将删除该用户及其访问规则，且无法撤销。",
          )}
        </p>
      )}
    </Change>
  );
}

export function PutEntry({ user }: { user: string }) {
  const t = useText();
  const label = t("Add an entry", "新建规则");
  return (
    <Change
      needs="super"
      label={label}
      title={label}
      initial={{ resource: "", actions: [] as string[], decision: "allow", sourceIps: "" }}
      act={({ resource, actions, decision, sourceIps }) =>
        translated(
          api.POST("/api/users/{user}/entries", {
            params: pathOf(user),
            body: {
              resource: resource.trim(),
              actions,
              allows: decision === "allow",
              sourceIps: sourceIps.split(/[\s,]+/).filter(Boolean),
              isDefault: false,
            },
          }),
          `已设置用户 ${user} 对 ${resource} 的规则`,
        )
      }
    >
      {(_, bind) => (
        <>
          <p>{t("It replaces an entry with the same resource.", "它将替换同一资源的现有规则。")}</p>
          <Field
            label={t("Resource", "资源")}
            placeholder="Topic:orders, Group:shop-*, Cluster:*"
            required
            {...bind("resource")}
          />
          <Checkbox.Group aria-label={t("Actions", "权限")} options={ACTIONS} {...bind("actions")} />
          <div className="fields">
            <Choice
              label={t("Decision", "决策")}
              options={[
                ["allow", t("Allow", "允许")],
                ["deny", t("Deny", "拒绝")],
              ]}
              {...bind("decision")}
            />
            <Field label={t("Only from addresses", "仅限来源地址")} placeholder="10.0.0.0/8" {...bind("sourceIps")} />
          </div>
        </>
      )}
    </Change>
  );
}

export function DeleteEntry({ user, entry: { resource, isDefault } }: { user: string; entry: Api["AccessEntry"] }) {
  const t = useText();
  return (
    <Change
      needs="super"
      danger
      size="small"
      label={t("Remove", "移除")}
      title={t(`Remove the entry for ${resource}`, `移除 ${resource} 的规则`)}
      initial={{}}
      act={() =>
        translated(
          api.POST("/api/users/{user}/entries/delete", { params: pathOf(user), body: { resource, isDefault } }),
          `已移除用户 ${user} 对 ${resource} 的规则`,
        )
      }
    />
  );
}
