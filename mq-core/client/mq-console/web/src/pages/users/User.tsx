// One user: its quotas, its access list, and which entry decides a request.
import { body, Command, Loaded, Page, Panel, ProblemAlert, Rows, StatList, useAction, useText } from "@checkback/ui";
import { Button } from "antd";
import { type Api, api, useResponse } from "../../api/client";
import { Choice, Field, useValues } from "../../ui/fields";
import { bytes, count, English, State, Time } from "../../ui/format";
import { DeleteEntry, DeleteUser, PutEntry, RotateSecret, SetQuotas, SetStatus } from "./changes";
import { ACTIONS, decision, userStatus, userType } from "./labels";

export function User({ user }: { user: string }) {
  const t = useText();
  const live = useResponse(["user", user], () => api.GET("/api/users/{user}", { params: { path: { user } } }));
  const buttons = live.data && (
    <>
      <SetQuotas of={live.data} />
      <RotateSecret user={user} />
      <SetStatus of={live.data} />
      <DeleteUser user={user} />
    </>
  );
  return (
    <Page title={t(`User ${user}`, `用户 ${user}`)} extra={buttons}>
      <Loaded of={live}>{(details) => <Details of={details} />}</Loaded>
    </Page>
  );
}

function Details({ of }: { of: Api["User"] }) {
  const t = useText();
  const { messagesPerSecond, bytesPerSecond, connections } = of.quotas;
  const quota = (value: number | null | undefined, format = count) => (value ? format(value) : t("No limit", "不限"));
  return (
    <>
      <div className="panel">
        <StatList
          of={[
            [t("Type", "类型"), <State key="type" is={userType(of)} />],
            [t("Status", "状态"), <State key="status" is={userStatus(of)} />],
            [t("Messages per second", "每秒消息数"), quota(messagesPerSecond)],
            [t("Bytes per second", "每秒字节数"), quota(bytesPerSecond, bytes)],
            [t("Connections", "连接数"), quota(connections)],
          ]}
        />
        {of.previousSecretExpiresAt && (
          <p className="muted">
            {t("The previous secret is valid until", "旧密钥有效期至")} <Time at={of.previousSecretExpiresAt} />
          </p>
        )}
      </div>
      <Panel title={t("Access list", "访问规则")} extra={<PutEntry user={of.name} />}>
        <Rows
          rows={of.entries}
          id={({ isDefault, resource }) => `${isDefault}/${resource}`}
          empty={
            of.isSuper
              ? t("A Super user needs no entries.", "超级用户不需要访问规则。")
              : t("Everything without an entry is denied.", "没有规则的操作一律拒绝。")
          }
          columns={[
            [t("Resource", "资源"), ({ resource }) => <code>{resource}</code>],
            [t("Actions", "权限"), ({ actions }) => actions.join(", ")],
            [t("From", "来源地址"), ({ sourceIps }) => sourceIps.join(", ") || t("Anywhere", "任意地址")],
            [t("Policy", "策略"), ({ isDefault }) => (isDefault ? t("Default", "默认") : t("Custom", "自定义"))],
            [t("Decision", "决策"), ({ allows }) => <State is={decision(allows)} />],
            [t("Change", "操作"), (entry) => <DeleteEntry user={of.name} entry={entry} />, "right"],
          ]}
        />
      </Panel>
      <ExplainAccess user={of.name} />
    </>
  );
}

function ExplainAccess({ user }: { user: string }) {
  const t = useText();
  const [query, bind] = useValues({ resource: "", action: "Pub", sourceIp: "" });
  const { run, isRunning, result, problem } = useAction(() =>
    body(api.GET("/api/users/{user}/explain", { params: { path: { user }, query } })),
  );
  return (
    <Panel title={t("Which entry decides", "哪条规则生效")}>
      <form
        className="search"
        onSubmit={(event) => {
          event.preventDefault();
          void run();
        }}
      >
        <Field label={t("Resource", "资源")} placeholder="Topic:orders" required {...bind("resource")} />
        <Choice label={t("Action", "权限")} options={ACTIONS.map((action) => [action, action])} {...bind("action")} />
        <Field label={t("Client's IP address", "客户端 IP 地址")} {...bind("sourceIp")} />
        <Button type="primary" htmlType="submit" loading={isRunning}>
          {t("Explain", "诊断")}
        </Button>
      </form>
      <ProblemAlert problem={problem} />
      {result && (
        <>
          <p>
            <State is={decision(result.isAllowed)} /> <English>{result.reason}</English>
          </p>
          <Command text={result.command} />
        </>
      )}
    </Panel>
  );
}
