import {
  body,
  LivePanel,
  NumberField,
  Page,
  ProblemAlert,
  parseNumber,
  StatList,
  useAction,
  useText,
} from "@checkback/ui";
import { Alert, Button, Form, Select } from "antd";
import { useState } from "react";
import { Redirect } from "wouter";
import { buyer, visitor } from "../../api/clients";
import { usePolled, useProducts } from "../../api/live";
import type { Demo, Orders } from "../../api/types";
import { shortId, useFormat } from "../../ui/format";
import { Picture } from "./Picture";
import { useUser } from "./user";

/** The limit is `MAX_QUANTITY` of the order service. */
const QUANTITIES = { max: 100 };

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
  const [quantity, setQuantity] = useState<number | undefined>(1);
  const [coupon, setCoupon] = useState<Orders["Coupon"]>();
  const [basket] = useState(() => crypto.randomUUID());
  const coupons =
    usePolled(["coupons", user], () => buyer(user).GET("/coupons")).data?.filter((one) => one.currency === currency) ??
    [];
  const { data: rules } = usePolled(
    ["currency", currency],
    () => visitor.GET("/demo/currencies/{code}", { params: { path: { code: currency } } }),
    0,
  );
  const placing = useAction(async () => {
    // The same basket has the same key, so that a second press after a lost response makes no second order.
    const header = { "idempotency-key": `${basket}-${quantity}-${coupon?.id.slice(-12) ?? ""}` };
    const wanted = { items: [{ product: id, quantity }], coupon: coupon?.id };
    return body(buyer(user).POST("/orders", { params: { header }, body: wanted }));
  });
  if (placing.result) return <Redirect to={`/shop/orders/${placing.result.id}`} />;
  const choices = coupons.map((one) => ({ value: one.id, label: `− ${money(one.amount_minor, currency)}` }));
  const sum = quantity && quantity * price_minor;
  const total = sum && coupon ? rules && leftToPay(sum, coupon.amount_minor, rules) : sum;
  return (
    <Form
      layout="vertical"
      className="stack"
      initialValues={{ quantity: "1" }}
      onValuesChange={(changed) => setQuantity(parseNumber(changed.quantity, QUANTITIES))}
      onFinish={placing.run}
    >
      <div className="fields">
        <NumberField name="quantity" label={t("Quantity", "数量")} {...QUANTITIES} />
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
          [t("Total", "合计"), total === undefined ? "–" : money(total, currency)],
        ]}
      />
      {coupon && sum && total !== undefined && <CouponTerms coupon={coupon} discount={sum - total} />}
      <Button type="primary" size="large" htmlType="submit" loading={placing.isRunning}>
        {t("Place the order", "提交订单")}
      </Button>
      <ProblemAlert problem={placing.problem} />
    </Form>
  );
}

/** This is a preview. The order service sets the amount, in `payable_discount`. */
function leftToPay(sum: number, coupon: number, { minimum_minor, step_minor }: Demo["ChargeRules"]) {
  if (coupon >= sum) return 0;
  return Math.min(sum, Math.ceil(Math.max(sum - coupon, minimum_minor) / step_minor) * step_minor);
}

/** Says what the buyer gives up by using the coupon. */
function CouponTerms({ coupon, discount }: { coupon: Orders["Coupon"]; discount: number }) {
  const t = useText();
  const { money } = useFormat();
  const used = money(discount, coupon.currency);
  const lost = money(coupon.amount_minor - discount, coupon.currency);
  const earner = shortId(coupon.earned_by);
  return (
    <>
      {discount < coupon.amount_minor && (
        <Alert
          showIcon
          type="warning"
          title={t(
            `This order uses ${used} of the coupon. The other ${lost} are lost.`,
            `本订单只抵扣 ${used}，优惠券剩余的 ${lost} 将作废。`,
          )}
        />
      )}
      <p className="muted">
        {t(
          `Order ${earner} earned this coupon. You cannot get a refund for it while the coupon is in use.`,
          `此优惠券来自订单 ${earner}。优惠券使用期间，你无法为该订单申请退款。`,
        )}
      </p>
    </>
  );
}
