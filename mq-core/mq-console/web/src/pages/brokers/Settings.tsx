import { body, useText } from "@checkback/ui";
import { type Api, api, type Table } from "../../api/client";
import { BesideApache } from "../../ui/Apache";
import { useQuery } from "../../ui/address";
import { Change } from "../../ui/Change";
import { Field, Filter } from "../../ui/fields";
import { English, type Label, State, text } from "../../ui/format";
import { TablePanel } from "../../ui/tables";

type Setting = Api["Setting"];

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
      <code>{text(setting.value)}</code>
      {setting.default != null && setting.default !== setting.value && (
        <small>
          {t("default", "默认")} {text(setting.default)}
        </small>
      )}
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
      {...look}
      title={t(`Change ${key}`, `修改 ${key}`)}
      initial={{ value: setting.value }}
      confirm={broker}
      act={({ value }, confirm) =>
        body(
          api.POST("/api/brokers/{name}/settings", {
            params: { path: { name: broker } },
            body: { key, value, confirm },
          }),
        )
      }
    >
      {(_, bind) => (
        <>
          {meaning && <English>{meaning}</English>}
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
        </>
      )}
    </Change>
  );
}
