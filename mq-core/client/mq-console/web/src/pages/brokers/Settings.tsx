import { body, Pill, useText } from "@checkback/ui";
import { Alert } from "antd";
import { type Api, api, type Table } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { BesideApache } from "../../ui/Apache";
import { useQuery } from "../../ui/address";
import { Change } from "../../ui/Change";
import { Field, Filter } from "../../ui/fields";
import { English, type Label, State, text } from "../../ui/format";
import { TablePanel } from "../../ui/tables";

type Setting = Api["BrokerSettingEntry"];

const CHANGES: Record<NonNullable<Setting["change"]>, Label> = {
  atOnce: ["good", ["At once", "立即生效"]],
  nextStart: ["warn", ["At the next start", "重启后生效"]],
  never: ["muted", ["Only in the file", "仅限配置文件"]],
};

export const matching = (search: string | undefined, words: string) =>
  words.toLowerCase().includes(search?.toLowerCase() ?? "");

export function Settings({ broker, of }: { broker: string; of: Table<Setting> }) {
  const t = useText();
  const { search } = useQuery().query;
  const value = (setting: Setting) => (
    <div className="value">
      <code>{text(setting.value)}</code>{" "}
      {setting.untilRestart != null && (
        <>
          <Pill tone="warn">{t("Needs a restart", "待重启")}</Pill>
          <small>
            {t("until then", "重启前仍为")} {text(setting.untilRestart)}
          </small>
        </>
      )}
      <Default of={setting} />
    </div>
  );
  return (
    <>
      <BesideApache>
        {t(
          "Apache's broker does not say what its settings mean, or when a change applies.",
          "Apache Broker 不提供配置项的含义和生效时机。",
        )}
      </BesideApache>
      <TablePanel
        title={t("Settings", "配置")}
        extra={<Filter label={t("Find a setting", "查找配置项")} />}
        of={{ ...of, rows: of.rows.filter(({ key, meaning }) => matching(search, `${key} ${meaning ?? ""}`)) }}
        id={({ key }) => key}
        empty={t("No setting has these words.", "没有匹配的配置项。")}
        columns={[
          [
            t("Setting", "配置项"),
            ({ key, meaning }) => (
              <>
                <code className="name">{key}</code>
                {meaning && (
                  <small>
                    <English>{meaning}</English>
                  </small>
                )}
              </>
            ),
          ],
          [t("Value", "值"), value],
          [t("Applies", "生效时机"), ({ change }) => (change ? <State is={CHANGES[change]} /> : text(change))],
          [
            t("Action", "操作"),
            (setting) =>
              setting.change !== "never" && (
                <ChangeSetting {...{ broker, setting }} size="small" label={t("Change", "修改")} />
              ),
            "right",
          ],
        ]}
      />
    </>
  );
}

/** Names the default of a setting that has another value, so that an operator can go back to it. */
function Default({ of }: { of: Setting }) {
  const t = useText();
  if (of.default == null || of.default === of.value) return null;
  return (
    <small>
      {t("default", "默认")} {text(of.default)}
    </small>
  );
}

export function ChangeSetting({
  broker,
  setting,
  ...look
}: {
  broker: string;
  setting: Setting;
  label: string;
  size?: "small";
}) {
  const t = useText();
  const { key, meaning, expected } = setting;
  return (
    <Change
      needs={NEEDS.changeBroker(broker)}
      {...look}
      title={t(`Change ${key}`, `修改 ${key}`)}
      initial={{ value: setting.value }}
      confirm={broker}
      act={({ value }, confirm) =>
        body(
          api.POST("/api/brokers/{name}/settings", {
            params: { path: { name: broker } },
            body: { key, value: value.trim(), confirm },
          }),
        )
      }
    >
      {(_, bind) => (
        <>
          {meaning && <English>{meaning}</English>}
          {key === "fileReservedTime" && (
            <Alert
              showIcon
              role="note"
              type="warning"
              title={t(
                "A shorter time loses messages. The broker removes older files by itself, within seconds when the disk is full, also those with unread messages that no group keeps. Apache's broker keeps none. If you lower the time to make room, raise it again afterwards.",
                "调低保留时间会丢失消息。Broker 会自动删除超过该时间的文件，磁盘已满时几秒内就会删除，包括没有消费组保留的未消费消息。Apache 的 Broker 不为消费组保留消息。如果是为了腾出空间而调低，请在事后恢复。",
              )}
            />
          )}
          <Field
            label={
              <>
                {t("Value", "值")}
                {expected && (
                  <>
                    : <English>{expected}</English>
                  </>
                )}
              </>
            }
            {...bind("value")}
          />
          <Default of={setting} />
        </>
      )}
    </Change>
  );
}
