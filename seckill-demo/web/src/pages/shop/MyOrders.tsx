import { LivePanel, Page, Rows, useText } from "@checkback/ui";
import { buyer } from "../../api/clients";
import { usePolled } from "../../api/live";
import { useFormat } from "../../ui/format";
import { OrderLink } from "../../ui/OrderLink";
import { State } from "../../ui/State";
import { useUser } from "./user";

export function MyOrders() {
  const t = useText();
  const { money, product, time } = useFormat();
  const [user] = useUser();
  const orders = usePolled(["orders", user], () => buyer(user).GET("/orders"));
  return (
    <Page title={t("My orders", "我的订单")}>
      <LivePanel title={t("Newest first", "最近的订单")} of={orders}>
        {(rows) => (
          <Rows
            rows={rows}
            id={(order) => order.id}
            columns={[
              [t("Order", "订单"), (order) => <OrderLink id={order.id} to="/shop/orders" />],
              [
                t("Items", "商品"),
                (order) => order.items.map((item) => `${product(item.product)} × ${item.quantity}`).join(", "),
              ],
              [t("State", "状态"), (order) => <State is={order.state} />],
              [t("Placed", "下单时间"), (order) => time(order.created_ms)],
              [t("Amount", "金额"), (order) => money(order.amount_minor, order.currency), "right"],
            ]}
          />
        )}
      </LivePanel>
    </Page>
  );
}
