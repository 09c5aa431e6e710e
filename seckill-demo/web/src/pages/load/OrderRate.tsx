import { LivePanel, ProblemAlert, useAction, useText } from "@checkback/ui";
import { Slider } from "antd";
import { operator } from "../../api/clients";
import { useOrderRate } from "../../api/live";

/** At the lowest rate, the largest load takes about four minutes. */
const MIN_RATE = 20;
const MAX_RATE = 500;

export function OrderRate() {
  const t = useText();
  const rate = useOrderRate();
  const setting = useAction((per_second: number) => operator.PUT("/demo/order-rate", { body: { per_second } }));
  return (
    <LivePanel title={t("Peak shaving", "削峰填谷")} of={rate}>
      {({ per_second }) => (
        <>
          <p>
            {t("Orders per second", "每秒订单数")}: <b>{per_second ?? t("unlimited", "不限")}</b>
          </p>
          <Slider
            min={MIN_RATE}
            max={MAX_RATE}
            step={10}
            defaultValue={per_second ?? MAX_RATE}
            ariaLabelForHandle={t("Orders per second", "每秒订单数")}
            onChangeComplete={setting.run}
          />
          <p className="muted">
            {t(
              "The broker delivers purchases to the order service at this rate. Move it while the crowd buys.",
              "消息代理按此速率把抢购请求投递给订单服务。压测过程中也可以调整。",
            )}
          </p>
          <ProblemAlert problem={setting.problem} />
        </>
      )}
    </LivePanel>
  );
}
