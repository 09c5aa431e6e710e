import { useText } from "@checkback/ui";
import { buyer } from "../../api/clients";
import { usePolled } from "../../api/live";
import type { Orders } from "../../api/types";
import { useFormat } from "../../ui/format";

/** Tells a buyer what the refund of an order gives and takes. */
export function RefundTerms({ order, payments }: { order: Orders["Order"]; payments: Orders["Payment"][] }) {
  const { id, user_id, amount_minor, currency, coupon_id } = order;
  const t = useText();
  const { money } = useFormat();
  const { data: packet } = usePolled(amount_minor > 0 ? ["packet", user_id, id] : null, () =>
    buyer(user_id).GET("/packets/{order}", { params: { path: { order: id } } }),
  );
  const refundedMinor = payments.find(({ pays_order }) => pays_order)?.refunded_minor ?? 0;
  const amount = money(amount_minor - refundedMinor, currency);
  const opened = packet && money(packet.opened_minor, currency);
  return (
    <>
      <p>
        {t(`You get ${amount} back. `, `将退回 ${amount}。`)}
        {coupon_id && t("The coupon that you used returns, unless it has expired.", "所用的优惠券如未过期，也会退回。")}
      </p>
      {amount_minor > 0 && (
        <>
          <p>{t("You lose the points and the coupon that this order earned.", "本订单获得的积分和优惠券将被收回。")}</p>
          <p>
            {t(
              "Its red packet ends, and your wallet pays for the shares that were opened. ",
              "红包将失效，已被领取的金额会从你的钱包扣回。",
            )}
            {opened && <b>{t(`So far, that is ${opened}.`, `目前为 ${opened}。`)}</b>}
          </p>
        </>
      )}
    </>
  );
}
