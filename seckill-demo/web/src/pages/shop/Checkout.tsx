import { body, LivePanel, Page, ProblemAlert, StatList, useAction, useText } from "@checkback/ui";
import { Button, Form, InputNumber, Select } from "antd";
import { useState } from "react";
import { Redirect } from "wouter";
import { buyer } from "../../api/clients";
import { usePolled, useProducts, useSetup } from "../../api/live";
import type { Orders } from "../../api/types";
import { useFormat } from "../../ui/format";
import { Picture } from "./Picture";
import { useUser } from "./user";

const MAX_UNITS = 99;

export function Checkout({ id }: { id: string }) {
  const t = useText();
  const { product } = useFormat();
  const [user] = useUser();
  const products = useProducts();
  const found = products.data?.find((one) => one.id === id);
  return (
    <Page title={t("Checkout", "确认订单")}>
      <LivePanel title={product(id, found?.name)} of={products}>
        {() =>
          found ? (
            <div className="two-columns">
              <Picture product={id} />
              <Basket key={user} user={user} product={found} />
            </div>
          ) : (
            <p className="empty">{t("There is no such product.", "没有这件商品。")}</p>
          )
        }
      </LivePanel>
    </Page>
  );
}

function Basket({ user, product: { id, price_minor, currency } }: { user: string; product: Orders["Product"] }) {
  const t = useText();
  const { money } = useFormat();
  const [quantity, setQuantity] = useState(1);
  const [coupon, setCoupon] = useState<Orders["Coupon"]>();
  const [basket] = useState(() => crypto.randomUUID());
  const coupons =
    usePolled(["coupons", user], () => buyer(user).GET("/coupons")).data?.filter((one) => one.currency === currency) ??
    [];
  const minimum = useSetup().data?.minimum_charge_minor ?? 0;
  const placing = useAction(async () => {
    // The same basket has the same key, so that a second press after a lost response makes no second order.
    const header = { "idempotency-key": `${basket}-${quantity}-${coupon?.id.slice(-12) ?? ""}` };
    const wanted = { items: [{ product: id, quantity }], coupon: coupon?.id };
    return body(buyer(user).POST("/orders", { params: { header }, body: wanted }));
  });
  if (placing.result) return <Redirect to={`/shop/orders/${placing.result.id}`} />;
  const choices = coupons.map((one) => ({ value: one.id, label: `− ${money(one.amount_minor, currency)}` }));
  // This total is a preview. The order service sets the amount, in `payable_discount`.
  const rest = quantity * price_minor - (coupon?.amount_minor ?? 0);
  const total = rest <= 0 ? 0 : Math.max(rest, Math.min(minimum, quantity * price_minor));
  return (
    <Form layout="vertical" className="stack" onFinish={placing.run}>
      <div className="fields">
        <Form.Item label={t("Quantity", "数量")} htmlFor="quantity">
          <InputNumber
            id="quantity"
            min={1}
            max={MAX_UNITS}
            precision={0}
            value={quantity}
            onChange={(value) => setQuantity(value ?? 1)}
          />
        </Form.Item>
        <Form.Item label={t("Coupon", "优惠券")} htmlFor="coupon">
          <Select
            id="coupon"
            virtual={false}
            value={coupon?.id ?? ""}
            options={[{ value: "", label: t("None", "不使用") }, ...choices]}
            onChange={(chosen) => setCoupon(coupons.find((one) => one.id === chosen))}
          />
        </Form.Item>
      </div>
      <StatList
        of={[
          [t("Price", "单价"), money(price_minor, currency)],
          [t("Total", "合计"), money(total, currency)],
        ]}
      />
      <Button type="primary" size="large" htmlType="submit" loading={placing.isRunning}>
        {t("Place the order", "提交订单")}
      </Button>
      <ProblemAlert problem={placing.problem} />
    </Form>
  );
}
