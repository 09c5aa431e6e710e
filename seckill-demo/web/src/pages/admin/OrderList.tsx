import { LivePanel, Rows, useText } from "@checkback/ui";
import { Select } from "antd";
import { useState } from "react";
import { operator } from "../../api/clients";
import type { Orders } from "../../api/types";
import { useFormat } from "../../ui/format";
import { OrderLink } from "../../ui/OrderLink";
import { STATES, State } from "../../ui/State";
import { usePaged } from "./paging";

const ORDER_STATES = ["created", "paid", "shipped", "completed", "closed", "refunding", "refunded"] as const;

export function OrderList() {
  const t = useText();
  const { money, time } = useFormat();
  const [state, setState] = useState<Orders["OrderState"] | "">("");
  const { page, buttons } = usePaged(`orders ${state}`, (before) =>
    operator.GET("/admin/orders", { params: { query: { before, state: state || undefined } } }),
  );
  const states = [
    { value: "", label: t("All states", "全部状态") },
    ...ORDER_STATES.map((value) => ({ value, label: t(...STATES[value][1]) })),
  ];
  const controls = (
    <div className="row">
      <Select
        aria-label={t("State", "状态")}
        virtual={false}
        style={{ width: "8rem" }}
        options={states}
        value={state}
        onChange={setState}
      />
      {buttons}
    </div>
  );
  return (
    <LivePanel title={t("Orders of all users", "所有用户的订单")} of={page} extra={controls}>
      {({ rows }) => (
        <Rows
          rows={rows}
          id={(order) => order.id}
          columns={[
            [t("Timeline", "时间线"), (order) => <OrderLink id={order.id} />],
            [t("Buyer", "买家"), (order) => order.user_id],
            [t("State", "状态"), (order) => <State is={order.state} />],
            [t("Placed", "下单时间"), (order) => time(order.created_ms)],
            [t("Amount", "金额"), (order) => money(order.amount_minor, order.currency), "right"],
          ]}
        />
      )}
    </LivePanel>
  );
}
