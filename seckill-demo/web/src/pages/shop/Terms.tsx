import { Pill, useText } from "@checkback/ui";
import { Progress } from "antd";
import type { Sale } from "../../api/types";
import { Countdown } from "../../ui/Countdown";
import { useFormat } from "../../ui/format";
import { State } from "../../ui/State";

/** The price, the stock and the countdown of a sale. */
export function Terms({ sale }: { sale: Sale["SaleOverview"] }) {
  const t = useText();
  const { money } = useFormat();
  const {
    state,
    database: { initial },
  } = sale;
  const left = (sale.gate ?? sale.database).left;
  const stock = t(`${left} of ${initial} left`, `剩余 ${left} / ${initial} 件`);
  const isAhead = state === "planned" || state === "warm";
  return (
    <div>
      <div className="row apart">
        <span className="price">{money(sale.unit_price_minor, sale.currency)}</span>
        {state === "open" && left === 0 ? <Pill tone="bad">{t("Sold out", "已售罄")}</Pill> : <State is={state} />}
      </div>
      <Progress aria-label={stock} percent={(100 * left) / initial} showInfo={false} strokeColor="var(--accent)" />
      <div className="row apart muted">
        <span>{stock}</span>
        {isAhead && sale.starts_ms && (
          <span>
            {t("Starts in", "距开始")} <Countdown key={sale.starts_ms} ms={sale.starts_ms - sale.now_ms} />
          </span>
        )}
        {state === "open" && sale.ends_ms && (
          <span>
            {t("Ends in", "距结束")} <Countdown key={sale.ends_ms} ms={sale.ends_ms - sale.now_ms} />
          </span>
        )}
      </div>
    </div>
  );
}
