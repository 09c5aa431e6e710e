// Shows and sets the rate and the pause of a group.
import { duration, LivePanel, StatList, useText } from "@checkback/ui";
import { Alert } from "antd";
import { type Api, api, useResponse } from "../../api/client";
import { NEEDS } from "../../api/needs";
import { Change, QuickChange } from "../../ui/Change";
import { Field } from "../../ui/fields";
import { count, Time, text } from "../../ui/format";
import { translated } from "../../ui/Outcome";

const setPause = (group: string, body: Api["GroupPauseRequest"]) =>
  translated(
    api.POST("/api/groups/{group}/pause", { params: { path: { group } }, body }),
    body.paused ? `已暂停消费组 ${group}` : `已恢复消费组 ${group}`,
  );

export function Rate({ group }: { group: string }) {
  const t = useText();
  const request = () => api.GET("/api/groups/{group}/rate", { params: { path: { group } } });
  const live = useResponse(["rate", group], request);
  const buttons = live.data && (
    <div className="row">
      <SetRate group={group} of={live.data} />
      <Pause group={group} />
      {live.data.paused && (
        <QuickChange
          needs={NEEDS.changeGroup(group)}
          label={t("Resume", "恢复")}
          act={() => setPause(group, { paused: false })}
        />
      )}
    </div>
  );
  return (
    <LivePanel title={t("Rate and pause", "限速与暂停")} extra={buttons} of={live}>
      {(status) => <Status of={status} />}
    </LivePanel>
  );
}

function Status({ of }: { of: Api["GroupRate"] }) {
  const t = useText();
  const end = of.pausedUntil ? <Time at={of.pausedUntil} /> : t("it is resumed", "手动恢复");
  const pause = (
    <span className="warn">
      {t("until", "直到")} {end}
    </span>
  );
  return (
    <>
      <StatList
        of={[
          [t("Limit per second", "每秒上限"), of.perSecond ? count(of.perSecond) : t("none", "不限")],
          [t("Paused", "暂停"), of.paused ? pause : t("no", "否")],
          [t("Time until drained", "预计清空用时"), of.drainSeconds ? duration(of.drainSeconds * 1000) : text(null)],
        ]}
      />
      {of.hasUnequalRates && (
        <Alert
          showIcon
          type="warning"
          title={t(
            "Some brokers have another rate for this group, or none. Set the rate again.",
            "该消费组在部分 Broker 上的速率不同或未设置。请重新设置速率。",
          )}
        />
      )}
    </>
  );
}

function SetRate({ group, of }: { group: string; of: Api["GroupRate"] }) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.changeGroup(group)}
      label={t("Set rate", "设置速率")}
      title={t(`Set the rate of ${group}`, `设置 ${group} 的速率`)}
      initial={{ rate: String(of.perSecond ?? "") }}
      act={({ rate }) =>
        translated(
          api.POST("/api/groups/{group}/rate", {
            params: { path: { group } },
            body: { perSecond: rate ? Number(rate) : null },
          }),
          rate ? `消费组 ${group} 每秒最多收到 ${rate} 条消息` : `已取消消费组 ${group} 的限速`,
        )
      }
    >
      {(_, bind) => (
        <Field
          label={t("Messages a second for the whole group (empty: no limit)", "整个消费组每秒的消息数（留空则不限）")}
          type="number"
          min={1}
          {...bind("rate")}
        />
      )}
    </Change>
  );
}

function Pause({ group }: { group: string }) {
  const t = useText();
  return (
    <Change
      needs={NEEDS.changeGroup(group)}
      label={t("Pause", "暂停")}
      title={t(`Pause ${group}`, `暂停 ${group}`)}
      initial={{ until: "" }}
      act={({ until }) => setPause(group, { paused: true, until: until ? Date.parse(until) : null })}
    >
      {(_, bind) => (
        <Field
          label={t("End of the pause (empty: until it is resumed)", "暂停结束时间（留空则直到手动恢复）")}
          type="datetime-local"
          {...bind("until")}
        />
      )}
    </Change>
  );
}
